//! `condition` and `module_input` of a task.

use quorate_core::definition::spec::{Condition, ModuleInput};

use super::query::{self, QueryUse};
use super::schedule::schedule;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::{CONDITIONS, INPUTS, RawMembers, RawSchedule, RawTask};
use crate::read::{Labeled, Read, Repeated, Spanned, closest_match, object, reject_unknown_keys};
use crate::span::Span;
use crate::tree::Entry;

/// Whether the task has a schedule with its own time zone. [`condition`] reports any errors in the schedule.
pub(super) fn has_own_timezone(task: &RawTask) -> bool {
    let schedules = entries(task.condition.as_ref()).into_iter().filter(|entry| entry.key == "schedule");
    let mut schedules = schedules.filter_map(|entry| RawSchedule::read(&entry.value, "", &mut Diagnostics::default()));
    schedules.any(|schedule| super::non_empty(schedule.timezone.as_ref()).is_some())
}

/// Returns a task's conditions and the span of the first label. `default_zone` is the top-level `timezone`.
pub(super) fn condition(
    task: &RawTask,
    default_zone: Option<&str>,
    problems: &mut Diagnostics,
) -> (Condition, Option<Span>) {
    let entries = entries(task.condition.as_ref());
    let Some(first) = entries.first() else {
        // A condition that could not be read is already reported.
        let has_trigger = task.condition.is_some()
            || task.after.is_some()
            || task.invalid_keys.iter().any(|key| matches!(*key, "condition" | "services"));
        if let (None, false, Some(name)) = (&task.services, has_trigger, &task.name) {
            let message = format!("task {} has no condition", name.value);
            let warning = Diagnostic::warning(message).at(&name.span, "runs when an agent becomes leader");
            problems.add(warning.help("add, for example: condition \"schedule\" { cron = \"*/5 * * * *\" }"));
        }
        return (Condition::None, None);
    };
    check_combination(&entries, problems);
    let blocks = entries.iter().map(|entry| block(entry, default_zone, problems));
    let blocks = blocks.filter(|block| *block != Condition::None).collect();
    (Condition::from_blocks(blocks), Some(first.key_span.clone()))
}

/// Rejects a schedule combined with another condition, and too many conditions.
fn check_combination(entries: &[&Entry], problems: &mut Diagnostics) {
    if let Some(position) = entries.iter().position(|entry| entry.key == "schedule")
        && let Some(other) = entries.get(usize::from(position == 0))
    {
        // This message matches CTS.
        let message = format!("expected only one item in hcl condition but got {}", entries.len());
        let diagnostic = Diagnostic::error(message)
            .at(&other.key_span, "another condition")
            .at(&entries[position].key_span, "the schedule");
        problems.add(
            diagnostic
                .help("a schedule cannot be combined with other conditions: split the task, or use a module_input"),
        );
    }
    if let Some(extra) = entries.get(Condition::MAX_BLOCKS) {
        let message =
            format!("a task can have at most {} conditions, but this one has {}", Condition::MAX_BLOCKS, entries.len());
        let diagnostic = Diagnostic::error(message).at(&extra.key_span, "over the limit");
        problems.add(diagnostic.help("list the services of one source in one block, or split the task"));
    }
}

/// Resolves one `condition` block. Returns [`Condition::None`] after reporting an error.
fn block(entry: &Entry, default_zone: Option<&str>, problems: &mut Diagnostics) -> Condition {
    let (value, path) = (&entry.value, format!("condition.{}", entry.key));
    match entry.key.as_str() {
        "schedule" => schedule(entry, default_zone, problems),
        "members" => {
            let raw = RawMembers::read(value, &path, problems).unwrap_or_default();
            Condition::Members { use_as_module_input: raw.use_as_module_input.is_none_or(|it| it.value) }
        }
        "services" => match query::services(entry, QueryUse::Condition, problems) {
            Some((services, use_as_module_input)) => Condition::Services { services, use_as_module_input },
            None => Condition::None,
        },
        "catalog-services" => match query::catalog(entry, problems) {
            Some((catalog, use_as_module_input)) => Condition::CatalogServices { catalog, use_as_module_input },
            None => Condition::None,
        },
        "consul-kv" => match query::kv(entry, QueryUse::Condition, problems) {
            Some((kv, use_as_module_input)) => Condition::ConsulKv { kv, use_as_module_input },
            None => Condition::None,
        },
        other => {
            problems.add(unsupported_type_error("condition", other, entry, &CONDITIONS.map(|it| it.name)));
            Condition::None
        }
    }
}

/// The module inputs of the task, in the order of the file.
pub(super) fn inputs(task: &RawTask, condition: &Condition, problems: &mut Diagnostics) -> Vec<ModuleInput> {
    if let Some(source_input) = &task.source_input {
        let message = "`source_input` is the old name of `module_input`";
        let warning = Diagnostic::deprecated(message).at(&source_input.key, "deprecated since CTS 0.5");
        problems.add(warning.help("write `module_input`"));
    }
    let mut entries = entries(task.module_input.as_ref());
    entries.extend(self::entries(task.source_input.as_ref()));
    let mut inputs = Vec::new();
    for (i, entry) in entries.iter().enumerate() {
        let path = format!("module_input.{}", entry.key);
        if let Some(first) = entries.iter().take(i).find(|other| other.key == entry.key) {
            let message = format!("more than one 'module_input' block for the {:?} variable", entry.key);
            problems
                .add(Diagnostic::error(message).at(&entry.key_span, "again here").at(&first.key_span, "first here"));
            continue;
        }
        if condition.blocks().iter().any(|block| block.kind() == Some(entry.key.as_str()))
            && INPUTS.iter().any(|input| input.name == entry.key)
        {
            let message = "condition and module_input variable type must be unique";
            let label = format!("the condition is {:?} too", entry.key);
            let help =
                "remove this block: with use_as_module_input = true, the condition provides the same module input";
            problems.add(Diagnostic::error(message).at(&entry.key_span, label).help(help));
        }
        match entry.key.as_str() {
            "members" => {
                if let Some(body) = object(&entry.value, &path, problems) {
                    reject_unknown_keys(body, &[], &path, problems);
                }
                inputs.push(ModuleInput::Members);
            }
            "services" => inputs.extend(
                query::services(entry, QueryUse::Input, problems).map(|(services, _)| ModuleInput::Services(services)),
            ),
            "consul-kv" => {
                inputs.extend(query::kv(entry, QueryUse::Input, problems).map(|(kv, _)| ModuleInput::ConsulKv(kv)));
            }
            "outputs" => inputs.extend(super::rollout::outputs_input(entry, problems)),
            other => problems.add(unsupported_type_error("module_input", other, entry, &INPUTS.map(|it| it.name))),
        }
    }
    inputs
}

fn entries(blocks: Option<&Spanned<Repeated<Labeled>>>) -> Vec<&Entry> {
    blocks.iter().flat_map(|blocks| &blocks.value.0).flat_map(|block| &block.value.0).collect()
}

fn unsupported_type_error(keyword: &str, type_name: &str, entry: &Entry, supported: &[&str]) -> Diagnostic {
    let help = closest_match(type_name, supported).map_or_else(
        || format!("supported: {}", supported.join(", ")),
        |closest| format!("did you mean \"{closest}\"?"),
    );
    Diagnostic::error(format!("unsupported {keyword} type: {type_name}")).at(&entry.key_span, "no such type").help(help)
}
