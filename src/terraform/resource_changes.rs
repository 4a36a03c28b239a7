//! Collects the resources that the steps of one attempt change, plan to change, or find drifted.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_core::resource_changes::{Action, ResourceChange};
use serde::Deserialize;

/// Collects the changed resources from the steps of one attempt.
#[derive(Debug, Clone, Default)]
pub struct Collector {
    planned: BTreeSet<ResourceChange>,
    completed: BTreeSet<ResourceChange>,
    /// Whether `planned` holds a complete plan that was read as JSON.
    has_plan: bool,
    /// Whether an apply printed events, which Terraform before 1.0 does not.
    has_events: bool,
}

impl Collector {
    /// Processes a line of `apply -json` output.
    pub fn handle_event(&mut self, line: &[u8]) {
        let Ok(Event { kind, change, hook }) = serde_json::from_slice(line) else { return };
        self.has_events = true;
        match (kind.as_str(), change, hook) {
            ("planned_change", Some(ResourceAction { resource, previous_resource, action, importing }), _) => {
                let address = &resource.addr;
                self.planned.extend(previous_resource.map(|previous| ResourceChange::moved(&previous.addr, address)));
                if action == "import" || importing.is_some() {
                    self.planned.insert(ResourceChange::new(Action::Import, address));
                }
                if matches!(action.as_str(), "remove" | "forget") {
                    self.planned.insert(ResourceChange::new(Action::Forget, address));
                }
            }
            ("apply_complete", _, Some(ResourceAction { resource, action, .. })) => {
                let action = match action.as_str() {
                    "create" => Action::Create,
                    "update" => Action::Update,
                    "delete" => Action::Delete,
                    _ => return,
                };
                self.completed.insert(ResourceChange::new(action, &resource.addr));
            }
            _ => {}
        }
    }

    /// Records all changes in a plan, replacing those of any earlier plan.
    pub fn handle_plan(&mut self, changes: Vec<ResourceChange>) {
        (self.planned, self.has_plan) = (changes.into_iter().collect_set(), true);
    }

    /// Returns what the plan would change, or `None` if unknown.
    pub fn planned(self) -> Option<Vec<ResourceChange>> {
        self.has_plan.then(|| self.planned.into_iter().collect())
    }

    /// Returns what an apply changed, or `None` if unknown. Terraform emits no completion event for a move, so moves
    /// are included only if the apply succeeded.
    pub fn applied(self, has_succeeded: bool) -> Option<Vec<ResourceChange>> {
        if has_succeeded && self.has_plan {
            return self.planned();
        }
        let has_completed = |action, resource: &ResourceChange| {
            self.completed.contains(&ResourceChange::new(action, &resource.address))
        };
        let completed = self.completed.iter().filter_map(|change| match change.action {
            Action::Create if has_completed(Action::Delete, change) => None,
            Action::Delete if has_completed(Action::Create, change) => {
                Some(ResourceChange::new(Action::Replace, &change.address))
            }
            _ => Some(change.clone()),
        });
        let state_only_changes = self.planned.iter().filter(|change| has_succeeded && change.action.is_state_only());
        self.has_events.then(|| completed.chain(state_only_changes.cloned()).collect())
    }
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    change: Option<ResourceAction>,
    hook: Option<ResourceAction>,
}

#[derive(Deserialize)]
struct ResourceAction {
    resource: Resource,
    previous_resource: Option<Resource>,
    #[serde(default)]
    action: String,
    importing: Option<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
struct Resource {
    addr: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn words(changes: &[ResourceChange]) -> Vec<String> {
        changes.iter().map(|it| format!("{} {}", it.action.as_str(), it.address)).collect()
    }

    #[test]
    fn a_failed_apply_has_changed_only_what_was_completed() {
        let mut collector = Collector::default();
        assert_eq!(collector.clone().applied(true), None, "without events nothing is known");
        let moved = json!({"resource": {"addr": "a.new"}, "previous_resource": {"addr": "a.old"}, "action": "move"});
        collector.handle_event(json!({"type": "planned_change", "change": moved}).to_string().as_bytes());
        for (kind, address, action) in [
            ("apply_complete", "a.b", "delete"),
            ("apply_complete", "a.b", "create"),
            ("apply_complete", "data.a.c", "read"),
            ("apply_errored", "a.d", "create"),
        ] {
            let event = json!({"type": kind, "hook": {"resource": {"addr": address}, "action": action}});
            collector.handle_event(event.to_string().as_bytes());
        }
        assert_eq!(words(&collector.clone().applied(false).unwrap()), ["replace a.b"]);
        assert_eq!(words(&collector.applied(true).unwrap()), ["replace a.b", "move a.new"]);
    }
}
