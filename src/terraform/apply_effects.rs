//! Follows an apply's output to find what its state does not record: lost resources and incomplete actions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::plan::actions::Invocation;
use serde::Deserialize;

/// The errors after which Terraform has no object to save, although the provider may have created one.
const NO_RESULT_ERRORS: [&str; 5] = [
    "Plugin did not respond",
    "Plugin error",
    "Request cancelled",
    "Provider produced invalid object",
    "Provider produced null object",
];
/// The error for a result that contradicts the plan. Terraform saves that result, unless the whole object is absent.
const INCONSISTENT_RESULT: &str = "Provider produced inconsistent result after apply";
/// How Terraform before 0.15 reports a provider crash.
const CONNECTION_LOST: &str = "rpc error: code = Unavailable";

/// What one apply process has reported so far.
#[derive(Debug, Default)]
pub struct ApplyEffects {
    /// The resources that Terraform began to change.
    started: BTreeSet<String>,
    /// The resources whose creation started but did not complete.
    creating: BTreeSet<String>,
    /// The resources for which a provider returned no result. `None` is an error without a resource.
    without_result: BTreeSet<Option<String>>,
    /// How often each action completed, by its address and its triggering resource.
    completed_actions: BTreeMap<(String, Option<String>), usize>,
    /// Whether output is missing, so that any change may have started.
    has_gaps: bool,
}

/// The invocations that an apply had to make. An action with several triggers can be in both lists.
#[derive(Debug, Default, PartialEq)]
pub struct ActionResults<'a> {
    /// The actions that completed.
    pub completed: Vec<&'a Invocation>,
    /// The actions that did not complete although their resource may have changed.
    pub incomplete: Vec<&'a Invocation>,
}

impl ApplyEffects {
    /// Processes a line of `apply -json` output.
    pub fn handle_event(&mut self, line: &[u8]) {
        let Ok(event) = serde_json::from_slice(line) else { return };
        match event {
            Event::ApplyStart { hook } => {
                if hook.creates() {
                    self.creating.insert(hook.resource.addr.clone());
                }
                self.started.insert(hook.resource.addr);
            }
            Event::ApplyComplete { hook } if hook.creates() => {
                self.creating.remove(&hook.resource.addr);
            }
            Event::ActionComplete { hook } => {
                let resource = hook.lifecycle.map(|trigger| trigger.resource.addr);
                *self.completed_actions.entry((hook.action.addr, resource)).or_default() += 1;
            }
            Event::Diagnostic { diagnostic } if diagnostic.leaves_no_result() => {
                self.without_result.insert(diagnostic.address);
            }
            Event::ApplyComplete { .. } | Event::Diagnostic { .. } => {}
        }
    }

    /// Processes a line from Terraform before 1.0, which prints no events.
    pub fn handle_text(&mut self, line: &str) {
        if let Some(resource) = line.strip_suffix(": Creating...") {
            self.creating.insert(resource.to_owned());
        } else if let Some((resource, _)) = line.split_once(": Creation complete") {
            self.creating.remove(resource);
        } else if let Some(error) = line.strip_prefix("Error: ")
            && (NO_RESULT_ERRORS.contains(&error) || error == INCONSISTENT_RESULT || error.starts_with(CONNECTION_LOST))
        {
            self.without_result.insert(None);
        }
    }

    /// Records that part of the output is missing.
    pub fn handle_gap(&mut self) {
        self.has_gaps = true;
    }

    /// Returns the resources that may exist although Terraform did not save them.
    pub fn lost_resources(&self) -> Vec<&str> {
        let mut lost = BTreeSet::new();
        for resource in &self.without_result {
            match resource {
                Some(resource) if self.has_gaps => lost.extend([resource]),
                Some(resource) => lost.extend(self.creating.get(resource)),
                None => lost.extend(&self.creating),
            }
        }
        lost.into_iter().map(String::as_str).collect()
    }

    /// Returns what became of the planned actions. Omits those that the next plan contains if they are still needed.
    pub fn action_results<'a>(&self, planned: &'a [Invocation], has_succeeded: bool) -> ActionResults<'a> {
        let mut completions = self.completed_actions.clone();
        let mut results = ActionResults::default();
        // An interrupted Terraform starts a resource's next action without waiting for the previous one.
        let mut unfinished_resources = BTreeSet::new();
        for action in planned {
            let count = completions.entry((action.address.clone(), action.resource().map(str::to_owned))).or_default();
            // The event for an invoked action does not say which caller it was for.
            let is_reported = *count > 0 && action.caller().is_none();
            let has_completed = has_succeeded || is_reported && !unfinished_resources.contains(&action.resource());
            *count = count.saturating_sub(1);
            if action.precedes_change() {
                continue;
            }
            if has_completed {
                results.completed.push(action);
            } else if action.resource().is_some_and(|resource| self.has_gaps || self.started.contains(resource)) {
                results.incomplete.push(action);
                unfinished_resources.insert(action.resource());
            }
        }
        results
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Event {
    ApplyStart { hook: ResourceHook },
    ApplyComplete { hook: ResourceHook },
    ActionComplete { hook: ActionHook },
    Diagnostic { diagnostic: Diagnostic },
}

#[derive(Deserialize)]
struct ResourceHook {
    resource: Address,
    #[serde(default)]
    action: String,
}

impl ResourceHook {
    fn creates(&self) -> bool {
        matches!(self.action.as_str(), "create" | "replace")
    }
}

#[derive(Deserialize)]
struct ActionHook {
    action: Address,
    lifecycle: Option<ResourceHook>,
}

#[derive(Deserialize)]
struct Address {
    addr: String,
}

#[derive(Deserialize)]
struct Diagnostic {
    summary: String,
    #[serde(default)]
    detail: String,
    address: Option<String>,
}

impl Diagnostic {
    fn leaves_no_result(&self) -> bool {
        let detail = self.detail.to_lowercase();
        let is_absent = |noun| detail.contains(&format!("root {noun} was present, but now absent"));
        NO_RESULT_ERRORS.contains(&self.summary.as_str())
            || self.summary == INCONSISTENT_RESULT && ["object", "resource"].into_iter().any(is_absent)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn effects(events: &[Value]) -> ApplyEffects {
        let mut effects = ApplyEffects::default();
        for event in events {
            effects.handle_event(event.to_string().as_bytes());
        }
        effects
    }

    fn change(kind: &str, resource: &str, action: &str) -> Value {
        json!({"type": kind, "hook": {"resource": {"addr": resource}, "action": action}})
    }

    #[test]
    fn only_a_creation_without_a_result_is_lost() {
        for (action, summary, detail, is_lost) in [
            ("create", "Plugin did not respond", "", true),
            ("update", "Plugin did not respond", "", false),
            ("create", INCONSISTENT_RESULT, "new value: Root object was present, but now absent.", true),
            ("create", INCONSISTENT_RESULT, "new value: Root resource was present, but now absent.", true),
            ("create", INCONSISTENT_RESULT, "new value: .rule: was present, but now absent.", false),
            ("create", "the device responded: Plugin error", "", false),
        ] {
            for address in [Some("a.b"), None] {
                let diagnostic = json!({"summary": summary, "detail": detail, "address": address});
                let effects = effects(&[
                    change("apply_start", "a.saved", "create"),
                    change("apply_complete", "a.saved", "create"),
                    change("apply_start", "a.b", action),
                    json!({"type": "diagnostic", "diagnostic": diagnostic}),
                ]);
                assert_eq!(effects.lost_resources(), is_lost.then_some("a.b").as_slice(), "{action} {diagnostic}");
            }
        }
    }

    #[test]
    fn a_crash_is_recognized_without_events() {
        let mut effects = ApplyEffects::default();
        effects.handle_text("a.b: Creating...");
        effects.handle_text("Error: rpc error: code = Unavailable desc = transport is closing");
        assert_eq!(effects.lost_resources(), ["a.b"]);
    }

    #[test]
    fn an_action_is_incomplete_only_if_its_resource_may_have_changed() {
        let planned = [
            ("drain", "a.b", "BeforeUpdate"),
            ("stage", "a.b", "AfterUpdate"),
            ("commit", "a.b", "AfterUpdate"),
            ("announce", "a.untouched", "AfterCreate"),
        ]
        .map(|(address, resource, event)| {
            let trigger = json!({"triggering_resource_address": resource, "action_trigger_event": event});
            serde_json::from_value(json!({"address": address, "lifecycle_action_trigger": trigger})).unwrap()
        });
        let hook = json!({"action": {"addr": "stage"}, "lifecycle": {"resource": {"addr": "a.b"}}});
        let mut effects =
            effects(&[change("apply_start", "a.b", "update"), json!({"type": "action_complete", "hook": hook})]);
        let expected = ActionResults { completed: vec![&planned[1]], incomplete: vec![&planned[2]] };
        assert_eq!(effects.action_results(&planned, false), expected);
        effects.handle_gap();
        assert_eq!(effects.action_results(&planned, false).incomplete, [&planned[2], &planned[3]]);
    }
}
