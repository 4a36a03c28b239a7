//! `target` and `window` blocks, and a task's references to them and to other tasks.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Rollout;
use quorate_core::definition::duration::show;
use quorate_core::definition::spec::{Condition, ModuleInput, TaskSpec, Work};
use quorate_core::rollout::chain::{ChainError, Chains, has_instances};
use quorate_core::rollout::{RolloutBlocks, Target, Window};

use super::{ConfigContext, address, schedule};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::task::{RawOutputs, RawTarget, RawTask, RawWindow};
use crate::read::{Labeled, Read as _, Repeated, Spanned, closest_match};
use crate::tree::Entry;

/// The maximum length of a block name.
const NAME_MAX: usize = 64;
/// The minimum window duration. Schedules have a resolution of one second.
const DURATION_MIN: std::time::Duration = std::time::Duration::from_secs(1);

type Names = Spanned<Vec<Spanned<String>>>;

/// Resolves all `target` and `window` blocks. `default_zone` is the top-level `timezone`.
pub(super) fn blocks(raw: &RawRoot, default_zone: Option<&str>, problems: &mut Diagnostics) -> RolloutBlocks {
    let mut blocks = RolloutBlocks { has_buffer_period: raw.buffer_period.is_some(), ..RolloutBlocks::default() };
    for (name, entry) in by_name("target", raw.target.as_ref(), problems) {
        let Some(raw) = RawTarget::read(&entry.value, &format!("target.{name}"), problems) else { continue };
        let address = raw.check.as_ref().and_then(|check| check_address(check, problems));
        blocks.checks.extend(address.map(|address| (name.to_owned(), address)));
        blocks.targets.insert(name.to_owned(), target(raw, problems));
    }
    for (name, entry) in by_name("window", raw.window.as_ref(), problems) {
        blocks.windows.extend(window(entry, default_zone, problems).map(|window| (name.to_owned(), window)));
    }
    blocks
}

/// Resolves a task's targets, windows, dependencies and parallelism.
pub(super) fn task(task: &RawTask, work: &Work, condition: &Condition, problems: &mut Diagnostics) -> Rollout {
    if let Some(setting) = task.parallelism.as_ref().filter(|it| it.value == 0) {
        let diagnostic =
            Diagnostic::error("`parallelism` must be 1 or more").at(&setting.span, "nothing could be applied");
        problems.add(diagnostic.help("omit it to use the default of 10"));
    }
    let outputs = task.outputs.as_ref().filter(|it| it.value);
    let keys = [("parallelism", task.parallelism.as_ref().map(|it| &it.key)), ("outputs", outputs.map(|it| &it.key))];
    for (name, key) in keys {
        if let (Work::Command { .. }, Some(key)) = (work, key) {
            let diagnostic = Diagnostic::error(format!("`{name}` needs a task with a `module`"));
            problems.add(diagnostic.at(key, "this task runs a command").help("remove it"));
        }
    }
    Rollout {
        parallelism: task.parallelism.as_ref().map(|it| it.value),
        targets: names(task.targets.as_ref()),
        only_in: names(task.only_in.as_ref()),
        never_in: names(task.never_in.as_ref()),
        after: names(task.after.as_ref()),
        order_only: order_only(task, condition, problems),
        outputs: outputs.is_some(),
        remove_within: task.remove_within.as_ref().map(|it| it.value),
    }
}

/// Whether `order_only` is set. Such a task needs tasks to follow, and instances of its own that trigger it.
fn order_only(task: &RawTask, condition: &Condition, problems: &mut Diagnostics) -> bool {
    let Some(raw) = task.order_only.as_ref().filter(|raw| raw.value) else { return false };
    if task.after.as_ref().is_none_or(|after| after.value.is_empty()) {
        let diagnostic = Diagnostic::error("`order_only` needs `after`").at(&raw.key, "this task follows no other");
        problems.add(diagnostic.help("remove it, or add for example after = [\"firewall\"]"));
    } else if condition.services().next().is_none() {
        let diagnostic = Diagnostic::error("`order_only` needs a `condition \"services\"`");
        let help = "remove it, so that each upstream success triggers the task, or add that condition";
        problems.add(diagnostic.at(&raw.key, "this task watches no instances").help(help));
    }
    true
}

/// Resolves `module_input "outputs"`, which passes other tasks' Terraform outputs to this task.
pub(super) fn outputs_input(entry: &Entry, problems: &mut Diagnostics) -> Option<ModuleInput> {
    let raw = RawOutputs::read(&entry.value, "module_input.outputs", problems)?;
    let tasks = names(raw.tasks.as_ref());
    if tasks.is_empty() && raw.invalid_keys.is_empty() {
        let diagnostic = Diagnostic::error("`module_input \"outputs\"` needs `tasks`");
        problems.add(diagnostic.at(&entry.key_span, "no task is listed").help("for example tasks = [\"firewall\"]"));
    }
    Some(ModuleInput::Outputs(tasks))
}

/// Validates the targets, windows and tasks that the configured tasks reference.
pub(super) fn check_references(raw: &RawRoot, tasks: &[TaskSpec], blocks: &RolloutBlocks, problems: &mut Diagnostics) {
    let chains = Chains::new(tasks);
    for (block, spec) in raw.task.iter().flat_map(|tasks| &tasks.value.0).zip(tasks) {
        let task = &block.value;
        check_defined("target", task.targets.as_ref(), raw.target.as_ref(), problems);
        check_defined("window", task.only_in.as_ref(), raw.window.as_ref(), problems);
        check_defined("window", task.never_in.as_ref(), raw.window.as_ref(), problems);
        warn_ineffective_rollout(task, spec, blocks, problems);
        for gap in chains.gaps(spec) {
            let span = task.after.as_ref().map_or(&block.key, |it| &it.span);
            let warning = Diagnostic::warning(gap.to_string()).at(span, "lists a task without instances");
            problems.add(warning.help(gap.advice()));
        }
        let Err(error) = chains.check(spec) else { continue };
        let (dependency, help) = match &error {
            // One message for each cycle is enough.
            ChainError::Cycle(names) if names.iter().min() != Some(&spec.name) => continue,
            ChainError::Cycle(names) => (&names[1], "remove one of these dependencies".to_owned()),
            ChainError::Unknown(_, name) => {
                let defined_names: Vec<&str> = tasks.iter().map(|task| task.name.as_str()).collect();
                (
                    name,
                    suggestion(
                        name,
                        &defined_names,
                        "a task in the configuration files can only reference tasks that are also defined there",
                    ),
                )
            }
            ChainError::NoModule(_, name) | ChainError::HasDependents(name, _) => {
                (name, "use `after` alone".to_owned())
            }
        };
        let after_span =
            task.after.iter().flat_map(|it| &it.value).find(|it| *dependency == it.value).map(|it| &it.span);
        let span = after_span.or(task.module_input.as_ref().map(|it| &it.key)).unwrap_or(&block.key);
        problems.add(Diagnostic::error(error.to_string()).at(span, "referenced here").help(help));
    }
}

/// Warns about windows that never open, and about `remove_within` in a task without instances.
pub(crate) fn warn_ineffective_rollout(
    task: &RawTask,
    spec: &TaskSpec,
    blocks: &RolloutBlocks,
    problems: &mut Diagnostics,
) {
    let blocked_period = blocks
        .task_windows(&spec.run.rollout)
        .blocked_at(clock::wall())
        .filter(|blocked_period| !blocked_period.is_exact);
    if let Some((blocked_period, key)) = blocked_period.zip(task.only_in.as_ref().or(task.never_in.as_ref())) {
        let date_suffix = blocked_period.until.map_or_default(|until| format!(" before {}", until.strftime("%F")));
        let warning =
            Diagnostic::agent_warning(format!("the windows of task {} have no opening{date_suffix}", spec.name));
        let help = "check the window schedules; `never_in` takes precedence over `only_in`";
        problems.add(warning.at(&key.span, "it applies only with -force").help(help));
    }
    if let Some(limit) = &task.remove_within
        && !has_instances(spec)
    {
        let warning = Diagnostic::agent_warning(format!("`remove_within` has no effect in task {}", spec.name));
        let help = "set it in the task whose device carries the traffic";
        problems.add(warning.at(&limit.key, "this task has no instances").help(help));
    }
}

/// Warns about `TF_CLI_ARGS` variables in the agent's environment, which runs do not inherit.
pub(super) fn warn_ignored_cli_args(
    tasks: &[TaskSpec],
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) {
    let has_modules = tasks.iter().any(|task| task.module().is_some());
    for name in config_context.env.keys().filter(|name| has_modules && name.starts_with("TF_CLI_ARGS")) {
        let warning = Diagnostic::warning(format!("{name} in the agent's environment is not passed to Terraform"));
        problems.add(warning.help("set `parallelism` and `refresh` in the task, and other flags in its `run_env.set`"));
    }
}

/// Resolves a target's `check` to `host:port`.
fn check_address(check: &Spanned<String>, problems: &mut Diagnostics) -> Option<String> {
    let result = match address::split(&check.value) {
        _ if check.value.contains('/') => Err("must not be a URL".to_owned()),
        Ok((_, None)) => Err("has no port".to_owned()),
        _ => address::seed(&check.value, 0),
    };
    let report = |reason| {
        let diagnostic =
            Diagnostic::error(format!("a target's `check` {reason}")).at(&check.span, "expected HOST:PORT");
        problems.add(
            diagnostic
                .help("use the TCP address that the tasks connect to, such as \"10.0.0.5:443\" or \"[fd00::5]:443\""),
        );
    };
    result.map_err(report).ok()
}

fn target(raw: RawTarget, problems: &mut Diagnostics) -> Target {
    if let Some(setting) = raw.max_parallel.as_ref().filter(|it| it.value == 0) {
        let diagnostic = Diagnostic::error("a target's `max_parallel` must be 1 or more");
        problems.add(diagnostic.at(&setting.span, "its tasks would never run").help("omit it to use the default of 1"));
    }
    let min_interval = raw.min_interval.map_or_default(|it| it.value);
    Target { max_parallel: raw.max_parallel.map_or(1, |it| it.value), min_interval }
}

fn window(entry: &Entry, default_zone: Option<&str>, problems: &mut Diagnostics) -> Option<Window> {
    let raw = RawWindow::read(&entry.value, &format!("window.{}", entry.key), problems)?;
    let has_zone = super::non_empty(raw.timezone.as_ref()).is_some() || default_zone.is_some();
    for (key, is_set, example) in [
        ("cron", raw.cron.is_some(), "0 22 * * MON-THU"),
        ("duration", raw.duration.is_some(), "4h"),
        // Agents may have different local time zones, so the window could shift after a failover.
        ("timezone", has_zone, "Europe/Berlin"),
    ] {
        if !is_set && !raw.invalid_keys.contains(&key) {
            let diagnostic = Diagnostic::error(format!("window {:?} needs `{key}`", entry.key));
            problems
                .add(diagnostic.at(&entry.key_span, "missing here").help(format!("for example {key} = {example:?}")));
        }
    }
    if let Some(duration) = raw.duration.as_ref().filter(|it| it.value < DURATION_MIN) {
        let diagnostic = Diagnostic::error(format!("a window's `duration` must be at least {}", show(DURATION_MIN)));
        problems.add(diagnostic.at(&duration.span, "no run could start").help("for example duration = \"4h\""));
    }
    let zone = schedule::timezone(raw.timezone.as_ref(), problems);
    let cron = schedule::cron(&raw.cron?, zone.as_deref().or(default_zone), problems)?;
    Some(Window { cron, duration: raw.duration?.value })
}

fn entries(blocks: Option<&Spanned<Repeated<Labeled>>>) -> impl Iterator<Item = &Entry> {
    blocks.into_iter().flat_map(|repeated| &repeated.value.0).flat_map(|block| &block.value.0)
}

fn by_name<'a>(
    kind: &str,
    blocks: Option<&'a Spanned<Repeated<Labeled>>>,
    problems: &mut Diagnostics,
) -> BTreeMap<&'a str, &'a Entry> {
    let mut entries_by_name = BTreeMap::new();
    for entry in entries(blocks) {
        let name = entry.key.as_str();
        let has_valid_chars = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
        if !has_valid_chars || !(1..=NAME_MAX).contains(&name.len()) {
            let expected = format!("expected letters, digits, `-`, `_`, `.`, `:`; at most {NAME_MAX}");
            problems
                .add(Diagnostic::error(format!("{name:?} is not a valid {kind} name")).at(&entry.key_span, expected));
        }
        if let Some(first) = entries_by_name.insert(name, entry) {
            let diagnostic = Diagnostic::error(format!("two `{kind}` blocks are named {name:?}"));
            let diagnostic = diagnostic.at(&entry.key_span, "again here").at(&first.key_span, "first here");
            problems.add(diagnostic.help("rename or remove one of the two"));
        }
    }
    entries_by_name
}

/// Rejects references to undefined blocks.
fn check_defined(
    kind: &str,
    names: Option<&Names>,
    blocks: Option<&Spanned<Repeated<Labeled>>>,
    problems: &mut Diagnostics,
) {
    let Some(names) = names else { return };
    let defined_names: Vec<&str> = entries(blocks).map(|entry| entry.key.as_str()).collect();
    for name in names.value.iter().filter(|name| !defined_names.contains(&name.value.as_str())) {
        let help =
            suggestion(&name.value, &defined_names, &format!("add {kind} {:?} {{ .. }} at the top level", name.value));
        let diagnostic = Diagnostic::error(format!("there is no {kind} {:?}", name.value));
        problems.add(diagnostic.at(&name.span, "referenced here").help(help));
    }
}

fn suggestion(name: &str, defined_names: &[&str], fallback: &str) -> String {
    closest_match(name, defined_names)
        .map_or_else(|| fallback.to_owned(), |closest| format!("did you mean {closest:?}?"))
}

fn names<Name: From<String> + Ord>(raw: Option<&Names>) -> BTreeSet<Name> {
    raw.iter().flat_map(|names| &names.value).map(|name| name.value.clone().into()).collect_set()
}
