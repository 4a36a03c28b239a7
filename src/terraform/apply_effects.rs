//! Follows an apply's output to find what its state may not record: its plan, lost resources and incomplete actions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::plan::actions::Invocation;
use quorate_core::resource_changes::{Action, ResourceChange};
use quorate_core::state::ResourceId;
use quorate_core::workspace::apply_reports::ApplyReports;
use serde::Deserialize;
use serde_json::Value;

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

/// How Go programs, and proxies in front of a device, report a request that got no response. In lowercase.
const NO_RESPONSE_ERRORS: [&str; 15] = [
    ": eof",
    "unexpected eof",
    "connection reset",
    "broken pipe",
    "i/o timeout",
    "timeout exceeded",
    "timeout awaiting",
    "timed out",
    "deadline exceeded",
    "context canceled",
    "connection lost",
    "goaway",
    "gateway timeout",
    "gateway time-out",
    "bad gateway",
];
/// The errors with which such a request fails before anything is sent.
const NOT_SENT_ERRORS: [&str; 3] = ["dial tcp", "dial udp", "dial unix"];

/// Terraform's error when it cannot save the state to the backend.
pub const PERSIST_ERROR: &str = "Failed to persist state to backend";
/// The error that precedes [`PERSIST_ERROR`], also if Terraform cannot write the state to a file either.
const SAVE_ERROR: &str = "Failed to save state";

/// How far an apply has come, according to its events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// No event has been printed.
    #[default]
    Unknown,
    Planning,
    Planned,
    Changing,
    /// The final summary has been printed, which follows the last write of the state.
    Saved,
}

/// How an apply process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyEnd {
    /// The process exited, with this code if known.
    Exited(Option<i32>),
    /// The process had no chance to clean up, or may still be running.
    Killed,
}

/// What one apply process has reported so far.
#[derive(Debug, Default)]
pub struct ApplyEffects {
    phase: Phase,
    planned: Vec<ResourceChange>,
    has_save_error: bool,
    /// The resources that Terraform began to change.
    started: BTreeSet<String>,
    /// The resources whose creation started but did not complete.
    creating: BTreeSet<String>,
    /// The resources for which a provider returned no result. `None` is an error without a resource.
    without_result: BTreeSet<Option<String>>,
    /// The resources whose creation or destruction completed.
    settled: BTreeSet<String>,
    /// The resources whose request to the device got no response.
    unanswered: BTreeSet<String>,
    /// How often each action completed, by its address and its triggering resource.
    completed_actions: BTreeMap<(String, Option<String>), usize>,
    reports: ApplyReports,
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
        self.phase = self.phase.max(match &event {
            Event::ApplyStart { hook } if hook.action != "read" => Phase::Changing,
            Event::ActionStart => Phase::Changing,
            Event::ChangeSummary { changes } if changes.operation == "plan" => Phase::Planned,
            Event::ChangeSummary { .. } => Phase::Saved,
            _ => Phase::Planning,
        });
        match event {
            Event::PlannedChange { change } => self.planned.extend(change.to_change()),
            Event::ApplyStart { hook } => {
                hook.report_to(&mut self.reports);
                if hook.creates() {
                    self.creating.insert(hook.resource.addr.clone());
                }
                self.started.insert(hook.resource.addr);
            }
            Event::ApplyComplete { hook } if hook.creates() => {
                self.creating.remove(&hook.resource.addr);
                self.settled.insert(hook.resource.addr);
            }
            Event::ApplyComplete { hook } if hook.action == "delete" => drop(self.settled.insert(hook.resource.addr)),
            Event::ActionComplete { hook } => {
                let resource = hook.lifecycle.map(|trigger| trigger.resource.addr);
                *self.completed_actions.entry((hook.action.addr, resource)).or_default() += 1;
            }
            Event::Diagnostic { diagnostic } if diagnostic.leaves_no_result() => {
                self.without_result.insert(diagnostic.address);
            }
            Event::Diagnostic { diagnostic } => {
                self.has_save_error |= is_save_error(&diagnostic.summary);
                if diagnostic.has_no_response() {
                    self.unanswered.extend(diagnostic.address);
                }
            }
            Event::ApplyComplete { .. } | Event::ChangeSummary { .. } | Event::ActionStart | Event::Other => {}
        }
    }

    /// Processes a line from Terraform before 1.0, which prints no events.
    pub fn handle_text(&mut self, line: &str) {
        self.has_save_error |= is_save_error(line);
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

    /// Returns the planned changes, once they are complete: at the plan's summary or the first change.
    pub fn plan(&self) -> Option<&[ResourceChange]> {
        (self.phase >= Phase::Planned).then_some(&self.planned)
    }

    /// Returns the addresses of the resources that the apply planned or began to change.
    pub fn addresses(&self) -> BTreeSet<String> {
        let mut addresses = self.started.clone();
        addresses.extend(self.planned.iter().map(|change| change.address.clone()));
        addresses
    }

    /// Returns the changes that the apply began. Missing output only leaves some out.
    pub fn reports(&self) -> &ApplyReports {
        &self.reports
    }

    /// Whether the output proves that no change began.
    pub fn has_changed_nothing(&self) -> bool {
        matches!(self.phase, Phase::Planning | Phase::Planned) && !self.has_gaps
    }

    /// Whether Terraform reported that the backend does not have its state.
    pub fn has_failed_to_save(&self) -> bool {
        self.has_save_error
    }

    /// Whether the apply may have made a change that the backend's state does not have.
    pub fn may_have_lost_changes(&self, end: ApplyEnd) -> bool {
        let is_unsaved = match end {
            _ if self.phase == Phase::Saved || self.has_changed_nothing() => false,
            ApplyEnd::Killed => true,
            // A Go program that cannot continue exits with 2, and a shell reports SIGINT as 130.
            ApplyEnd::Exited(Some(code @ 2..)) if code != 130 && self.phase == Phase::Changing => true,
            ApplyEnd::Exited(_) => self.has_save_error,
        };
        is_unsaved || !self.lost_resources().is_empty()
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

    /// Returns the resources that the apply created or destroyed.
    pub fn settled_resources(&self) -> impl Iterator<Item = &String> {
        self.settled.iter()
    }

    /// Returns the resources whose creation failed without a response, so that the device may have them.
    pub fn unanswered_creations(&self) -> impl Iterator<Item = &String> {
        self.unanswered.intersection(&self.creating)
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
    ApplyStart {
        hook: ResourceHook,
    },
    ApplyComplete {
        hook: ResourceHook,
    },
    ActionComplete {
        hook: ActionHook,
    },
    Diagnostic {
        diagnostic: Diagnostic,
    },
    PlannedChange {
        change: ResourceHook,
    },
    ChangeSummary {
        changes: Summary,
    },
    ActionStart,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Summary {
    operation: String,
}

fn is_save_error(text: &str) -> bool {
    text.contains(PERSIST_ERROR) || text.contains(SAVE_ERROR)
}

#[derive(Deserialize)]
struct ResourceHook {
    resource: Address,
    #[serde(default)]
    action: String,
    /// The `id` attribute of an existing object, unless it is sensitive or no string.
    id_value: Option<String>,
}

impl ResourceHook {
    fn report_to(&self, reports: &mut ApplyReports) {
        let Address { module, resource_type, resource_name, resource_key, .. } = &self.resource;
        let module = Some(module.as_str()).filter(|module| !module.is_empty());
        let address = ResourceId::new(module, resource_type, resource_name, resource_key.as_ref());
        match self.action.as_str() {
            "create" => reports.record_creation(address),
            "update" => reports.record_update(address),
            "delete" => reports.record_destruction(address, self.id_value.as_deref()),
            _ => {}
        }
    }

    fn to_change(&self) -> Option<ResourceChange> {
        let actions = [Action::Create, Action::Replace, Action::Update, Action::Delete];
        let action = actions.into_iter().find(|action| action.as_str() == self.action)?;
        Some(ResourceChange::new(action, &self.resource.addr))
    }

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
    #[serde(default)]
    module: String,
    #[serde(default)]
    resource_type: String,
    #[serde(default)]
    resource_name: String,
    resource_key: Option<Value>,
}

#[derive(Deserialize)]
struct Diagnostic {
    summary: String,
    #[serde(default)]
    detail: String,
    address: Option<String>,
}

impl Diagnostic {
    fn has_no_response(&self) -> bool {
        let text = format!(": {}: {}", self.summary, self.detail).to_lowercase();
        let has_any = |errors: &[&str]| errors.iter().any(|error| text.contains(error));
        has_any(&NO_RESPONSE_ERRORS) && !has_any(&NOT_SENT_ERRORS)
    }

    fn leaves_no_result(&self) -> bool {
        let detail = self.detail.to_lowercase();
        let is_absent = |noun| detail.contains(&format!("root {noun} was present, but now absent"));
        NO_RESULT_ERRORS.contains(&self.summary.as_str())
            || self.summary == INCONSISTENT_RESULT && ["object", "resource"].into_iter().any(is_absent)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
    fn only_an_apply_between_its_first_change_and_its_summary_loses_anything() {
        let summary = |operation| json!({"type": "change_summary", "changes": {"operation": operation}});
        let events = [
            json!({"type": "version"}),
            change("apply_start", "data.a.b", "read"),
            json!({"type": "planned_change", "change": {"resource": {"addr": "a.b"}, "action": "replace"}}),
            summary("plan"),
            change("apply_start", "a.b", "delete"),
            summary("apply"),
        ];
        let after = |count: usize| effects(&events[..count]);
        let losses = |end| [0, 1, 2, 3, 4, 5, 6].map(|count| u8::from(after(count).may_have_lost_changes(end)));
        assert_eq!(losses(ApplyEnd::Killed), [1, 0, 0, 0, 0, 1, 0]);
        assert_eq!(losses(ApplyEnd::Exited(Some(2))), [0, 0, 0, 0, 0, 1, 0]);
        assert_eq!(losses(ApplyEnd::Exited(Some(1))), [0; 7]);
        assert_eq!(
            (after(3).plan(), after(4).plan()),
            (None, Some(&[ResourceChange::new(Action::Replace, "a.b")][..]))
        );

        let (mut unsaved, mut incomplete) = (after(5), after(4));
        unsaved
            .handle_event(json!({"type": "diagnostic", "diagnostic": {"summary": SAVE_ERROR}}).to_string().as_bytes());
        incomplete.handle_gap();
        assert!(
            unsaved.may_have_lost_changes(ApplyEnd::Exited(Some(1)))
                && incomplete.may_have_lost_changes(ApplyEnd::Killed)
        );
    }

    #[test]
    fn the_reports_identify_a_resource_by_the_parts_of_its_address() {
        let start = |action: &str, key: Value, id: Value| {
            let resource = json!({
                "addr": "escaped", "module": "module.fw", "resource_type": "t", "resource_name": "n", "resource_key": key,
            });
            json!({"type": "apply_start", "hook": {"resource": resource, "action": action, "id_value": id}})
        };
        let effects = effects(&[
            start("create", "${a}".into(), Value::Null),
            start("update", 1.into(), "u".into()),
            start("delete", Value::Null, "d".into()),
            start("read", "data".into(), Value::Null),
        ]);
        let address = |key: Option<Value>| ResourceId::new(Some("module.fw"), "t", "n", key.as_ref());
        let mut expected = ApplyReports::default();
        expected.record_creation(address(Some("${a}".into())));
        expected.record_update(address(Some(1.into())));
        expected.record_destruction(address(None), Some("d"));
        assert_eq!(effects.reports(), &expected);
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

    #[test]
    fn a_creation_is_unanswered_only_if_its_request_may_have_arrived() {
        for (action, error, is_unanswered) in [
            ("create", r#"Put "http://lb/pool": EOF"#, true),
            ("create", "read tcp 10.0.0.2:4000->10.0.0.1:443: read: connection reset by peer", true),
            ("create", "context deadline exceeded (Client.Timeout exceeded while awaiting headers)", true),
            ("create", "504 Gateway Time-out", true),
            ("create", "dial tcp 10.0.0.1:443: i/o timeout", false),
            ("create", "400: invalid value for idle_timeout", false),
            ("update", r#"Put "http://lb/pool": EOF"#, false),
        ] {
            let mut effects = ApplyEffects::default();
            for event in [
                serde_json::json!({"type": "apply_start", "hook": {"action": action, "resource": {"addr": "a.b"}}}),
                serde_json::json!({"type": "diagnostic", "diagnostic": {"summary": error, "address": "a.b"}}),
            ] {
                effects.handle_event(event.to_string().as_bytes());
            }
            assert_eq!(effects.unanswered_creations().count(), usize::from(is_unanswered), "{action}: {error}");
            assert!(!effects.may_have_lost_changes(ApplyEnd::Exited(Some(1))), "{error}");
        }
    }
}
