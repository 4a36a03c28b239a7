//! Holds: the stored reasons why a task does not apply until a person has looked at it.
//!
//! A hold says what happened and names the command that releases it. A *mark* is the same note without the effect: the
//! task goes on. Both are in the register `hold/<task>`, so they outlive leaders.
//!
//! # Not here
//!
//! Finding the reasons (`state`, the coordinator), and keeping a held task from starting (`task`).

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::ids::RunId;

/// Limit of holds and marks of one task.
const HOLDS_MAX: usize = 10;

/// Why a task is held or marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// An apply could not store its state.
    UnsavedState,
    /// An apply made a state above the limit.
    StateTooLarge,
    /// A plan above the limit cannot wait for approval.
    PlanTooLarge,
    /// An apply was killed, or ended with its machine. Nobody knows what it made.
    LostApply,
    /// The state is close to the limit.
    StateNearLimit,
    /// The task seems to be another one under a new name, and would create its resources again.
    Renamed,
    /// Nobody knows whether the files of the leader or the revision are newer, as after a restore.
    OutdatedFiles,
    /// The backend of an agent lacks the state of the task, and the agent cannot move it there.
    StateNotFound,
}

impl Reason {
    /// The word in the API and in metrics.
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
        }
    }

    /// Whether the stored state is behind, or may be. That stays true when the task is deleted, as the state stays.
    pub fn is_behind(self) -> bool {
        matches!(self, Self::UnsavedState | Self::StateTooLarge | Self::LostApply | Self::StateNotFound)
    }
}

/// One hold or mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Hold {
    /// The reason.
    pub reason: Reason,
    /// The task does not apply. `false`: this is a mark.
    pub blocks: bool,
    /// What happened and what to check, for people.
    pub text: String,
    /// The command that releases it.
    pub command: String,
    /// When it was placed, in Unix milliseconds. The leader sets it.
    pub since_ms: i64,
    /// The run that caused it.
    #[serde(default, with = "run_as_numbers")]
    pub run: Option<RunId>,
    /// The agent of that run.
    pub agent: Option<String>,
}

/// The record of a hold has the bytes of the id, not its text.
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
    /// A hold that `quorate state dismiss` releases.
    pub fn new(task: &str, reason: Reason, text: String) -> Self {
        Self { reason, blocks: true, text, command: dismiss_command(task), since_ms: 0, run: None, agent: None }
    }

    /// The same, caused by this run.
    #[must_use]
    pub fn of_run(self, run: RunId, agent: &impl ToString) -> Self {
        Self { run: Some(run), agent: Some(agent.to_string()), ..self }
    }

    /// The mark for an apply that ended before it had stored its state.
    pub fn lost_apply(task: &str, run: RunId, agent: &impl std::fmt::Display) -> Self {
        let text = format!(
            "the apply of run {run} on {agent} was killed or ended with its machine, so the state may lack resources that \
             it made. Look for such resources, and import or delete them"
        );
        Self { blocks: false, ..Self::new(task, Reason::LostApply, text).of_run(run, &agent) }
    }

    /// The warning for an apply whose unsaved state arrived too late for the next one.
    pub fn superseded_apply(task: &str, run: RunId, agent: &impl std::fmt::Display) -> Self {
        let text = format!(
            "the apply of run {run} on {agent} could not save its state, and a later apply succeeded without it. Resources \
             that it created may be orphaned. Find them with `quorate state list`, or in errored*.tfstate in the task \
             directory on {agent}, and import or delete them. Do not push that file"
        );
        Self { text, ..Self::lost_apply(task, run, agent) }
    }

    /// The text with the command, in one line.
    pub fn line(&self) -> String {
        format!("{}. Then run: {}", self.text, self.command)
    }
}

/// The command that releases all holds and marks of a task.
pub fn dismiss_command(task: &str) -> String {
    format!("quorate state dismiss {task}")
}

/// A change of the holds of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldChange {
    /// Add this. It replaces one with the same reason, run and agent.
    Place(Hold),
    /// Remove those with this reason.
    Release(Reason),
    /// The state that a run left in a file is stored, so it is known what that run made.
    Saved {
        /// The run.
        run: RunId,
        /// The agent with the file. Other attempts of the run may have been elsewhere.
        agent: String,
    },
    /// A person has dealt with all of them.
    Dismiss,
}

impl HoldChange {
    /// Changes the holds of a task, which are sorted by age. Returns whether they differ afterwards.
    pub fn apply(self, holds: &mut Vec<Hold>, now_ms: i64) -> bool {
        let before = holds.clone();
        match self {
            Self::Place(hold) => place(holds, hold, now_ms),
            Self::Release(reason) => holds.retain(|hold| hold.reason != reason),
            Self::Saved { run, agent } => {
                holds.retain(|hold| (hold.run, hold.agent.as_ref()) != (Some(run), Some(&agent)));
            }
            Self::Dismiss => holds.clear(),
        }
        *holds != before
    }
}

fn place(holds: &mut Vec<Hold>, hold: Hold, now_ms: i64) {
    if let Some(known) =
        holds.iter_mut().find(|known| (known.reason, known.run, &known.agent) == (hold.reason, hold.run, &hold.agent))
    {
        *known = Hold { since_ms: known.since_ms, ..hold };
        return;
    }
    holds.push(Hold { since_ms: now_ms, ..hold });
    if holds.len() > HOLDS_MAX {
        // A mark never displaces a hold.
        holds.remove(holds.iter().position(|hold| !hold.blocks).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsaved(run: u8) -> Hold {
        Hold::new("web", Reason::UnsavedState, "not saved".to_owned()).of_run(RunId::from_bytes([run; 16]), &"a1")
    }

    #[test]
    fn the_record_has_the_run_as_numbers() {
        let mut stored = serde_json::to_value(unsaved(7)).unwrap();
        assert_eq!(stored["run"], serde_json::json!(vec![7; 16]));
        assert_eq!(serde_json::from_value::<Hold>(stored.clone()).unwrap(), unsaved(7));
        stored.as_object_mut().unwrap().remove("run");
        assert_eq!(serde_json::from_value::<Hold>(stored).unwrap().run, None);
    }

    #[test]
    fn a_repeated_hold_keeps_its_time() {
        let mut holds = Vec::new();
        assert!(HoldChange::Place(unsaved(1)).apply(&mut holds, 5));
        assert!(!HoldChange::Place(unsaved(1)).apply(&mut holds, 9));
        assert_eq!(holds, [Hold { since_ms: 5, ..unsaved(1) }]);
    }

    #[test]
    fn marks_never_displace_a_hold() {
        let mut holds = vec![unsaved(0)];
        for run in 1..30 {
            HoldChange::Place(Hold::lost_apply("web", RunId::from_bytes([run; 16]), &"a1")).apply(&mut holds, 1);
        }
        assert_eq!((holds.len(), &holds[0]), (HOLDS_MAX, &unsaved(0)));
    }

    #[test]
    fn a_saved_state_ends_only_what_its_run_caused() {
        let lost = |run: u8, agent: &str| Hold::lost_apply("web", RunId::from_bytes([run; 16]), &agent);
        let mut holds = vec![lost(1, "a1"), lost(2, "a1"), lost(3, "a1"), lost(3, "a2"), unsaved(3), unsaved(4)];
        HoldChange::Saved { run: RunId::from_bytes([3; 16]), agent: "a1".to_owned() }.apply(&mut holds, 1);
        assert_eq!(holds, [lost(1, "a1"), lost(2, "a1"), lost(3, "a2"), unsaved(4)]);
    }

    #[test]
    fn the_stored_word_is_the_shown_one() {
        let stored = serde_json::to_value(Reason::StateNearLimit).unwrap();
        assert_eq!(stored, Reason::StateNearLimit.as_str());
    }
}
