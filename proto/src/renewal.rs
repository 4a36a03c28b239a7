//! The short form of a renewal, for a voter that acknowledged the previous one. These are most of an idle leader's
//! traffic.
//!
//! The full message identifies its cluster and sender with 48 random bytes. The receiver already knows them, because it
//! promised the epoch to exactly one process, so an 8-byte tag replaces them. A receiver in another cluster, or without
//! a promise to this process, computes a different tag and drops the datagram. The sender then falls back to the full
//! form, because it uses the short form only after an acknowledged renewal.

use crate::ClusterId;
use crate::codec::{self, CodecError};
use crate::message::{Body, Header, Message, Process, Renewal};

const TAG_CONTEXT: &str = "quorate 2026 v2 renewal";

impl Renewal {
    /// Returns the compact encoding of a lease renewal, or `None` for any other message.
    pub fn from_message(message: &Message) -> Option<Self> {
        let Body::Renew { epoch, round, committed } = message.body else { return None };
        let Header { cluster, from, voters, commits } = &message.header;
        let tag = tag(*cluster, from).ok()?;
        Some(Self { tag, voters: *voters, commits: *commits, epoch, round, committed })
    }

    /// Reconstructs the full message if the tag matches this cluster and process.
    pub fn expand(&self, cluster: Option<ClusterId>, from: &Process) -> Option<Message> {
        if tag(cluster, from).ok()? != self.tag {
            return None;
        }
        let header = Header { cluster, from: from.clone(), voters: self.voters, commits: self.commits };
        let body = Body::Renew { epoch: self.epoch, round: self.round, committed: self.committed };
        Some(Message { header, body })
    }
}

/// Returns the hash that identifies the cluster and sender in a compact renewal.
fn tag(cluster: Option<ClusterId>, from: &Process) -> Result<[u8; 8], CodecError> {
    let mut tag = [0; 8];
    tag.copy_from_slice(&blake3::derive_key(TAG_CONTEXT, &codec::encode(&(cluster, from.clone()))?)[..8]);
    Ok(tag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Commits, Round};
    use crate::{BootNonce, Epoch, Instance, MemberId, Seq, WriteVersion};

    fn process(id: &str, boot: u8) -> Process {
        Process { id: MemberId::new(id).unwrap(), instance: Instance([7; 16]), boot: BootNonce([boot; 16]) }
    }

    fn message(body: Body) -> Message {
        let voters = WriteVersion { epoch: Epoch(7), seq: Seq(1) };
        let commits = Commits { at_startup: 40, current: 300 };
        Message { header: Header { cluster: Some(ClusterId([1; 16])), from: process("a", 1), voters, commits }, body }
    }

    #[test]
    fn a_short_renewal_expands_to_the_original_message() {
        let whole = message(Body::Renew { epoch: Epoch(7), round: Round(300), committed: Seq(9) });
        let brief = Renewal::from_message(&whole).unwrap();
        assert_eq!(brief.expand(whole.header.cluster, &whole.header.from), Some(whole.clone()));
        let size = |bytes: Result<Vec<u8>, CodecError>| bytes.unwrap().len();
        assert_eq!(size(codec::encode(&brief)) + 44, size(codec::encode(&whole)), "the short form saves bytes");
    }

    #[test]
    fn a_short_renewal_does_not_expand_for_another_process_or_cluster() {
        let whole = message(Body::Renew { epoch: Epoch(7), round: Round(300), committed: Seq(9) });
        let brief = Renewal::from_message(&whole).unwrap();
        let cluster = whole.header.cluster;
        for (cluster, from) in [
            (cluster, process("a", 2)),
            (cluster, process("b", 1)),
            (Some(ClusterId([2; 16])), process("a", 1)),
            (None, process("a", 1)),
        ] {
            assert_eq!(brief.expand(cluster, &from), None, "{cluster:?} {from:?}");
        }
    }

    #[test]
    fn only_renewals_have_a_short_form() {
        assert_eq!(Renewal::from_message(&message(Body::PreClaim { epoch: Epoch(7), round: Round(1) })), None);
    }
}
