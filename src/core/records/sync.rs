//! The register `sync/<task>`: the desired state of a task's last successful run, and when the task went out of sync.
//!
//! Release 0.3 compared only the condition's data, and set `needs_run` for any other change. It preserved the
//! `success` field without updating it, so that field is valid only while it refers to the last successful run.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::definition::UnreadyInstances;
use crate::extensible::{UnknownFields, is_default};
use crate::task::default_guard::ByKind;
use crate::task::report::RunResult;
use crate::task::stale_runs::StaleRuns;
use crate::task::sync::{StoredTime, SyncState, Warning};
use crate::task::{DesiredState, RevisionKey, RunId, SavedHistory, SyncDifference};

/// A task's stored sync status. Undocumented fields mirror [`SyncState`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRecord {
    /// A hash of the condition's data at the last successful run, or 0 if the task watches nothing.
    #[serde(rename = "watched")]
    watched_data_hash: u64,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "since")]
    differs_since: Option<StoredTime>,
    /// Whether something other than `watched_data_hash` differs.
    #[serde(skip_serializing_if = "is_default")]
    needs_run: bool,
    /// The rest of the last successful run's desired state, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    success: Option<SuccessRecord>,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "obstructed")]
    blocked_since: Option<StoredTime>,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "counts_from")]
    warn_timer_start: Option<StoredTime>,
    /// Whether an operator may have edited the Terraform state since the last successful run.
    #[serde(skip_serializing_if = "is_default")]
    is_state_edited: bool,
    /// Earlier runs that may have outlived the last success.
    #[serde(skip_serializing_if = "is_default")]
    stale: StaleRuns,
    #[serde(skip_serializing_if = "is_default")]
    warning: Option<Warning>,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(rename = "forced")]
    forced_request: Option<(u64, BTreeSet<String>)>,
    #[serde(skip_serializing_if = "is_default")]
    is_empty_on_purpose: bool,
    #[serde(skip_serializing_if = "is_default")]
    has_no_keys_on_purpose: bool,
    #[serde(skip_serializing_if = "is_default")]
    has_no_services_on_purpose: bool,
    #[serde(skip_serializing_if = "is_default")]
    needs_address_check: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    unready: Option<Arc<UnreadyInstances>>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SuccessRecord {
    run: Option<RunId>,
    revision: Option<RevisionKey>,
    #[serde(skip_serializing_if = "is_default")]
    chain_instances: Option<u64>,
    /// A scheduled time that passed after the successful run.
    #[serde(skip_serializing_if = "is_default")]
    later_tick: Option<StoredTime>,
}

impl SyncRecord {
    /// Builds the record of a task with this history.
    pub fn from_history(history: &SavedHistory) -> Self {
        let sync = history.sync.clone();
        let desired = history.last_success.desired;
        let ByKind([is_empty_on_purpose, has_no_keys_on_purpose, has_no_services_on_purpose]) =
            sync.is_empty_on_purpose;
        Self {
            watched_data_hash: desired.and_then(|desired| desired.watched_data_hash).unwrap_or_default(),
            differs_since: sync.differs_since,
            needs_run: sync.needs_run(),
            success: desired.map(|desired| SuccessRecord {
                run: history.last_success.run,
                revision: desired.revision,
                chain_instances: desired.chain_instances,
                later_tick: sync.tick.filter(|tick| Some(*tick) != desired.tick),
            }),
            blocked_since: sync.blocked_since,
            warn_timer_start: sync.warn_timer_start,
            is_state_edited: history.attempts.includes_manual_edit,
            stale: history.attempts.stale_runs.clone(),
            warning: sync.warning,
            forced_request: sync.forced_request,
            is_empty_on_purpose,
            has_no_keys_on_purpose,
            has_no_services_on_purpose,
            needs_address_check: sync.needs_address_check,
            unready: sync.unready,
            unknown: sync.unknown,
        }
    }

    /// Returns the ID of the last successful run, if it is known.
    pub(super) fn successful_run(&self) -> Option<RunId> {
        self.success.as_ref()?.run
    }

    /// Merges the record into a history whose events are already loaded.
    pub fn add_to(self, history: &mut SavedHistory) {
        let last_apply = history.events.iter().find(|event| event.result == RunResult::Success && !event.is_skipped);
        let run = last_apply.map(|event| event.id);
        let success = self.success.filter(|success| run.is_none() || success.run == run);
        let is_known = success.is_some() || !self.needs_run && !history.events.is_empty();
        let success = success.unwrap_or_default();
        history.last_success.run = run.or(success.run);
        history.last_success.desired = is_known.then_some(DesiredState {
            revision: success.revision,
            watched_data_hash: Some(self.watched_data_hash),
            chain_instances: success.chain_instances,
            tick: None,
        });
        let difference = if self.needs_run { SyncDifference::Unknown } else { SyncDifference::Inputs };
        history.attempts.includes_manual_edit = self.is_state_edited;
        history.attempts.stale_runs = self.stale;
        history.sync = SyncState {
            difference: self.differs_since.and(Some(difference)),
            differs_since: self.differs_since,
            tick: self.differs_since.and(success.later_tick),
            blocked_since: self.blocked_since,
            warn_timer_start: self.warn_timer_start,
            warning: self.warning,
            forced_request: self.forced_request,
            is_empty_on_purpose: ByKind([
                self.is_empty_on_purpose,
                self.has_no_keys_on_purpose,
                self.has_no_services_on_purpose,
            ]),
            needs_address_check: self.needs_address_check,
            unready: self.unready,
            unknown: self.unknown,
        };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::records::history::tests::event;

    fn read(record: Value) -> Option<DesiredState> {
        let mut history = SavedHistory { events: [event(2), event(1)].into(), ..SavedHistory::default() };
        serde_json::from_value::<SyncRecord>(record).unwrap().add_to(&mut history);
        history.last_success.desired
    }

    #[test]
    fn a_task_stored_by_the_previous_release_keeps_its_sync_status() {
        assert_eq!(
            read(json!({"watched": 7})),
            Some(DesiredState { watched_data_hash: Some(7), ..DesiredState::default() })
        );
        assert_eq!(read(json!({"watched": 7, "since": 1, "needs_run": true})), None);
    }

    #[test]
    fn a_success_under_the_previous_release_invalidates_the_stored_revision() {
        let key = RevisionKey { number: 3, ..RevisionKey::default() };
        let revision = |n| read(json!({"success": {"run": event(n).id, "revision": key}})).unwrap().revision;
        assert_eq!((revision(2), revision(1)), (Some(key), None));
    }
}
