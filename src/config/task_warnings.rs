//! Selects the warnings about a single task, for the commands that create or deploy it and for its status.

use std::collections::BTreeMap;

use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::spec::Executors;
use quorate_core::definition::{Query, TaskSpec};
use quorate_source::filter::consul_health_warning;

use super::raw::RawRoot;
use super::resolve::{warn_ineffective_rollout, warn_unbuffered_guard, warn_undefined_providers, warn_unused_run_on};
use super::span::Span;
use super::task_object::{ParsedTask, parse, to_unredacted_object};
use super::{Diagnostic, Settings, Severity};

/// Returns the warnings about a task in the agent's configuration files.
pub fn for_configured(name: &str, settings: &Settings) -> Vec<String> {
    let warnings = settings.metadata.warnings.iter().filter(|it| it.severity == Severity::Warning);
    warnings.filter(|it| it.task.as_ref().is_some_and(|task| task.as_str() == name)).map(to_line).collect()
}

/// Returns the warnings about a task in a request that the CLI cannot find when it reads the task file.
pub fn for_sent(spec: &TaskSpec, settings: &Settings) -> Vec<String> {
    let context = &settings.api.object_context;
    let Ok(ParsedTask { raw, mut warnings, .. }) = parse(&to_unredacted_object(spec, context), context) else {
        return Vec::new();
    };
    warn_ineffective_rollout(&raw, spec, &settings.blocks, &mut warnings);
    warn_unbuffered_guard(&raw, spec, &mut warnings);
    warn_undefined_providers(&raw, spec, settings, &mut warnings);
    if settings.runs.executors != Executors::Members {
        warn_unused_run_on(&raw, &mut warnings);
    }
    warnings.into_sorted().iter().filter(|it| it.depends_on_agent).map(to_line).collect()
}

/// Returns a mistake that lets a task's runs succeed with the wrong instances.
pub fn for_status(spec: &TaskSpec) -> Option<String> {
    let warning = spec.queries().iter().find_map(|query| match query {
        Query::Consul(ConsulQuery::Service(service)) => consul_health_warning(&service.filter),
        _ => None,
    })?;
    Some(format!("{}: {}", warning.problem, warning.advice))
}

/// Sets the task of each warning that lies in a `task` block. A block extends to the next one of `top_level_keys`.
pub(super) fn assign_tasks(warnings: &mut [Diagnostic], raw: &RawRoot, top_level_keys: &[Span]) {
    let position = |span: &Span| (span.file.name.clone(), span.range.start);
    let mut names = BTreeMap::new();
    names.extend(top_level_keys.iter().map(|key| (position(key), None)));
    for block in raw.task.iter().flat_map(|tasks| &tasks.value.0) {
        names.insert(position(&block.span), block.value.name.as_ref());
    }
    for warning in warnings {
        let Some((file, offset)) = warning.span().map(position) else { continue };
        let name = names.range((file.clone(), 0)..=(file, offset)).next_back().and_then(|(_, name)| *name);
        warning.task = name.map(|name| name.value.as_str().into());
    }
}

fn to_line(Diagnostic { message, help, .. }: &Diagnostic) -> String {
    help.as_ref().map_or_else(|| message.clone(), |help| format!("{message}: {help}"))
}
