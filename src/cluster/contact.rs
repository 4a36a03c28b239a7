//! Explains what to check when no other agent has ever responded to this process.
//!
//! Agents silently drop datagrams that use the wrong gossip encryption key, so a misconfigured agent gets no response.
//! It can confirm the cause only if it receives datagrams that it cannot decrypt.

use std::time::Duration;

/// How long to wait for first contact. Agents that start together find each other sooner than this.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// Detects that no other agent has responded to this process, and suggests what to check.
#[derive(Debug)]
pub(super) struct ContactMonitor {
    report_after: Duration,
    is_connected: bool,
    has_decrypt_failure: bool,
    logged_advice: Option<&'static str>,
}

impl ContactMonitor {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            report_after: now + CONTACT_TIMEOUT,
            is_connected: false,
            has_decrypt_failure: false,
            logged_advice: None,
        }
    }

    /// Records that a valid message arrived from another agent, or that no other agent is needed.
    pub(super) fn record_contact(&mut self) {
        self.is_connected = true;
    }

    /// Records that a datagram could not be decrypted.
    pub(super) fn record_decrypt_failure(&mut self) {
        self.has_decrypt_failure = true;
    }

    /// Returns advice for the operator if no agent has responded.
    pub(super) fn advice(&self, now: Duration) -> Option<&'static str> {
        if self.is_connected || now < self.report_after {
            return None;
        }
        Some(if self.has_decrypt_failure {
            "this agent receives only datagrams that it cannot decrypt: configure the same gossip key \
             (encrypt, encrypt_file) and cluster name as on the other agents"
        } else {
            "no other agent responds: check that the other agents are running, that UDP is open in both \
             directions, and that all have the same gossip key (encrypt, encrypt_file) and cluster name"
        })
    }

    /// Returns the advice if it has not been logged yet.
    pub(super) fn unreported_advice(&mut self, now: Duration) -> Option<&'static str> {
        let advice = self.advice(now)?;
        (self.logged_advice.replace(advice) != Some(advice)).then_some(advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_peer_contact_is_reported_once_after_a_timeout() {
        let mut contact = ContactMonitor::new(Duration::ZERO);
        assert_eq!(contact.unreported_advice(CONTACT_TIMEOUT / 2), None);
        assert!(contact.unreported_advice(CONTACT_TIMEOUT).is_some_and(|text| text.contains("UDP is open")));
        assert_eq!(contact.unreported_advice(CONTACT_TIMEOUT * 2), None);
        contact.record_decrypt_failure();
        assert!(
            contact.unreported_advice(CONTACT_TIMEOUT * 2).is_some_and(|text| text.contains("cannot decrypt")),
            "now it is certain"
        );
        contact.record_contact();
        assert_eq!((contact.unreported_advice(CONTACT_TIMEOUT * 3), contact.advice(CONTACT_TIMEOUT * 3)), (None, None));
    }
}
