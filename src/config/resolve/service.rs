//! The deprecated `services` of a task, with options from `service` blocks.

use quorate_core::definition::consul_query::ServiceQuery;
use quorate_core::definition::spec::{Condition, ModuleInput, NamedService, Services};

use super::filter;
use super::query::{map, text};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::consul::RawService;
use crate::raw::task::RawTask;
use crate::read::Spanned;
use crate::span::Span;

/// Checks the `service` blocks: each needs a name and a unique ID.
pub(super) fn check_blocks(raw: &RawRoot, problems: &mut Diagnostics) {
    if let Some(service) = &raw.service {
        let warning = Diagnostic::deprecated("`service` blocks are deprecated").at(&service.key, "since CTS 0.5");
        problems.add(warning.help("give the task one `condition \"services\"` block for each datacenter or filter"));
    }
    let mut seen_ids: Vec<(&str, &Span)> = Vec::new();
    for service in raw.service.iter().flat_map(|services| &services.value.0) {
        filter::check(service.value.filter.as_ref(), problems);
        filter::check_with_names(service.value.filter.as_ref(), problems);
        let Some(name) = &service.value.name else {
            if !service.value.invalid_keys.contains(&"name") {
                let message = "logical name for the Consul service is required";
                problems.add(Diagnostic::error(message).at(&service.key, "a service without `name`"));
            }
            continue;
        };
        let id = service.value.id.as_ref().unwrap_or(name);
        if let Some((_, first)) = seen_ids.iter().find(|(other, _)| *other == id.value) {
            let message = format!("unique service IDs are required: {}", id.value);
            problems.add(Diagnostic::error(message).at(&id.span, "again here").at(first, "first here"));
        }
        seen_ids.push((&id.value, &id.span));
    }
}

/// Adds the services of a task's `services` list: as its condition if it has none, otherwise as an input.
pub(super) fn apply_services_list(
    task: &RawTask,
    raw: &RawRoot,
    condition: &mut Condition,
    inputs: &mut Vec<ModuleInput>,
    problems: &mut Diagnostics,
) {
    let Some(list) = task.services.as_ref().filter(|list| !list.value.is_empty()) else { return };
    let warning = Diagnostic::deprecated("`services` in a task is deprecated").at(&list.key, "since CTS 0.5");
    let services: Vec<NamedService> = list.value.iter().map(|id| resolve_service(&id.value, raw)).collect();
    problems.add(warning.help(format!("write {}", as_conditions(&services))));
    let conflicting_block = if condition.services().next().is_some() {
        Some("condition")
    } else if inputs.iter().any(|input| matches!(input, ModuleInput::Services(_))) {
        Some("module_input")
    } else {
        None
    };
    if let Some(other) = conflicting_block {
        let message = format!("the task's `services` and its {other} \"services\" both specify services");
        let diagnostic = Diagnostic::error(message).at(&list.key, "only one of the two is allowed");
        problems.add(diagnostic.help("remove the deprecated `services` list"));
        return;
    }
    let services = Services::Names(services);
    // A condition that could not be read has its own error.
    let has_condition = task.condition.is_some() || task.invalid_keys.contains(&"condition");
    match condition {
        Condition::None if !has_condition => *condition = Condition::Services { services, use_as_module_input: true },
        _ => inputs.push(ModuleInput::Services(services)),
    }
}

/// The `condition` blocks that replace a `services` list: one for each set of options.
fn as_conditions(services: &[NamedService]) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let mut blocks: Vec<(Vec<String>, Vec<String>)> = Vec::new();
    for NamedService { query, meta } in services {
        let keys = [("datacenter", &query.datacenter), ("namespace", &query.namespace), ("filter", &query.filter)];
        let configured_keys = keys.into_iter().filter(|(_, value)| !value.is_empty());
        let mut options: Vec<String> =
            configured_keys.map(|(key, value)| format!(" {key} = {}", quoted(value))).collect();
        if !meta.is_empty() {
            let pairs: Vec<String> =
                meta.iter().map(|(key, value)| format!("{} = {}", quoted(key), quoted(value))).collect();
            options.push(format!(" cts_user_defined_meta = {{ {} }}", pairs.join(", ")));
        }
        match blocks.iter_mut().find(|(_, other)| *other == options) {
            Some((names, _)) => names.push(quoted(&query.name)),
            None => blocks.push((vec![quoted(&query.name)], options)),
        }
    }
    let blocks = blocks.iter().map(|(names, options)| {
        format!("condition \"services\" {{ names = [{}]{} }}", names.join(", "), options.concat())
    });
    blocks.collect::<Vec<_>>().join("\n")
}

/// Returns the service defined by the block with this ID, or else a service of this name without options.
fn resolve_service(id: &str, raw: &RawRoot) -> NamedService {
    let mut blocks = raw.service.iter().flat_map(|services| &services.value.0).map(|block: &Spanned<_>| &block.value);
    let own = |block: &&RawService| block.id.as_ref().or(block.name.as_ref()).is_some_and(|own| own.value == id);
    let Some(block) = blocks.find(own) else {
        return NamedService {
            query: ServiceQuery { name: id.to_owned(), ..ServiceQuery::default() },
            meta: std::collections::BTreeMap::new(),
        };
    };
    NamedService {
        query: ServiceQuery {
            name: text(block.name.as_ref()),
            datacenter: text(block.datacenter.as_ref()),
            namespace: text(block.namespace.as_ref()),
            filter: text(block.filter.as_ref()),
            ..ServiceQuery::default()
        },
        meta: map(block.cts_user_defined_meta.as_ref()),
    }
}
