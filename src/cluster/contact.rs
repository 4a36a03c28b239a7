//! Explains what to check when no other agent has ever answered this process.
//!
//! Other agents drop datagrams with a wrong key without an answer, so an agent with a wrong key only sees silence. It is
//! certain of the cause only if it receives datagrams itself that it cannot decrypt.

use std::time::Duration;

/// Agents that start together find each other sooner.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// Notices that no other agent has answered this process, and says what to check.
#[derive(Debug)]
pub(super) struct Contact {
    report_after: Duration,
    is_made: bool,
    has_refused: bool,
    told: Option<&'static str>,
}

impl Contact {
    pub(super) fn new(now: Duration) -> Self {
        Self { report_after: now + CONTACT_TIMEOUT, is_made: false, has_refused: false, told: None }
    }

    /// Another agent was understood, or none is needed.
    pub(super) fn make(&mut self) {
        self.is_made = true;
    }

    /// A datagram could not be decrypted.
    pub(super) fn refuse(&mut self) {
        self.has_refused = true;
    }

    /// Advice for the operator, if nobody has answered.
    pub(super) fn advice(&self, now: Duration) -> Option<&'static str> {
        if self.is_made || now < self.report_after {
            return None;
        }
        Some(if self.has_refused {
            "this agent receives only datagrams that it cannot decrypt: give it the gossip key (encrypt, encrypt_file) and \
             the cluster name of the other agents"
        } else {
            "no other agent answers: check that the others run, that UDP is open in both directions, and that all have the \
             same gossip key (encrypt, encrypt_file) and cluster name"
        })
    }

    /// The same, if it must be logged because it is new.
    pub(super) fn news(&mut self, now: Duration) -> Option<&'static str> {
        let advice = self.advice(now)?;
        (self.told.replace(advice) != Some(advice)).then_some(advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_explained_after_a_while_and_once() {
        let mut contact = Contact::new(Duration::ZERO);
        assert_eq!(contact.news(CONTACT_TIMEOUT / 2), None);
        assert!(contact.news(CONTACT_TIMEOUT).is_some_and(|text| text.contains("UDP is open")));
        assert_eq!(contact.news(CONTACT_TIMEOUT * 2), None);
        contact.refuse();
        assert!(
            contact.news(CONTACT_TIMEOUT * 2).is_some_and(|text| text.contains("cannot decrypt")),
            "now it is certain"
        );
        contact.make();
        assert_eq!((contact.news(CONTACT_TIMEOUT * 3), contact.advice(CONTACT_TIMEOUT * 3)), (None, None));
    }
}
