//! The `task` block.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{
    Buffer, Condition, GlobalDefault, InheritedDefaults, ModuleInput, RunOptions, TaskSpec, Work,
};
use quorate_terraform::template::looks_like_template;

use super::{ConfigContext, buffer, condition, policy, run_options, service, template, work};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::object_context::ObjectContext;
use crate::raw::RawRoot;
use crate::raw::task::RawTask;
use crate::read::Spanned;
use crate::span::Span;

/// The maximum length of a task name, which is also used for a directory and a Terraform workspace.
const NAME_MAX: usize = 64;
/// The default grace period for a command.
const COMMAND_GRACE: Duration = Duration::from_secs(10);
/// The default grace period for Terraform, which finishes the current resource and writes its state.
const TERRAFORM_GRACE: Duration = Duration::from_secs(30);

/// Default timeout of a command. Most commands need seconds. Ten minutes are far more, but less than the timeout of the
/// client that waits for the change.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);
/// The default Terraform timeout. Firewall and load balancer providers need minutes, cloud providers tens of minutes,
/// and their own timeouts are mostly below an hour. An interrupted run leaves more to clean up than a slow one.
const TERRAFORM_TIMEOUT: Duration = Duration::from_hours(1);

/// Where a task is written, which decides how the strings in its `variables` are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskFormat {
    /// A configuration file or a task file, where a string needs no inner quotes.
    File,
    /// An API request, where every value is an expression, as in CTS.
    Api,
}

/// Resolves all `task` blocks in configuration order, and rejects duplicate names.
pub(super) fn tasks(
    raw: &RawRoot,
    context: &ObjectContext,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Vec<TaskSpec> {
    let mut specs = Vec::new();
    let mut names: BTreeMap<String, &Span> = BTreeMap::new();
    for block in raw.task.iter().flat_map(|tasks| &tasks.value.0) {
        let task = &block.value;
        if let Some(name) = &task.name {
            let lowercased = name.value.to_ascii_lowercase();
            if let Some(first) = names.get(&lowercased) {
                let message = format!("duplicate task name: {}", name.value);
                let diagnostic =
                    Diagnostic::error(message).at(&name.span, "duplicate name").at(first, "first defined here");
                problems.add(diagnostic.help("names are case-insensitive; rename one of the two"));
            }
            names.entry(lowercased).or_insert(&name.span);
        }
        let spec = resolve_task(block, TaskFormat::File, raw, context, config_context, problems);
        policy::warn_unbuffered_guard(&block.value, &spec, problems);
        specs.push(spec);
    }
    specs
}

/// Resolves one task. `raw` has the `service` blocks that the deprecated `services` list may reference.
pub(crate) fn resolve_task(
    block: &Spanned<RawTask>,
    format: TaskFormat,
    raw: &RawRoot,
    context: &ObjectContext,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> TaskSpec {
    let task = &block.value;
    reject_terraform_cloud_keys(task, problems);
    reject_templates(task, problems);
    let name = name(block, problems);
    let (mut condition, condition_span) = condition::condition(task, context.timezone.as_deref(), problems);
    if let (Condition::Members { .. }, Some(condition_span), false) = (&condition, &condition_span, context.in_cluster)
    {
        let message = "membership never changes for a single agent";
        let warning = Diagnostic::agent_warning(message).at(condition_span, "runs when the agent starts");
        problems.add(warning.help("add `high_availability { cluster { gossip { .. } } }`"));
    }
    let mut inputs = condition::inputs(task, &condition, problems);
    if let Some(inventory_names) = &context.inventories {
        super::inventory::check_names(task, inventory_names, problems);
    }
    service::apply_services_list(task, raw, &mut condition, &mut inputs, problems);
    super::per_service::apply(task, &mut condition, &mut inputs, problems);
    let work = work::work(block, format, config_context, problems);
    let (grace, timeout) = default_grace_and_timeout(&work);
    let (retry, park) = policy::policy(task.policy.as_ref(), problems);
    let retry_later = policy::retry_later(task.policy.as_ref(), problems);
    let mut queries = condition.queries();
    queries.extend(inputs.iter().flat_map(ModuleInput::queries));
    let guards = policy::guards(task, &queries, problems);
    let buffer = buffer::task(task.buffer_period.as_ref(), context.buffer, &condition, problems);
    let spec = TaskSpec {
        description: task.description.as_ref().map_or_default(|it| it.value.clone()),
        enabled: task.enabled.as_ref().is_none_or(|it| it.value),
        buffer,
        retry,
        park,
        guards,
        grace: task.grace.as_ref().map_or(grace, |it| it.value),
        timeout: Some(task.timeout.as_ref().map_or(timeout, |it| it.value)).filter(|timeout| !timeout.is_zero()),
        working_dir: task
            .working_dir
            .as_ref()
            .map_or_else(|| context.working_dir.join(&name), |dir| config_context.path(&dir.value)),
        name: name.into(),
        inputs,
        run: RunOptions {
            retry_later,
            warn_behind: policy::warn_behind(task.warn_behind.as_ref().or(raw.warn_behind.as_ref()), problems),
            inherited: inherited_defaults(task),
            has_written_buffer: task.buffer_period.is_some() && buffer == Some(Buffer::DEFAULT),
            templates: template::templates(task, format, config_context, problems),
            ..run_options::task(task, &work, &condition, problems)
        },
        condition,
        work,
    };
    policy::check_backoff(task, &spec, problems);
    run_options::check_incremental(task, &spec, problems);
    template::check(task, &spec, problems);
    spec
}

/// Returns the global defaults that this task does not override.
fn inherited_defaults(task: &RawTask) -> InheritedDefaults {
    let buffer = buffer::inherited(task.buffer_period.as_ref());
    let timezone = (!condition::has_own_timezone(task)).then_some(GlobalDefault::Timezone);
    let warn_behind = task.warn_behind.is_none().then_some(GlobalDefault::WarnBehind);
    InheritedDefaults([buffer, timezone, warn_behind].into_iter().flatten().collect_set())
}

/// Returns the default grace period and timeout.
pub(crate) fn default_grace_and_timeout(work: &Work) -> (Duration, Duration) {
    match work {
        Work::Command { .. } => (COMMAND_GRACE, COMMAND_TIMEOUT),
        Work::Terraform(_) => (TERRAFORM_GRACE, TERRAFORM_TIMEOUT),
    }
}

fn name(block: &Spanned<RawTask>, problems: &mut Diagnostics) -> String {
    let Some(name) = &block.value.name else {
        if !block.value.invalid_keys.contains(&"name") {
            let diagnostic = Diagnostic::error("a task needs a `name`").at(&block.key, "no `name` in this task");
            problems.add(diagnostic.help("for example name = \"render-haproxy\""));
        }
        return "unnamed".to_owned();
    };
    let text = &name.value;
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let is_valid = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if !has_valid_start || !is_valid || text.len() > NAME_MAX {
        problems.add(
            Diagnostic::error(format!("{text:?} is not a valid task name"))
                .at(&name.span, format!("expected a letter or `_`, then letters, digits, `_`, `-`; at most {NAME_MAX}"))
                .help("the name becomes a directory, a Terraform module and a workspace"),
        );
        return "unnamed".to_owned();
    }
    text.clone()
}

fn reject_terraform_cloud_keys(task: &RawTask, problems: &mut Diagnostics) {
    for (name, key) in [
        ("terraform_version", task.terraform_version.as_ref().map(|it| &it.key)),
        ("terraform_cloud_workspace", task.terraform_cloud_workspace.as_ref().map(|it| &it.key)),
    ] {
        if let Some(key) = key {
            let message = format!("`{name}` is not supported: it is for Terraform Cloud");
            problems.add(Diagnostic::error(message).at(key, "CTS Enterprise only").help("remove it"));
        }
    }
}

/// Rejects templates in keys where they would silently be used as literal strings.
fn reject_templates(task: &RawTask, problems: &mut Diagnostics) {
    let texts = [&task.name, &task.description, &task.module, &task.version, &task.working_dir];
    for text in texts.into_iter().flatten().filter(|text| looks_like_template(&text.value)) {
        problems.add(
            Diagnostic::error("templates are not supported here")
                .at(&text.span, "a template")
                .help("use a literal value; templates work in `variables` and `run_env.set`"),
        );
    }
}
