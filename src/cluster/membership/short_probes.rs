//! Short forms of Ping and Ack, which identify the sender, like the receiver, by tag and generation.
//!
//! The receiver must know the rest of the identity. The receiver of an Ack does, because it sent the Ping. The receiver
//! of a Ping does if it acknowledged the previous Ping. A member that cannot decode a short Ping therefore gets the
//! next one in full, and the indirect probe prevents a suspicion in the meantime.
//!
//! The short form is derived from the packet that foca wrote, and is expanded again for foca, so that foca's limits
//! apply to the full form.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_proto::{Generation, Identity};

use super::bytes::{Reader, put_generation, put_identity};
use super::codec::{ACK, BY_TAG, KIND_MASK, PING, TO_ANY};
use super::peer::{Peer, Tag};

/// Decides which packets are sent in their short form.
#[derive(Debug, Default)]
pub(super) struct ShortProbes {
    /// The members that acknowledged their last Ping, by [`Peer::key`], with this agent's generation from the Ack.
    acknowledged: BTreeMap<u128, (Peer, Generation)>,
}

impl ShortProbes {
    /// Records that `from` acknowledged a Ping. `to` is this agent as that member knows it.
    pub(super) fn handle_ack(&mut self, from: &Peer, to: &Peer) {
        if let Some(local) = to.identity() {
            self.acknowledged.insert(from.key(), (from.clone(), local.generation));
        }
    }

    /// Drops the state of a member that gets no more Pings.
    pub(super) fn remove(&mut self, member: &Peer) {
        self.acknowledged.remove(&member.key());
    }

    /// Returns the packet in its compact form if this member can decode that, and unchanged otherwise.
    pub(super) fn shorten<'a>(&mut self, to: &Peer, packet: &'a [u8]) -> Cow<'a, [u8]> {
        self.short_form(to, packet).map_or(Cow::Borrowed(packet), Cow::Owned)
    }

    fn short_form(&mut self, to: &Peer, packet: &[u8]) -> Option<Vec<u8>> {
        match packet.first()? & (KIND_MASK | TO_ANY) {
            ACK => replace_sender_with_tag(packet, |_| true),
            PING => {
                let (_, acked_generation) = self.acknowledged.remove(&to.key()).filter(|(member, _)| member == to)?;
                replace_sender_with_tag(packet, |generation| generation == acked_generation)
            }
            _ => None,
        }
    }
}

/// Replaces the sender's full identity with a short hash, if the receiver knows the sender's generation.
fn replace_sender_with_tag(packet: &[u8], is_known: impl FnOnce(Generation) -> bool) -> Option<Vec<u8>> {
    let (&first_byte, rest) = packet.split_first()?;
    let mut reader = Reader::new(rest);
    let sender = reader.identity().ok()?;
    // The short form cannot carry a rejoin counter, which is rarely nonzero.
    if sender.bump != 0 || !is_known(sender.generation) {
        return None;
    }
    let rest = &rest[rest.len() - reader.remaining()..];
    let mut short = Vec::with_capacity(packet.len());
    short.push(first_byte | BY_TAG);
    let generation = sender.generation;
    short.extend_from_slice(&Peer::new(sender).tag()?);
    put_generation(&mut short, generation).ok()?;
    short.extend_from_slice(rest);
    Some(short)
}

/// Expands a packet to its full form. Returns `None` if `find` cannot resolve the sender.
pub(super) fn expand(packet: &[u8], find: impl FnOnce(Tag, Generation) -> Option<Identity>) -> Option<Cow<'_, [u8]>> {
    let Some((&first_byte, rest)) = packet.split_first() else { return Some(Cow::Borrowed(packet)) };
    if first_byte & BY_TAG == 0 || !matches!(first_byte & (KIND_MASK | TO_ANY), PING | ACK) {
        return Some(Cow::Borrowed(packet));
    }
    let mut reader = Reader::new(rest);
    let (tag, generation) = (reader.array().ok()?, reader.generation().ok()?);
    let sender = find(tag, generation)?;
    let mut full = Vec::with_capacity(packet.len() + 64);
    full.push(first_byte & !BY_TAG);
    put_identity(&mut full, &sender).ok()?;
    full.extend_from_slice(&rest[rest.len() - reader.remaining()..]);
    Some(Cow::Owned(full))
}

#[cfg(test)]
mod tests {
    use foca::{Header, Message};

    use super::super::codec::Codec;
    use super::super::testing::identity;
    use super::*;

    fn packet(sender: &Identity, to: &Peer, message: Message<Peer>) -> Vec<u8> {
        let (src, dst) = (Peer::new(sender.clone()), to.clone());
        let mut out = Vec::new();
        Codec::put_header(&Header { src, src_incarnation: 9, dst, message }, &mut out).unwrap();
        out.extend_from_slice(&[0, 0]);
        out
    }

    fn known(sender: &Identity) -> impl Fn(Tag, Generation) -> Option<Identity> {
        let sender = sender.clone();
        move |tag, generation| {
            let acked_generation = Peer::new(sender.clone()).tag() == Some(tag) && sender.generation == generation;
            acked_generation.then(|| sender.clone())
        }
    }

    #[test]
    fn a_shortened_ack_expands_to_the_original_packet() {
        let (sender, to) = (identity("a", 5), Peer::new(identity("b", 6)));
        let full = packet(&sender, &to, Message::Ack(7));
        let short = ShortProbes::default().shorten(&to, &full);
        assert!(short.len() + 20 < full.len(), "{} of {}", short.len(), full.len());
        assert_eq!(expand(&short, known(&sender)).as_deref(), Some(&full[..]));
        assert_eq!(expand(&short, known(&identity("a", 4))), None, "another life");
        assert_eq!(expand(&short, known(&identity("c", 5))), None, "another member");
        for length in 1..15 {
            assert_eq!(expand(&short[..length], known(&sender)), None, "cut off after {length}");
        }
    }

    #[test]
    fn a_ping_is_shortened_only_after_an_ack_between_the_same_processes() {
        let (sender, to) = (identity("a", 5), Peer::new(identity("b", 6)));
        let (local, mut probes) = (Peer::new(sender.clone()), ShortProbes::default());
        let full = packet(&sender, &to, Message::Ping(7));
        probes.handle_ack(&to, &local);
        let short = probes.shorten(&to, &full);
        assert!(short.len() + 20 < full.len(), "{} of {}", short.len(), full.len());
        assert_eq!(expand(&short, known(&sender)).as_deref(), Some(&full[..]));
        assert_eq!(probes.shorten(&to, &full), full, "the short one got no answer");
        probes.handle_ack(&Peer::new(identity("b", 5)), &local);
        assert_eq!(probes.shorten(&to, &full), full, "the receiver has restarted");
        probes.handle_ack(&to, &Peer::new(identity("a", 4)));
        assert_eq!(probes.shorten(&to, &full), full, "the sender has a new generation");
    }

    #[test]
    fn other_messages_are_not_shortened() {
        let (sender, to) = (identity("a", 5), Peer::new(identity("b", 6)));
        let renewed = Identity { bump: 1, ..sender.clone() };
        for (sender, to, message) in [
            (&sender, &to, Message::Ping(7)),
            (&sender, &to, Message::Gossip),
            (&sender, &to, Message::IndirectAck { target: to.clone(), probe_number: 7 }),
            (&renewed, &to, Message::Ack(7)),
        ] {
            let full = packet(sender, to, message);
            assert_eq!(ShortProbes::default().shorten(to, &full), full);
            assert_eq!(expand(&full, known(sender)).as_deref(), Some(&full[..]));
        }
    }
}
