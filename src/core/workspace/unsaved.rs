//! Decides what to do with a state that an apply could not save to a Terraform backend (docs/internals/protocol.md,
//! W9).
//!
//! `terraform state push` compares only serials, and each failed write has raised the file's. It would therefore
//! overwrite a newer state. A file is pushed only onto the version that its apply started from, or onto a later one that
//! differs from the file only by what the apply reported: Terraform saves the state every 20 s during an apply.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Workspace;
use super::apply_reports::ApplyReports;
use crate::ids::{RunId, TaskName};
use crate::resource_changes::ResourcesToCheck;
use crate::state::{Orphans, StateFile, StateVersion, with_version};

/// The apply that an unsaved state comes from. Its agent writes this down before the apply starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedOrigin {
    /// The task. Several can share a directory.
    pub task: TaskName,
    /// The run of the apply.
    pub run: RunId,
    /// The recorded version that the unsaved state replaces, or `None` for a first state.
    pub base: Option<StateVersion>,
    /// What the apply reported, added when it has ended. `None` if its agent did not see that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reports: Option<ApplyReports>,
}

/// What became of an unsaved state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushResult {
    /// The backend has the file's content.
    Saved,
    /// A later apply has stored its own state, which is missing these resources.
    Superseded(ResourcesToCheck),
    /// Something else has changed the backend's state, so an operator decides.
    Conflict,
    /// The run's agent does not have the file, or the task has another backend.
    Unavailable,
    /// The push failed on a state lock.
    Locked(super::usage::LockAdvice),
}

/// The next step for an unsaved state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushDecision {
    /// Push this content. Its serial is the backend's next, so Terraform refuses it after any other write.
    Push(Vec<u8>),
    /// There is nothing to push.
    Finish(PushResult),
}

/// Compares an unsaved state with the one that the backend has now. `stored` is empty if it has none.
pub fn decide(record: &Workspace, origin: &UnsavedOrigin, unsaved: &[u8], stored: &[u8]) -> PushDecision {
    let (file, backend) = (StateFile::read(unsaved), StateFile::read(stored));
    if file.has_same_content(&backend) {
        return PushDecision::Finish(PushResult::Saved);
    }
    let (version, recorded) = (backend.version(), record.version());
    let is_blank = stored.trim_ascii().is_empty() || backend.is_blank();
    let is_unchanged = match &origin.base {
        Some(base) => version.as_ref() == Some(base) && recorded == Some(base),
        // Creating a workspace writes a blank state. One that an operator emptied has a higher serial.
        None => {
            is_blank
                && version.as_ref().is_none_or(|it| it.serial <= 1)
                && (recorded.is_none() || recorded == version.as_ref())
        }
    };
    let is_open_apply = record.usage.open_apply.as_ref().is_some_and(|apply| apply.run != origin.run);
    let has_later_run = is_open_apply || recorded != origin.base.as_ref();
    if (is_unchanged && (is_blank || have_same_lineage(&file, &backend))
        || !has_later_run && is_intermediate(origin, &file, &backend))
        && let Some(content) = with_version(unsaved, version.as_ref())
    {
        return PushDecision::Push(content);
    }
    let is_recorded_apply = recorded == version.as_ref() && record.details().is_some_and(|it| !it.is_by_operator);
    PushDecision::Finish(if version.is_some() && version != origin.base && (is_recorded_apply || is_open_apply) {
        PushResult::Superseded(Orphans::find(unsaved, stored).as_ref().map_or_default(Orphans::to_check))
    } else {
        PushResult::Conflict
    })
}

/// Whether the backend's state lies between the one that an apply started from and the `file` that it could not save.
fn is_intermediate(origin: &UnsavedOrigin, file: &StateFile<'_>, backend: &StateFile<'_>) -> bool {
    let (Some(stored), Some(unsaved)) = (backend.version(), file.version()) else { return false };
    let precedes = |a: &StateVersion, b: &StateVersion| a.lineage == b.lineage && a.serial < b.serial;
    origin.base.as_ref().is_none_or(|base| precedes(base, &stored))
        && precedes(&stored, &unsaved)
        && origin.reports.as_ref().is_some_and(|reports| reports.explain(backend, file))
}

/// Whether the backend's state can be one that an apply read or wrote before it failed to save `unsaved`: they differ only
/// in the `addresses` that it was changing. Only the apply's own run may ask, since a later edit could look the same.
pub fn is_from_same_apply(unsaved: &[u8], stored: &[u8], addresses: &BTreeSet<String>) -> bool {
    let (file, backend) = (StateFile::read(unsaved), StateFile::read(stored));
    let instances = file.managed_instances().zip(backend.managed_instances());
    have_same_lineage(&file, &backend)
        && instances.is_some_and(|(a, b)| a.symmetric_difference(&b).all(|(address, _)| addresses.contains(address)))
}

fn have_same_lineage(a: &StateFile<'_>, b: &StateFile<'_>) -> bool {
    a.version().zip(b.version()).is_some_and(|(a, b)| a.lineage == b.lineage)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ids::ResourceId;
    use crate::workspace::BackendAccess;
    use crate::workspace::usage::OpenApply;

    fn state(serial: u64, names: &[&str]) -> Vec<u8> {
        let resource =
            |name| json!({"mode": "managed", "type": "t", "name": name, "instances": [{"attributes": {"id": 1}}]});
        let resources: Vec<_> = names.iter().map(resource).collect();
        let state =
            json!({"terraform_version": "1", "lineage": "l", "serial": serial, "resources": resources, "outputs": {}});
        state.to_string().into_bytes()
    }

    fn recorded(content: &[u8], is_by_operator: bool) -> Workspace {
        let mut record = Workspace::default();
        record.record_contents(&BackendAccess::CLUSTER, &StateFile::read(content), is_by_operator);
        record
    }

    /// Decides for an apply that started from `base` and created `t.b`, and whose failed writes raised its serial.
    fn decision(record: &Workspace, base: &[u8], stored: &[u8]) -> String {
        let base = StateFile::read(base).version();
        let origin = UnsavedOrigin { task: "fw".into(), run: RunId::from_u128(1), base, reports: None };
        match decide(record, &origin, &state(9, &["a", "b"]), stored) {
            PushDecision::Push(content) => format!("push {}", StateFile::read(&content).version().unwrap().serial),
            PushDecision::Finish(PushResult::Superseded(list)) => format!("orphan {}", list.changes[0].address),
            PushDecision::Finish(result) => format!("{result:?}"),
        }
    }

    #[test]
    fn a_file_is_pushed_only_onto_the_version_that_its_apply_started_from() {
        let base = state(3, &["a"]);
        for (stored, expected) in [
            (base.clone(), "push 4"),
            (state(5, &["a", "b"]), "Saved"),
            (state(4, &["a", "c"]), "Conflict"),
            (state(4, &[]), "Conflict"),
            (Vec::new(), "Conflict"),
            (b"an error page".to_vec(), "Conflict"),
        ] {
            assert_eq!(decision(&recorded(&base, false), &base, &stored), expected);
        }
        assert_eq!(
            decision(&recorded(&state(4, &["c"]), false), &base, &base),
            "Conflict",
            "the backend was rolled back"
        );
    }

    #[test]
    fn a_first_state_is_pushed_onto_a_new_workspace_but_not_onto_an_emptied_one() {
        for (stored, expected) in [(Vec::new(), "push 1"), (state(1, &[]), "push 2"), (state(3, &[]), "Conflict")] {
            assert_eq!(decision(&Workspace::default(), b"", &stored), expected);
        }
    }

    #[test]
    fn only_a_later_apply_supersedes_a_file() {
        let (base, later) = (state(3, &["a"]), state(4, &["a", "c"]));
        assert_eq!(decision(&recorded(&later, false), &base, &later), "orphan t.b");
        assert_eq!(decision(&recorded(&later, true), &base, &later), "Conflict");
        assert_eq!(decision(&recorded(&later, false), &base, &state(5, &["c"])), "Conflict");
        for (run, expected) in [(1, "Conflict"), (2, "orphan t.b")] {
            let (mut record, run) = (recorded(&base, false), RunId::from_u128(run));
            record.usage.record_plan(OpenApply { run, agent: "a1".to_owned(), resources: ResourcesToCheck::default() });
            assert_eq!(decision(&record, &base, &later), expected);
        }
    }

    /// A state whose resources are written as `NAME:ID:VALUE`.
    fn state_with_ids(serial: u64, resources: &str) -> Vec<u8> {
        let resource = |text: &str| {
            let [name, id, value] = text.split(':').collect::<Vec<_>>()[..] else { panic!("{text}") };
            let id = Some(id).filter(|id| !id.is_empty());
            let instance = json!({"index_key": name, "attributes": {"id": id, "value": value}});
            json!({"module": "module.fw", "mode": "managed", "type": "t", "name": "rule", "instances": [instance]})
        };
        let resources: Vec<_> = resources.split_whitespace().map(resource).collect();
        json!({"lineage": "l", "serial": serial, "resources": resources, "outputs": {}}).to_string().into_bytes()
    }

    const BEFORE: &str = "same:1:x updated:2:x removed:3:x replaced:4:x";
    const AFTER: &str = "same:1:x updated:2:y replaced:5:x new:6:x";

    /// The apply that leads from [`BEFORE`], with serial 3, to [`AFTER`].
    fn long_apply() -> UnsavedOrigin {
        let address = |key: &str| ResourceId::new(Some("module.fw"), "t", "rule", Some(&key.into()));
        let mut reports = ApplyReports::default();
        reports.record_update(address("updated"));
        reports.record_destruction(address("removed"), Some("3"));
        reports.record_destruction(address("replaced"), Some("4"));
        reports.record_creation(address("replaced"));
        reports.record_creation(address("new"));
        let base = Some(StateVersion { lineage: "l".to_owned(), serial: 3 });
        UnsavedOrigin { task: "fw".into(), run: RunId::from_u128(1), base, reports: Some(reports) }
    }

    fn is_pushed(record: &Workspace, origin: &UnsavedOrigin, stored: &[u8]) -> bool {
        matches!(decide(record, origin, &state_with_ids(6, AFTER), stored), PushDecision::Push(_))
    }

    #[test]
    fn a_file_is_pushed_over_a_later_version_only_if_its_apply_reported_each_difference() {
        let record = recorded(&state_with_ids(3, BEFORE), false);
        for (stored, is_expected, story) in [
            (BEFORE, true, "only a refresh was saved"),
            ("same:1:x updated:2:y replaced:4:x", true, "half of the apply"),
            ("same:1:x updated:2:x removed:3:x new:6:x", true, "in the middle of the replacement"),
            ("same:1:x updated:2:y replaced:5:x replaced:4:x new:6:x", true, "with a deposed object"),
            ("updated:2:y replaced:4:x", false, "state rm"),
            ("same:1:x replaced:4:x", false, "state rm of an updated resource"),
            ("same:1:x updated:2:y replaced:4:x other:7:x", false, "an import"),
            ("same:1:x updated:2:y replaced:4:x new:7:x", false, "a manual apply created it too"),
            ("same:1:x updated:2:y replaced:4:x removed:7:x", false, "a manual apply created it again"),
            ("same:1:z updated:2:y replaced:4:x", false, "a manual apply updated another resource"),
            ("moved:1:x updated:2:y replaced:4:x", false, "state mv"),
        ] {
            assert_eq!(is_pushed(&record, &long_apply(), &state_with_ids(4, stored)), is_expected, "{story}");
        }
    }

    #[test]
    fn an_object_without_an_id_may_differ_only_if_the_apply_did_not_create_it() {
        let (record, file) =
            (recorded(&state_with_ids(3, "updated::x"), false), state_with_ids(6, "updated::y new::x"));
        for (stored, is_expected) in [("updated::x", true), ("updated::x new::x", true), ("updated::y new::z", false)] {
            let decision = decide(&record, &long_apply(), &file, &state_with_ids(4, stored));
            assert_eq!(matches!(decision, PushDecision::Push(_)), is_expected, "{stored}");
        }
    }

    #[test]
    fn a_later_version_is_left_alone_on_any_doubt() {
        let (record, stored) = (recorded(&state_with_ids(3, BEFORE), false), state_with_ids(5, BEFORE));
        assert!(is_pushed(&record, &long_apply(), &stored));
        assert!(is_pushed(&Workspace::default(), &UnsavedOrigin { base: None, ..long_apply() }, &stored));
        assert!(!is_pushed(&record, &UnsavedOrigin { reports: None, ..long_apply() }, &stored));
        for serial in [2, 6, 7] {
            assert!(!is_pushed(&record, &long_apply(), &state_with_ids(serial, BEFORE)), "serial {serial}");
        }
        let other_lineage = String::from_utf8(stored.clone()).unwrap().replace(r#""l""#, r#""m""#);
        assert!(!is_pushed(&record, &long_apply(), other_lineage.as_bytes()));
        assert!(!is_pushed(&record, &long_apply(), br#"{"lineage": "l", "serial": 5, "encrypted_data": "x"}"#));
        for is_by_operator in [false, true] {
            assert!(!is_pushed(&recorded(&stored, is_by_operator), &long_apply(), &stored));
        }
        let (mut later, run) = (record, RunId::from_u128(2));
        later.usage.record_plan(OpenApply { run, agent: "a1".to_owned(), resources: ResourcesToCheck::default() });
        assert!(!is_pushed(&later, &long_apply(), &stored));
    }

    #[test]
    fn an_apply_recognizes_its_own_write_but_not_the_removal_of_another_resource() {
        let addresses = ["t.b".to_owned(), "t.c".to_owned()].into();
        let is_own = |stored: &[&str]| is_from_same_apply(&state(9, &["a", "b", "c"]), &state(4, stored), &addresses);
        assert_eq!([is_own(&["a", "b"]), is_own(&["b"]), is_own(&["a", "d"])], [true, false, false]);
    }
}
