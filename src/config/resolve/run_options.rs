//! A task's run options: `run_env`, `run_as`, `no_new_privs`, `limits`, `sensitive_variables`, `approval`, `drift` and
//! `policy.command`.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::duration::show;
use quorate_core::definition::spec::{
    Approval, Condition, Drift, Inherit, Limits, ReviewSettings, RunAs, RunEnv, RunOptions, TaskSpec, Work,
};
use quorate_terraform::template::is_template_variable;

use super::executors;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::{RawLimits, RawRunEnv, RawTask};
use crate::read::{Spanned, closest_match};
use crate::span::Span;
use crate::tree::{Kind, Value};

/// Minimum memory limit. With less, programs cannot start.
const MEMORY_MIN: u64 = 8 << 20;
/// The minimum drift check interval. More frequent checks would keep providers busy.
const DRIFT_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Variables that the agent sets for every run.
const RESERVED_VARIABLES: [&str; 4] = ["QUORATE_RUN_ID", "QUORATE_TASK", "QUORATE_EPOCH", "QUORATE_INPUT"];
/// Terraform flags that the agent passes itself, each with the task setting that replaces it.
const OVERRIDDEN_FLAGS: [(&str, &str); 2] = [("-parallelism", "parallelism"), ("-refresh=false", "refresh = false")];

/// Resolves a task's run options. `work` is the task's module or command.
pub(super) fn task(task: &RawTask, work: &Work, condition: &Condition, problems: &mut Diagnostics) -> RunOptions {
    if let Work::Terraform(_) = work {
        warn_overridden_flags(task.run_env.as_ref(), problems);
    }
    RunOptions {
        env: run_env(task.run_env.as_ref(), problems),
        run_as: task.run_as.as_ref().and_then(|raw| run_as(raw, problems)),
        no_new_privs: task.no_new_privs.as_ref().is_some_and(|it| it.value),
        limits: task.limits.as_ref().map_or_default(|raw| limits(&raw.value, problems)),
        sensitive: sensitive_variable_names(task, work, problems),
        revokes_secrets: task.policy.iter().flat_map(|policy| &policy.value.revoke_secrets).any(|it| it.value),
        review: review(task, work, problems),
        rollout: super::rollout::task(task, work, condition, problems),
        drift: drift(task, work, condition, problems),
        holds_lost_apply: holds_lost_apply(task, work, problems),
        applies_unchanged: task.skip_unchanged.as_ref().is_some_and(|raw| !raw.value),
        ignores_data_sources: task.ignore_data_sources.as_ref().is_some_and(|it| it.value),
        lists_changes: task.changes.as_ref().is_some_and(|it| it.value),
        skips_refresh: task.refresh.as_ref().is_some_and(|it| !it.value),
        keeps_instances: keeps_instances(task, problems),
        per_service: task.per_service.as_ref().is_some_and(|raw| raw.value),
        run_on: executors::run_on(task.run_on.as_ref(), problems),
        ..RunOptions::default()
    }
}

/// Whether `policy.lost_apply` blocks the task after a machine fails during an apply. The key is valid only for a
/// module, because a command has no Terraform state.
fn holds_lost_apply(task: &RawTask, work: &Work, problems: &mut Diagnostics) -> bool {
    let Some(raw) = task.policy.as_ref().and_then(|policy| policy.value.lost_apply.as_ref()) else { return false };
    if let Work::Command { .. } = work {
        let message = "`lost_apply` needs a task with a `module`: a command has no state";
        problems.add(Diagnostic::error(message).at(&raw.key, "there would be no apply").help("remove it"));
    } else if !["mark", "hold"].contains(&raw.value.as_str()) {
        let diagnostic = Diagnostic::error(format!("invalid `lost_apply` value {:?}", raw.value));
        let help = "after a machine fails during an apply, \"mark\" continues with a warning, and \"hold\" waits \
             for an operator";
        problems.add(diagnostic.at(&raw.span, "expected \"mark\" or \"hold\"").help(help));
    }
    raw.value == "hold"
}

/// Whether `guard_mode` is "keep".
fn keeps_instances(task: &RawTask, problems: &mut Diagnostics) -> bool {
    let Some(raw) = &task.guard_mode else { return false };
    let is_keep = raw.value == "keep";
    if !is_keep && raw.value != "block" {
        let diagnostic = Diagnostic::error(format!("invalid `guard_mode` value {:?}", raw.value));
        let help = "while a guard trips, \"block\" stops the task, and \"keep\" withholds only the removals";
        problems.add(diagnostic.at(&raw.span, "expected \"block\" or \"keep\"").help(help));
    }
    is_keep
}

/// Rejects `changes` and `refresh` in a task that cannot use them.
pub(super) fn check_incremental(task: &RawTask, spec: &TaskSpec, problems: &mut Diagnostics) {
    if let Some(changes) = task.changes.as_ref().filter(|_| spec.run.lists_changes) {
        if spec.module().is_some() {
            let diagnostic = Diagnostic::error("`changes` needs a task with a `command`");
            let help = "remove it: Terraform finds the changes by comparing `services` with its state";
            problems.add(diagnostic.at(&changes.key, "this task runs a module").help(help));
        } else if spec.input_service_queries().is_empty() {
            let diagnostic = Diagnostic::error("`changes` needs a `services` input");
            let help =
                "add `condition \"services\"` without `use_as_module_input = false`, or `module_input \"services\"`";
            problems.add(diagnostic.at(&changes.key, "the command receives no instances").help(help));
        }
    }
    if let Some(refresh) = task.refresh.as_ref().filter(|_| spec.run.skips_refresh && spec.module().is_none()) {
        let diagnostic = Diagnostic::error("`refresh` needs a task with a `module`");
        let help = "remove it. To give a command only the instances that changed, set `changes = true`";
        problems.add(diagnostic.at(&refresh.key, "this task runs a command").help(help));
    }
}

/// Resolves a task's `drift` block. A command cannot detect drift, but can correct it by running again.
fn drift(task: &RawTask, work: &Work, condition: &Condition, problems: &mut Diagnostics) -> Option<Drift> {
    let raw = task.drift.as_ref()?;
    let is_command = matches!(work, Work::Command { .. });
    if is_command && raw.value.action.as_ref().is_none_or(|action| action.value == "report") {
        let message = "`drift` needs a task with a `module`: a command cannot report what it would change";
        let help = "to run the command again whenever it has been idle for `every`, set action = \"correct\"";
        problems.add(Diagnostic::error(message).at(&raw.key, "drift cannot be detected").help(help));
        return None;
    }
    if is_command && !condition.watches_data() {
        let message = "`drift` on a command needs a `condition` that watches services, keys or members";
        let help = "remove it. To run the command periodically, use `condition \"schedule\"`";
        problems.add(Diagnostic::error(message).at(&raw.key, "the task watches nothing").help(help));
        return None;
    }
    let Some(every) = &raw.value.every else {
        let diagnostic = Diagnostic::error("`drift` needs `every`").at(&raw.key, "the interval is missing");
        problems.add(diagnostic.help("for example every = \"1h\""));
        return None;
    };
    if every.value < DRIFT_INTERVAL_MIN {
        let message = format!("`every` in `drift` must be at least {}", show(DRIFT_INTERVAL_MIN));
        let diagnostic = Diagnostic::error(message).at(&every.span, "too often");
        problems.add(diagnostic.help(if is_command {
            "each repeat runs the whole command against the device"
        } else {
            "each check runs a Terraform plan, which queries the provider for every resource"
        }));
    }
    let corrects = raw.value.action.as_ref().is_some_and(|action| match action.value.as_str() {
        "report" => false,
        "correct" => true,
        other => {
            let diagnostic = Diagnostic::error(format!("invalid `drift.action` value {other:?}"));
            let help = "\"report\" reports it and changes nothing; \"correct\" runs the task";
            problems.add(diagnostic.at(&action.span, "expected \"report\" or \"correct\"").help(help));
            false
        }
    });
    Some(Drift { every: every.value, corrects })
}

/// Resolves `approval` and `policy.command`. Only a module has a plan.
fn review(task: &RawTask, work: &Work, problems: &mut Diagnostics) -> ReviewSettings {
    let command = task.policy.as_ref().and_then(|policy| policy.value.command.as_ref());
    if let Work::Command { .. } = work {
        for (name, key) in
            [("approval", task.approval.as_ref().map(|it| &it.key)), ("command", command.map(|it| &it.key))]
        {
            if let Some(key) = key {
                let message = format!("`{name}` needs a task with a `module`: a command has no plan");
                problems.add(Diagnostic::error(message).at(key, "there would be no plan").help("remove it"));
            }
        }
        return ReviewSettings::default();
    }
    let approval = task.approval.as_ref().map_or(Approval::Never, |raw| {
        let parsed = Approval::ALL.into_iter().find(|approval| approval.as_str() == raw.value);
        parsed.unwrap_or_else(|| {
            let diagnostic = Diagnostic::error(format!("invalid `approval` value {:?}", raw.value));
            let help = "\"always\" requires `quorate task approve` for any plan with changes; \"destroy\" only for a \
                 plan that destroys resources";
            problems.add(diagnostic.at(&raw.span, "expected \"never\", \"destroy\" or \"always\"").help(help));
            Approval::Never
        })
    });
    let policy: Vec<String> = command.iter().flat_map(|it| &it.value).map(|arg| arg.value.clone()).collect();
    if let Some(command) = command.filter(|_| policy.first().is_none_or(String::is_empty)) {
        let diagnostic = Diagnostic::error("`command` in `policy` must specify a program").at(&command.span, "empty");
        problems.add(diagnostic.help("for example command = [\"conftest\", \"test\", \"-\"]"));
    }
    if let Some(command) = command {
        super::shell::warn_if_literal(&policy, &command.span, problems);
    }
    ReviewSettings { approval, policy }
}

/// Resolves a task-level or top-level `run_env`.
pub(super) fn run_env(raw: Option<&Spanned<RawRunEnv>>, problems: &mut Diagnostics) -> Option<RunEnv> {
    let raw = &raw?.value;
    let inherit = raw.inherit.as_ref().and_then(|inherit| match inherit.value.as_str() {
        "all" => Some(Inherit::All),
        "listed" => Some(Inherit::Listed),
        other => {
            let message = format!("invalid `inherit` value {other:?}");
            let help = "\"all\" is the agent's environment without the agent's own secrets; \"listed\" is basics such \
                 as PATH, HOME and the locale, plus the variables in `names`";
            problems.add(Diagnostic::error(message).at(&inherit.span, "expected \"all\" or \"listed\"").help(help));
            None
        }
    });
    let mut names = Vec::new();
    for name in raw.names.iter().flat_map(|names| &names.value) {
        let prefix = name.value.trim_suffix('*');
        let is_bare_wildcard = prefix.is_empty();
        if is_bare_wildcard || prefix.contains(['=', '*', '\0']) || prefix.contains(char::is_whitespace) {
            let message = format!("{:?} is not a valid environment variable name", name.value);
            let help =
                if is_bare_wildcard { "to pass all variables, set inherit = \"all\"" } else { "for example \"AWS_*\"" };
            problems.add(Diagnostic::error(message).at(&name.span, "expected NAME or PREFIX*").help(help));
        } else {
            names.push(name.value.clone());
        }
    }
    let set = raw.set.iter().flat_map(|set| &set.value);
    for (name, value) in set.clone() {
        let is_valid_name = !name.is_empty() && !name.contains(['=', '\0']) && !name.contains(char::is_whitespace);
        if RESERVED_VARIABLES.contains(&name.as_str()) {
            let message = format!("{name} is set by the agent itself");
            problems.add(Diagnostic::error(message).at(&value.key, "reserved variable").help("remove it"));
        } else if !is_valid_name || value.value.contains('\0') {
            let message = format!("{name:?} cannot be set as an environment variable");
            problems.add(Diagnostic::error(message).at(&value.key, "expected NAME = \"value\""));
        }
    }
    let set = set.map(|(name, value)| (name.clone(), value.value.clone())).collect_map();
    Some(RunEnv { inherit, names, set })
}

/// Warns about Terraform flags in a `run_env` that the agent overrides when it runs a module.
pub(super) fn warn_overridden_flags(raw: Option<&Spanned<RawRunEnv>>, problems: &mut Diagnostics) {
    let set = raw.iter().flat_map(|raw| &raw.value.set).flat_map(|set| &set.value);
    for (name, value) in set.filter(|(name, _)| name.starts_with("TF_CLI_ARGS")) {
        for (flag, key) in OVERRIDDEN_FLAGS.iter().filter(|(flag, _)| value.value.contains(flag)) {
            let warning = Diagnostic::warning(format!("{flag} in {name} has no effect on a task with a `module`"));
            let help = format!("set `{key}` in the task");
            problems.add(warning.at(&value.key, "the agent's own flag takes precedence").help(help));
        }
    }
}

/// Reads `user` or `user:group`, as names or numbers.
pub(super) fn run_as(raw: &Spanned<String>, problems: &mut Diagnostics) -> Option<RunAs> {
    let (user, group) =
        raw.value.split_once(':').map_or((raw.value.as_str(), None), |(user, group)| (user, Some(group)));
    let is_valid =
        |name: &str| !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c == ':' || c == '\0');
    if !is_valid(user) || !group.is_none_or(is_valid) {
        let message = format!("`run_as` {:?} is not a user", raw.value);
        let diagnostic = Diagnostic::error(message).at(&raw.span, "expected \"user\" or \"user:group\"");
        problems.add(diagnostic.help("for example run_as = \"deploy\"; numeric IDs also work: \"1000:1000\""));
        return None;
    }
    Some(RunAs { user: user.to_owned(), group: group.map(ToOwned::to_owned) })
}

pub(super) fn limits(raw: &RawLimits, problems: &mut Diagnostics) -> Limits {
    let mut limits = Limits { memory: None, cpu_percent: None, pids: raw.pids.as_ref().map(|it| it.value) };
    if let Some(memory) = &raw.memory {
        match text(&memory.value).as_deref().and_then(parse_byte_size) {
            Some(bytes) if bytes >= MEMORY_MIN => limits.memory = Some(bytes),
            Some(_) => {
                let message = format!("`memory` must be at least {} MiB", MEMORY_MIN >> 20);
                problems.add(Diagnostic::error(message).at(&memory.span, "too little for a program to start"));
            }
            None => report_invalid("memory", &memory.span, "an amount of memory like \"512MiB\" or \"2GiB\"", problems),
        }
    }
    if let Some(cpu) = &raw.cpu {
        match text(&cpu.value).as_deref().and_then(parse_cpu_percent) {
            Some(percent) => limits.cpu_percent = Some(percent),
            None => {
                report_invalid(
                    "cpu",
                    &cpu.span,
                    "a share of one core like \"50%\", or a number of cores like 1.5",
                    problems,
                );
            }
        }
    }
    if let Some(pids) = raw.pids.as_ref().filter(|pids| pids.value == 0) {
        problems.add(Diagnostic::error("`pids` must be 1 or more").at(&pids.span, "nothing could be started"));
    }
    limits
}

fn report_invalid(key: &str, span: &Span, expected: &str, problems: &mut Diagnostics) {
    problems.add(Diagnostic::error(format!("`{key}` must be {expected}")).at(span, "invalid value"));
}

pub(super) fn text(value: &Value) -> Option<String> {
    match &value.kind {
        Kind::Text(text) | Kind::Number(text) => Some(text.trim().to_owned()),
        Kind::Null | Kind::Bool(_) | Kind::List(_) | Kind::Object(_) => None,
    }
}

/// Parses a byte size. Units are powers of 1024, and a bare integer is in bytes.
pub(super) fn parse_byte_size(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kib" => 10,
        "m" | "mib" => 20,
        "g" | "gib" => 30,
        "t" | "tib" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// Reads `50%` or `1.5` cores, from 1% to 100,000%.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked first")]
fn parse_cpu_percent(text: &str) -> Option<u32> {
    let percent = match text.strip_suffix('%') {
        Some(number) => number.trim().parse::<f64>().ok()?,
        None => text.parse::<f64>().ok()? * 100.0,
    };
    (1.0..=100_000.0).contains(&percent).then(|| percent.round() as u32)
}

/// Returns the names of the variables to redact. Variables whose value is a template are always included.
fn sensitive_variable_names(task: &RawTask, work: &Work, problems: &mut Diagnostics) -> BTreeSet<String> {
    let Work::Terraform(work) = work else {
        if let Some(key) = task.sensitive_variables.as_ref().map(|it| &it.key) {
            let message = "`sensitive_variables` has no effect on a task with a `command`";
            let help = "values from templates in `run_env` are redacted automatically";
            problems.add(Diagnostic::warning(message).at(key, "only for a `module`").help(help));
        }
        return BTreeSet::new();
    };
    let mut sensitive_names: BTreeSet<String> = BTreeSet::new();
    let variable_names: Vec<&str> = work.variables.keys().map(String::as_str).collect();
    for name in task.sensitive_variables.iter().flat_map(|names| &names.value) {
        if work.variables.contains_key(&name.value) {
            sensitive_names.insert(name.value.clone());
            continue;
        }
        let message = format!("the task has no variable {:?}", name.value);
        let diagnostic = Diagnostic::error(message).at(&name.span, "listed as sensitive");
        problems.add(diagnostic.help(match closest_match(&name.value, &variable_names) {
            Some(closest) => format!("did you mean {closest:?}?"),
            None => "list variables that are set in `variables` or `variable_files`".to_owned(),
        }));
    }
    sensitive_names
        .extend(work.variables.iter().filter(|(_, text)| is_template_variable(text)).map(|(name, _)| name.clone()));
    sensitive_names
}
