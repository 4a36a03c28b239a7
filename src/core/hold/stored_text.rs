//! Reads the push status of the holds that releases up to 0.8.0 stored, which have it only in their text.

use super::{Hold, PushStatus};
use crate::extensible::Unencoded;

// The wording of those releases. Today's messages may differ.
const RETRYING: &str = ". Fix the backend: the leader keeps trying to push the file, and then releases the task. To push it \
                        yourself, compare both states first, and log in to that agent";
const ABANDONED: [&str; 2] = ["The leader does not push it, because the backend", "The leader cannot push it"];

impl Hold {
    /// Completes a hold that has no push status from its text.
    #[must_use]
    pub(crate) fn with_push_status_from_text(self) -> Self {
        let from_text = || match self.text.strip_suffix(RETRYING) {
            Some(description) => Some(PushStatus::Retrying {
                description: description.to_owned(),
                command: self.command.rsplit_once(" && ")?.0.to_owned(),
            }),
            None => ABANDONED.iter().any(|words| self.text.contains(words)).then_some(PushStatus::Abandoned),
        };
        Self { push: Unencoded(self.push.0.clone().or_else(from_text)), ..self }
    }
}
