//! Holds: persisted reasons that block a task's applies until an operator intervenes.
//!
//! A hold describes what happened and gives the command that releases it. A *warning* is the same record, but does not
//! block the task. Both are stored in the register `hold/<task>`, so they survive leader changes.
//!
//! `state` and the coordinator detect the causes, and `task` prevents a held task from starting.

mod push;
mod stored_text;

use std::collections::BTreeSet;

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::push::PushStatus;
use crate::extensible::{Unencoded, is_default};
use crate::ids::RunId;
use crate::resource_changes::{Action, ResourcesToCheck};

/// Maximum number of holds and warnings per task.
const MAX_HOLDS: usize = 10;
/// How many lost applies may have created one resource before the task is held.
const LOST_CREATIONS_MAX: usize = 3;
/// What to do with a resource that the state is missing.
const ORPHAN_ADVICE: &str = "import or delete them, unless another address manages the same object";

/// Why a task has a hold or warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// An apply could not store its state.
    UnsavedState,
    /// An apply produced a state that exceeds the size limit.
    StateTooLarge,
    /// A plan is too large to be stored for approval.
    PlanTooLarge,
    /// An apply was killed, or its machine or provider failed, so the resources it created are unknown.
    LostApply,
    /// The state is close to the size limit.
    StateNearLimit,
    /// The task appears to have been renamed, and would create its resources again.
    Renamed,
    /// The leader's configuration files may be older than the stored revision, for example after a restore.
    OutdatedFiles,
    /// The task's state is missing from an agent's backend, and the agent cannot migrate it there.
    StateNotFound,
    /// An incomplete Terraform action cannot be repeated for only the resources that triggered it.
    UnrepeatableAction,
}

impl Reason {
    /// Returns the name used in the API and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnsavedState => "unsaved-state",
            Self::StateTooLarge => "state-too-large",
            Self::PlanTooLarge => "plan-too-large",
            Self::LostApply => "lost-apply",
            Self::StateNearLimit => "state-near-limit",
            Self::Renamed => "renamed",
            Self::OutdatedFiles => "outdated-files",
            Self::StateNotFound => "state-not-found",
            Self::UnrepeatableAction => "unrepeatable-action",
        }
    }

    /// Whether the stored state may be out of date. This still applies after the task is deleted, because the state is
    /// retained.
    pub fn implies_stale_state(self) -> bool {
        matches!(self, Self::UnsavedState | Self::StateTooLarge | Self::LostApply | Self::StateNotFound)
    }
}

/// A hold or warning on a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[serde(remote = "Self")]
pub struct Hold {
    /// Why the hold was placed.
    pub reason: Reason,
    /// Whether the hold blocks applies. If `false`, the hold is only a warning.
    pub blocks: bool,
    /// A human-readable description of what happened and what to check.
    pub text: String,
    /// The command that releases the hold.
    pub command: String,
    /// When the hold was placed, in Unix milliseconds. Set by the leader.
    pub since_ms: i64,
    /// The run that caused the hold.
    #[serde(default, with = "run_as_numbers")]
    pub run: Option<RunId>,
    /// The agent that executed the run.
    pub agent: Option<String>,
    /// The resources that the run may have changed. Not in `text`, because addresses require the operate role.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resources: Unencoded<ResourcesToCheck>,
    /// What the leader does about the state, if an apply could not save it to a backend.
    #[serde(default, skip_serializing_if = "is_default")]
    pub push: Unencoded<Option<PushStatus>>,
}

impl Serialize for Hold {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Hold {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer).map(Self::with_push_status_from_text)
    }
}

/// Serializes the run ID as bytes rather than as a string, as hold records require.
mod run_as_numbers {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::ids::RunId;

    #[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
    pub(super) fn serialize<S: Serializer>(run: &Option<RunId>, serializer: S) -> Result<S::Ok, S::Error> {
        run.map(RunId::into_bytes).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<RunId>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(RunId::from_bytes))
    }
}

impl Hold {
    /// Creates a hold that `quorate state dismiss` releases.
    pub fn new(task: &str, reason: Reason, text: String) -> Self {
        Self {
            reason,
            blocks: true,
            text,
            command: dismiss_command(task),
            since_ms: 0,
            run: None,
            agent: None,
            resources: Unencoded::default(),
            push: Unencoded::default(),
        }
    }

    /// Sets the run and agent that caused the hold.
    #[must_use]
    pub fn with_run(self, run: RunId, agent: &impl ToString) -> Self {
        Self { run: Some(run), agent: Some(agent.to_string()), ..self }
    }

    /// Creates the warning for an apply that was terminated before it stored its state.
    pub fn lost_apply(task: &str, run: RunId, agent: &impl std::fmt::Display) -> Self {
        let text = format!(
            "the apply of run {run} on {agent} was killed or its machine failed, so the state may be missing \
             resources that it created. `quorate task show {task}` lists its plan, if that was recorded. Look for such \
             resources, and {ORPHAN_ADVICE}"
        );
        Self { blocks: false, ..Self::new(task, Reason::LostApply, text).with_run(run, &agent) }
    }

    /// Creates the warning for an apply whose provider did not report a resource that it was creating.
    pub fn lost_resource(task: &str, run: RunId, agent: &impl std::fmt::Display) -> Self {
        let text = format!(
            "a provider crashed or lost track of a new resource in run {run} on {agent}, so the state may be missing \
             resources, and the next apply may create duplicates. Look for the resources that the run was creating, \
             and {ORPHAN_ADVICE}"
        );
        Self { text, ..Self::lost_apply(task, run, agent) }
    }

    /// Creates the warning for resources whose creation got no response, and that no later apply created or destroyed. It
    /// belongs to no run, so it never becomes a hold.
    pub fn unanswered_creations(task: &str, resources: ResourcesToCheck) -> Self {
        let text = format!(
            "the device did not respond while an apply was creating resources that the task no longer needs, so it may \
             have them although the state does not. `quorate task show {task}` lists them. Look for them on the \
             device, and delete them, unless another address manages the same object"
        );
        Self { blocks: false, resources: Unencoded(resources), ..Self::new(task, Reason::LostApply, text) }
    }

    /// Creates the warning for an apply that could write its state neither to the backend nor to a file.
    pub fn lost_state_file(task: &str, run: RunId, agent: &impl std::fmt::Display) -> Self {
        let text = format!(
            "the apply of run {run} on {agent} could not save its state, not even to a file, so the state may be \
             missing resources that it created. Look for such resources, and {ORPHAN_ADVICE}"
        );
        Self { text, ..Self::lost_apply(task, run, agent) }
    }

    /// Returns the warning that replaces this unsaved-state hold, because the file arrived too late for the next apply.
    pub fn superseded(&self, task: &str) -> Option<Self> {
        let (run, agent) = (self.run?, self.agent.as_ref()?);
        let text = format!(
            "the apply of run {run} on {agent} could not save its state, and a later apply ran without it. Resources \
             that it created may be orphaned: {ORPHAN_ADVICE}. Its state is in errored*.tfstate in the task directory on \
             {agent}. Do not push that file"
        );
        Some(Self { text, resources: self.resources.clone(), ..Self::lost_apply(task, run, agent) })
    }

    /// Turns a lost-apply warning into a hold if it is the third that lists the creation of one resource, because every
    /// retry may leave another duplicate. `holds` are those that the task has.
    pub(crate) fn hold_if_repeated(&mut self, holds: &[Self]) {
        let (same, earlier): (Vec<&Self>, Vec<&Self>) = holds
            .iter()
            .filter(|hold| hold.reason == Reason::LostApply && hold.run.is_some())
            .partition(|hold| hold.has_same_cause(self));
        let earlier: Vec<BTreeSet<&str>> = earlier.iter().map(|hold| hold.creations().collect()).collect();
        let is_repeated =
            |address| earlier.iter().filter(|created| created.contains(address)).count() + 1 >= LOST_CREATIONS_MAX;
        if !self.blocks && same.into_iter().chain([&*self]).flat_map(Self::creations).any(is_repeated) {
            self.blocks = true;
            self.text = format!(
                "{LOST_CREATIONS_MAX} applies were lost while they created the same resource, and each may have left a \
                 duplicate. Fix the cause, such as a memory limit. Most recently, {}",
                self.text
            );
        }
    }

    fn creations(&self) -> impl Iterator<Item = &str> {
        let changes = self.resources.0.changes.iter();
        changes
            .filter(|change| matches!(change.action, Action::Create | Action::Replace))
            .map(|change| &*change.address)
    }

    /// Whether this run caused the hold on this agent.
    pub fn is_from(&self, run: RunId, agent: &str) -> bool {
        self.run == Some(run) && self.agent.as_deref() == Some(agent)
    }

    fn has_same_cause(&self, other: &Self) -> bool {
        (self.reason, self.run, &self.agent) == (other.reason, other.run, &other.agent)
    }

    /// Returns the command, unless it would give up a state file. An operator must then first choose from [`Self::describe`].
    pub fn advised_command(&self) -> Option<&str> {
        let has_file = matches!(self.reason, Reason::UnsavedState | Reason::StateTooLarge);
        if has_file && self.command.starts_with(&dismiss_command("")) { None } else { Some(&self.command) }
    }

    /// Returns the text, followed by what the command gives up if it is not [advised](Self::advised_command).
    pub fn describe(&self) -> String {
        let Self { text, command, .. } = self;
        if self.advised_command().is_some() {
            return text.clone();
        }
        format!(
            "{text}. Only after one of these, release the task with `{command}`. Dismissing alone gives up the file: the \
             resources that only the file has stay on the device when their instances leave, or are created twice"
        )
    }

    /// Formats the description and release command on one line.
    pub fn summary(&self) -> String {
        self.advised_command().map_or_else(|| self.describe(), |command| format!("{}. Then run: {command}", self.text))
    }

    /// Introduces `text` as the reason that a task is held.
    pub(crate) fn as_obstacle_text(&self, text: &str) -> String {
        format!("the task is held ({}): {text}", self.reason.as_str())
    }
}

/// Returns the command that releases all of a task's holds and warnings.
pub fn dismiss_command(task: &str) -> String {
    format!("quorate state dismiss {task}")
}

/// A change to a task's holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldChange {
    /// Adds a hold, replacing any with the same reason, run and agent.
    Place(Hold),
    /// Removes all holds with this reason.
    Release(Reason),
    /// Removes a run's holds, because the state file that it left behind is now stored.
    Saved {
        /// The run whose state was saved.
        run: RunId,
        /// The agent that has the file. Other attempts of the run may have executed elsewhere.
        agent: String,
    },
    /// Removes a run's lost-apply warning, because the run changed nothing or saved its state.
    Withdraw {
        /// The run that lost nothing.
        run: RunId,
        /// The agent that executed it.
        agent: String,
    },
    /// Removes an unsaved-state hold whose file conflicts only with what later runs wrote. The coordinator places a
    /// warning instead if those were applies, and otherwise places the hold (X4).
    Supersede {
        /// The hold, with the resources that only its file has.
        hold: Hold,
        /// The later runs.
        writers: Vec<RunId>,
    },
    /// Removes all holds, because an operator has resolved them.
    Dismiss,
}

impl HoldChange {
    /// Applies the change to a task's holds, which are sorted by age. Returns whether anything changed.
    pub fn apply(self, holds: &mut Vec<Hold>, now_ms: i64) -> bool {
        let old_holds = holds.clone();
        match self {
            Self::Place(hold) => place(holds, hold, now_ms),
            Self::Release(reason) => holds.retain(|hold| hold.reason != reason),
            Self::Saved { run, agent } => holds.retain(|hold| !hold.is_from(run, &agent)),
            Self::Withdraw { run, agent } => {
                holds.retain(|hold| hold.blocks || hold.reason != Reason::LostApply || !hold.is_from(run, &agent));
            }
            Self::Supersede { hold, .. } => holds.retain(|existing| !existing.has_same_cause(&hold)),
            Self::Dismiss => holds.clear(),
        }
        *holds != old_holds
    }
}

fn place(holds: &mut Vec<Hold>, mut hold: Hold, now_ms: i64) {
    if let Some(existing) = holds.iter_mut().find(|existing| existing.has_same_cause(&hold)) {
        hold.resources.0.extend(&existing.resources.0);
        *existing = Hold { since_ms: existing.since_ms, ..hold };
        return;
    }
    holds.push(Hold { since_ms: now_ms, ..hold });
    if holds.len() > MAX_HOLDS {
        // A warning never evicts a hold.
        holds.remove(holds.iter().position(|hold| !hold.blocks).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsaved(run: u8) -> Hold {
        Hold::new("web", Reason::UnsavedState, "not saved".to_owned()).with_run(RunId::from_bytes([run; 16]), &"a1")
    }

    #[test]
    fn the_run_id_is_serialized_as_an_optional_byte_array() {
        let mut stored = serde_json::to_value(unsaved(7)).unwrap();
        assert_eq!(stored["run"], serde_json::json!(vec![7; 16]));
        assert_eq!(serde_json::from_value::<Hold>(stored.clone()).unwrap(), unsaved(7));
        stored.as_object_mut().unwrap().remove("run");
        assert_eq!(serde_json::from_value::<Hold>(stored).unwrap().run, None);
    }

    #[test]
    fn a_repeated_hold_keeps_its_original_timestamp() {
        let mut holds = Vec::new();
        assert!(HoldChange::Place(unsaved(1)).apply(&mut holds, 5));
        assert!(!HoldChange::Place(unsaved(1)).apply(&mut holds, 9));
        assert_eq!(holds, [Hold { since_ms: 5, ..unsaved(1) }]);
    }

    #[test]
    fn warnings_never_evict_a_hold() {
        let mut holds = vec![unsaved(0)];
        for run in 1..30 {
            HoldChange::Place(Hold::lost_apply("web", RunId::from_bytes([run; 16]), &"a1")).apply(&mut holds, 1);
        }
        assert_eq!((holds.len(), &holds[0]), (MAX_HOLDS, &unsaved(0)));
    }

    #[test]
    fn saving_state_clears_only_the_holds_from_that_run_and_agent() {
        let lost = |run: u8, agent: &str| Hold::lost_apply("web", RunId::from_bytes([run; 16]), &agent);
        let mut holds = vec![lost(1, "a1"), lost(2, "a1"), lost(3, "a1"), lost(3, "a2"), unsaved(3), unsaved(4)];
        HoldChange::Saved { run: RunId::from_bytes([3; 16]), agent: "a1".to_owned() }.apply(&mut holds, 1);
        assert_eq!(holds, [lost(1, "a1"), lost(2, "a1"), lost(3, "a2"), unsaved(4)]);
    }

    #[test]
    fn a_withdrawal_removes_only_the_warning_of_that_run_and_agent() {
        let lost = |run: u8, agent: &str| Hold::lost_apply("web", RunId::from_bytes([run; 16]), &agent);
        let kept = [lost(1, "a2"), lost(2, "a1"), Hold { blocks: true, ..lost(1, "a1") }, unsaved(1)];
        let mut holds = [&kept[..], &[lost(1, "a1")]].concat();
        HoldChange::Withdraw { run: RunId::from_bytes([1; 16]), agent: "a1".to_owned() }.apply(&mut holds, 1);
        assert_eq!(holds, kept);
    }

    #[test]
    fn resources_are_stored_and_outlast_a_repeated_warning_but_are_not_sent_to_other_agents() {
        use crate::resource_changes::ResourceChange;
        let plain = Hold::lost_apply("web", RunId::from_bytes([1; 16]), &"a1");
        let resources = Unencoded(ResourcesToCheck::new(vec![ResourceChange::new(Action::Create, "a.b")], 0));
        let mut holds = vec![Hold { resources, ..plain.clone() }];
        assert!(!HoldChange::Place(plain.clone()).apply(&mut holds, 0));
        assert_eq!(serde_json::from_value::<Hold>(serde_json::to_value(&holds[0]).unwrap()).unwrap(), holds[0]);
        assert_eq!(quorate_proto::codec::encode(&holds[0]).unwrap(), quorate_proto::codec::encode(&plain).unwrap());
    }

    #[test]
    fn the_third_lost_creation_of_one_resource_is_a_hold() {
        use crate::resource_changes::ResourceChange;
        let lost = |run: u8, action, address| Hold {
            resources: Unencoded(ResourcesToCheck::new(vec![ResourceChange::new(action, address)], 0)),
            ..Hold::lost_apply("web", RunId::from_bytes([run; 16]), &"a1")
        };
        let is_held = |mut hold: Hold, holds: &[Hold]| {
            hold.hold_if_repeated(holds);
            hold.blocks
        };
        let two = [lost(1, Action::Create, "a.b"), lost(2, Action::Replace, "a.b")];
        assert!(is_held(lost(3, Action::Create, "a.b"), &two));
        assert!(!is_held(lost(2, Action::Create, "a.b"), &two), "a repeated report counts once");
        assert!(!is_held(lost(3, Action::Create, "a.c"), &two));
        assert!(!is_held(lost(3, Action::Update, "a.b"), &two));
        let three = [&two[..], &[lost(3, Action::Create, "a.b")]].concat();
        assert!(
            is_held(Hold::lost_apply("web", RunId::from_bytes([3; 16]), &"a1"), &three),
            "a report without resources"
        );
    }

    #[test]
    fn the_serialized_reason_matches_its_display_name() {
        let stored = serde_json::to_value(Reason::StateNearLimit).unwrap();
        assert_eq!(stored, Reason::StateNearLimit.as_str());
    }

    #[test]
    fn unanswered_creations_do_not_count_toward_a_hold() {
        let resources =
            ResourcesToCheck::new(vec![crate::resource_changes::ResourceChange::new(Action::Create, "a.b")], 0);
        let lost = |run| Hold {
            resources: Unencoded(resources.clone()),
            ..Hold::lost_apply("t", RunId::from_u128(run), &"a1")
        };
        let mut second = lost(2);
        second.hold_if_repeated(&[Hold::unanswered_creations("t", resources.clone()), lost(1)]);
        assert!(!second.blocks);
    }
}
