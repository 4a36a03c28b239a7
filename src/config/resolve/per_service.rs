//! `per_service`, which makes a task's sources return failing instances too.

use quorate_core::definition::spec::{Condition, ModuleInput, Services};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::task::RawTask;

/// Changes the instance queries of a task with `per_service = true`, and rejects the key if it cannot work.
pub(super) fn apply(task: &RawTask, condition: &mut Condition, inputs: &mut [ModuleInput], problems: &mut Diagnostics) {
    let Some(raw) = task.per_service.as_ref().filter(|raw| raw.value) else { return };
    if condition.services().next().is_none() {
        let diagnostic = Diagnostic::error("`per_service` needs a `condition \"services\"`");
        let help = "add condition \"services\" { regexp = \".*\" }, or remove `per_service`";
        return problems.add(diagnostic.at(&raw.key, "no instances trigger this task").help(help));
    }
    let blocks = match condition {
        Condition::Multiple(blocks) => blocks.as_mut_slice(),
        single => std::slice::from_mut(single),
    };
    let mut tests_status = false;
    for block in blocks {
        if let Condition::Services { services, .. } = block {
            tests_status |= include_failing(services);
        }
    }
    for input in inputs {
        if let ModuleInput::Services(services) = input {
            tests_status |= include_failing(services);
        }
    }
    if tests_status {
        let diagnostic = Diagnostic::error("`per_service` cannot be used with a `filter` on `Checks.Status`");
        let help = "remove `Checks.Status` from the filter: the task gets the passing instances, and keeps failing ones \
                    while fewer than half pass";
        problems.add(diagnostic.at(&raw.key, "this key selects instances by their health").help(help));
    }
}

/// Makes the queries of a block include failing instances. Returns whether their filter tests health itself.
fn include_failing(services: &mut Services) -> bool {
    let queries = match services {
        Services::Names(names) => {
            names.iter_mut().map(|name| (&mut name.query.includes_failing, &name.query.filter)).collect()
        }
        Services::Regexp { query, .. } => vec![(&mut query.includes_failing, &query.filter)],
        Services::Inventory { query, .. } => vec![(&mut query.includes_failing, &query.filter)],
    };
    let mut tests_status = false;
    for (includes_failing, filter) in queries {
        *includes_failing = true;
        tests_status |= filter.contains("Checks.Status");
    }
    tests_status
}
