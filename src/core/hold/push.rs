//! The hold for a state that an apply could not save to a backend, which the leader then tries to push.

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{Hold, ORPHAN_ADVICE, Reason, dismiss_command};
use crate::extensible::Unencoded;
use crate::ids::RunId;

/// What the leader does about a state that an apply could not save to a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
#[serde(tag = "status", rename_all = "kebab-case")]
pub enum PushStatus {
    /// The leader keeps trying, and then releases the hold.
    Retrying {
        /// What happened and where the file is, without advice.
        description: String,
        /// The command that pushes the file.
        command: String,
    },
    /// The leader keeps trying, but an operator must release a lock first. This is shown, but not stored.
    Locked,
    /// The leader has given up.
    Abandoned,
}

impl Hold {
    /// Creates the hold for a state that an apply could not save to a backend. `push` is the command that pushes `file`.
    pub fn unsaved_in_backend(task: &str, run: RunId, agent: &impl std::fmt::Display, file: &str, push: &str) -> Self {
        let description = format!(
            "an apply could not save its state, so the stored state is stale. The state is in {file} on {agent}"
        );
        let text = format!(
            "{description}. Fix the backend: the leader keeps trying to push the file, and then releases the task. To push it \
             yourself, compare both states first, and log in to that agent"
        );
        let hold = Self::new(task, Reason::UnsavedState, text).with_run(run, &agent);
        Self {
            command: format!("{push} && {}", hold.command),
            push: Unencoded(Some(PushStatus::Retrying { description, command: push.to_owned() })),
            ..hold
        }
    }

    /// Returns what the leader does about this hold's state, if the hold began as [`Self::unsaved_in_backend`].
    pub fn push_status(&self) -> Option<&PushStatus> {
        self.push.0.as_ref()
    }

    /// Describes [`Self::unsaved_in_backend`] for an operator who lets the leader push the file.
    pub fn describe_push(&self) -> Option<String> {
        self.describe_with(
            "The leader keeps trying to push the file, and releases the task once the backend accepts it",
        )
    }

    /// Like [`Self::describe_push`], while the agent that has the file does not respond. It may only be rebooting.
    pub fn describe_absent_agent(&self, task: &str) -> Option<String> {
        let agent = self.agent.as_ref()?;
        self.describe_with(&format!(
            "Bring {agent} back: it does not respond, and the leader keeps trying to fetch and push its file. \
             Only if {agent} never returns, find the resources that run {} created, and {ORPHAN_ADVICE}. Then give up the \
             file with `quorate state dismiss -force {task}`",
            self.run?
        ))
    }

    /// Returns [`Self::unsaved_in_backend`] with the advice for a lock that `command` releases.
    pub fn with_lock(&self, lock: &str, command: &str) -> Option<Self> {
        let advice =
            format!("A lock blocks the leader's push: {lock}. The leader then pushes the file, and releases the task");
        self.with_advice(Some(PushStatus::Locked), &advice, command.to_owned())
    }

    /// Returns [`Self::unsaved_in_backend`] with the advice for a backend whose state has changed.
    pub fn with_conflict(&self, task: &str) -> Option<Self> {
        let advice = format!(
            "The leader does not push it, because the backend no longer has the version that the apply started from. \
             Someone may have changed the state, so compare both. Only if the apply itself wrote that version, run `{}` on \
             that agent. Otherwise that would undo the change: find the resources that only the file has, and {ORPHAN_ADVICE}",
            self.push_command()?
        );
        self.with_advice(Some(PushStatus::Abandoned), &advice, dismiss_command(task))
    }

    /// Returns [`Self::unsaved_in_backend`] with the advice for a file that the leader cannot get.
    pub fn without_file(&self, task: &str) -> Option<Self> {
        let program = self.push_command()?.split(' ').next()?;
        let advice = format!(
            "The leader cannot push it, because the file is gone or too large, or the task has another backend. Push \
             it with `{program} state push`, or find the resources that the run created, and {ORPHAN_ADVICE}"
        );
        self.with_advice(Some(PushStatus::Abandoned), &advice, dismiss_command(task))
    }

    /// Returns [`Self::unsaved_in_backend`] with the advice for a task that was deleted or renamed, which has no run that
    /// could push the file.
    #[must_use]
    pub fn for_removed_task(&self, task: &str) -> Self {
        let advice = format!(
            "The leader does not push it, because there is no task '{task}'. Fix the backend, and restore that \
             task until the leader has pushed the file. Or push it yourself on that agent, with the task's Terraform and the \
             backend's credentials, such as CONSUL_HTTP_TOKEN. Compare both states first, because that push undoes any later \
             change. Without a push, the resources that only the file has would be created twice"
        );
        self.with_advice(None, &advice, self.command.clone()).unwrap_or_else(|| self.clone())
    }

    fn push_command(&self) -> Option<&str> {
        let PushStatus::Retrying { command, .. } = self.push_status()? else { return None };
        Some(command)
    }

    fn describe_with(&self, advice: &str) -> Option<String> {
        let PushStatus::Retrying { description, .. } = self.push_status()? else { return None };
        Some(format!("{description}. {advice}"))
    }

    fn with_advice(&self, status: Option<PushStatus>, advice: &str, command: String) -> Option<Self> {
        Some(Self { text: self.describe_with(advice)?, command, push: Unencoded(status), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The register `hold/web` as 0.8.0 stores it: while the leader retries, after a conflict, and without the file.
    const RECORDED: &[u8] = include_bytes!("holds-0.8.0.json");

    fn retrying() -> Hold {
        let push = "tofu -chdir='/data/a && b' state push errored.tfstate";
        Hold::unsaved_in_backend("web", RunId::from_bytes([7; 16]), &"a1", "/data/a && b/errored.tfstate", push)
    }

    fn holds() -> [Hold; 3] {
        [retrying(), retrying().with_conflict("web").unwrap(), retrying().without_file("web").unwrap()]
    }

    #[test]
    fn a_record_without_the_field_gets_its_status_from_the_text() {
        let recorded: Vec<Hold> = serde_json::from_slice(RECORDED).unwrap();
        let statuses = |holds: &[Hold]| holds.iter().map(|hold| hold.push.0.clone().unwrap()).collect::<Vec<_>>();
        assert_eq!(statuses(&recorded), statuses(&holds()));
    }

    #[test]
    fn a_stored_status_does_not_depend_on_the_text() {
        for hold in holds() {
            let reworded = Hold { text: "The leader cannot push it, for example".to_owned(), ..hold };
            assert_eq!(serde_json::from_value::<Hold>(serde_json::to_value(&reworded).unwrap()).unwrap(), reworded);
        }
    }
}
