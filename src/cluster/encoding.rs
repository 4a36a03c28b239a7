//! Encodes control messages, and decides which renewals are sent in their short form (`quorate_proto::renewal`).
//! Renewals are most of an idle leader's traffic.
//!
//! A voter gets the short form if it acknowledged the previous renewal, because it has then promised the epoch to this
//! process and can resolve the tag. After any missed acknowledgment, the next renewal is sent in full. An address
//! therefore never gets two unacknowledged short forms in a row.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_proto::message::{Message, Round};
use quorate_proto::seal::KIND_CONTROL;
use quorate_proto::{Epoch, codec};

/// The last renewal sent to each address, and the last one that it acknowledged.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    epoch: Epoch,
    rounds: BTreeMap<SocketAddr, Rounds>,
}

#[derive(Debug, Default)]
struct Rounds {
    sent: Round,
    acknowledged: Round,
}

impl Renewals {
    /// Records an outgoing renewal. Returns whether it may use the short form.
    pub(super) fn record_sent(&mut self, to: SocketAddr, epoch: Epoch, round: Round) -> bool {
        if epoch != self.epoch {
            (self.epoch, self.rounds) = (epoch, BTreeMap::new());
        }
        let rounds = self.rounds.entry(to).or_default();
        let use_short_form =
            round > rounds.sent && rounds.acknowledged == rounds.sent && rounds.acknowledged != Round::default();
        rounds.sent = round;
        use_short_form
    }

    /// Records a response to a renewal.
    pub(super) fn handle_response(&mut self, from: SocketAddr, epoch: Epoch, round: Round) {
        if let Some(rounds) = self.rounds.get_mut(&from).filter(|rounds| epoch == self.epoch && round == rounds.sent) {
            rounds.acknowledged = round;
        }
    }
}

/// Encodes a control message as plaintext, prefixed with its kind. Never fails for locally created messages.
pub(super) fn encode_control(message: &Message) -> Option<Vec<u8>> {
    Some(with_kind_prefix(KIND_CONTROL, &codec::encode(message).ok()?))
}

/// Prefixes a body with its kind.
pub(super) fn with_kind_prefix(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut plaintext = Vec::with_capacity(body.len() + 1);
    plaintext.push(kind);
    plaintext.extend_from_slice(body);
    plaintext
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: Epoch = Epoch(7);

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[test]
    fn the_short_renewal_form_is_used_only_after_an_acknowledged_renewal() {
        let mut renewals = Renewals::default();
        let here = addr(1);
        assert!(!renewals.record_sent(here, EPOCH, Round(1)), "the first");
        assert!(!renewals.record_sent(here, EPOCH, Round(1)), "the same again");
        assert!(!renewals.record_sent(here, EPOCH, Round(2)), "nothing was answered");
        renewals.handle_response(here, EPOCH, Round(1));
        assert!(!renewals.record_sent(here, EPOCH, Round(3)), "the answered round is not the last one sent");
        renewals.handle_response(here, EPOCH, Round(3));
        assert!(renewals.record_sent(here, EPOCH, Round(4)));
        assert!(!renewals.record_sent(here, EPOCH, Round(4)), "asked again: in full");
        assert!(!renewals.record_sent(here, EPOCH, Round(5)));
    }

    #[test]
    fn a_renewal_response_applies_only_to_its_epoch_and_address() {
        let mut renewals = Renewals::default();
        renewals.record_sent(addr(1), EPOCH, Round(1));
        renewals.record_sent(addr(2), EPOCH, Round(1));
        renewals.handle_response(addr(1), EPOCH, Round(1));
        renewals.handle_response(addr(2), Epoch(6), Round(1));
        renewals.handle_response(addr(3), EPOCH, Round(1));
        assert!(renewals.record_sent(addr(1), EPOCH, Round(2)));
        assert!(!renewals.record_sent(addr(2), EPOCH, Round(2)));
        assert!(!renewals.record_sent(addr(3), EPOCH, Round(2)));
        renewals.handle_response(addr(1), EPOCH, Round(2));
        assert!(!renewals.record_sent(addr(1), Epoch(8), Round(3)), "another leadership begins in full");
    }
}
