//! The leader forgets old deletions (R22), so that the store stays small however many keys are created and deleted.
//!
//! A deletion costs about 100 bytes. It is kept so that a member that was away does not bring the old value back.
//! A *horizon* replaces old deletions: one stamp for all of them, in the register of the voters.
//! The leader takes three steps:
//!
//! 1. When enough deletions are kept, the leader notes the stamp H of its newest batch, and writes every register that has
//!    a value and a stamp up to H again, under newer stamps, batch by batch. It waits until all of this, and all up to H, is
//!    committed. Now every register with a value has a stamp above H on a majority.
//! 2. It writes `upto = H`. From here on, every register with a stamp up to H is old or deleted. A store accepts no
//!    such register any more, and a claimant that merges stores counts it as deleted ([`registers::delete_below_horizon`]).
//! 3. When that is committed, it writes `forgotten = H`. A store that accepts this removes its registers with stamps up
//!    to H in the same transaction.
//!
//! # Why no value is lost
//!
//! Let *w* be the newest committed write of a key that has a value, and H any horizon that was ever written. When H was
//! written, the newest committed write of that key was a deletion, or above H by step 1. Later writes are above H as
//! well: they have a higher number or a later epoch. A write of an earlier epoch that the recovery (R8) did not find is
//! never committed. So *w* is above every horizon, and no horizon removes it. This includes a horizon on only one disk.
//!
//! # Why no deletion comes back
//!
//! Let *d* be a committed deletion, and let a claimant merge a majority. Either a store in it has the key at or above *d*, and the
//! highest stamp wins as always. Or the store that is in both majorities has removed the key, because of a `forgotten`
//! F at or above *d*. Then a register with `upto = F` was committed before (step 3), so the merge finds this register
//! or a newer one. A newer one has no lower horizon, because every later leader has found the older one too (I4), and
//! leaders only raise the horizon. So every write older than *d* is below that horizon and counts as deleted.
//!
//! Steps 2 and 3 must not be one write. Otherwise a store could remove what others still have, with a horizon that is
//! on no majority. A leader that never found this horizon could then give the store an older one.
//!
//! # Agents that know no horizon
//!
//! As a leader, such an agent would bring old values back. But it cannot read a register of voters with a horizon, and
//! an agent that cannot read the newest voters among its grants does not win (R7). Once anything is forgotten, every
//! majority of grants includes that register. As a voter, such an agent does no harm. The leader writes the first
//! horizon only when the cluster version allows it and all voters know horizons, so that all of them can still lead.
//!
//! # Not here
//!
//! Mode `alive`. It has no majorities, so the proofs above do not hold, and nothing is forgotten.

use std::ops::Bound::{Excluded, Unbounded};

use quorate_proto::message::{Horizon, Put, VOTERS_KEY};
use quorate_proto::{MemberId, Seq, Stamp};

use super::writes::Writes;
use crate::Feature;
use crate::leadership::node::Node;
use crate::leadership::voters;
use crate::leadership::{Rule, registers, version};
use crate::output::Event;
use crate::settings::LeadershipMode;

/// Registers that are written again in one batch.
const BATCH_KEYS: usize = 500;

/// How far the leader is with forgetting old deletions.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Forgetting(Option<Progress>);

/// The progress of forgetting. Each step waits until the writes before it are committed.
#[derive(Debug, Clone, Hash)]
struct Progress {
    /// H.
    upto: Stamp,
    stage: Stage,
    /// The next step begins when everything up to this batch is committed.
    after: Seq,
    /// How many tombstones there were at the start.
    keys: usize,
}

#[derive(Debug, Clone, Hash)]
enum Stage {
    /// Registers with values are written again. This is done up to this key.
    Rewrite(String),
    /// The horizon is written.
    Announce,
    /// The registers below it are removed.
    Forget,
    Done,
}

impl Forgetting {
    /// Makes all steps that are possible now, up to the next write. The caller must write that batch at once. `raising`: see
    /// [`version::stored`].
    pub(crate) fn next_batch(&mut self, node: &mut Node, writes: &Writes, raising: Option<u8>) -> Option<Vec<Put>> {
        if self.0.is_none() {
            self.0 = Progress::begin(node, writes, raising);
        }
        loop {
            let progress = self.0.as_mut().filter(|progress| writes.committed >= progress.after)?;
            let upto = progress.upto;
            let (batch, next) = match &progress.stage {
                Stage::Rewrite(key) => {
                    let (entries, key) = next_to_rewrite(node, key, upto);
                    if entries.is_empty() {
                        (progress.stage, progress.after) = (Stage::Announce, writes.last);
                        continue;
                    }
                    (entries, Stage::Rewrite(key))
                }
                Stage::Announce => {
                    let forgotten =
                        if node.keeps(Rule::HorizonFirst) { node.acceptor.horizon().forgotten } else { upto };
                    (vec![announcement(node, writes, Horizon { upto, forgotten })?], Stage::Forget)
                }
                Stage::Forget => (vec![announcement(node, writes, Horizon { upto, forgotten: upto })?], Stage::Done),
                Stage::Done => {
                    node.outputs.event(Event::Forgot { keys: progress.keys });
                    self.0 = None;
                    return None;
                }
            };
            (progress.stage, progress.after) = (next, writes.next_stamp().seq);
            return Some(batch);
        }
    }
}

impl Progress {
    /// Begins to forget, if there are enough deletions and every voter could still lead afterwards.
    fn begin(node: &Node, writes: &Writes, raising: Option<u8>) -> Option<Self> {
        let keys = node.acceptor.deleted();
        if keys < node.rules.forget_above() || node.voting.mode == LeadershipMode::Alive || !node.rules.knows_horizon()
        {
            return None;
        }
        let knows =
            |id: &MemberId| node.me.id == *id || node.peers.get(id).is_some_and(|peer| peer.versions.has_horizon());
        let begun = node.acceptor.horizon() != Horizon::default();
        let is_allowed = version::in_force(node, raising) >= Feature::Forgetting.since();
        if !(begun || is_allowed && node.voters().iter().all(|voter| knows(&voter.id))) {
            return None;
        }
        let stage = if node.keeps(Rule::RewriteFirst) { Stage::Rewrite(String::new()) } else { Stage::Announce };
        Some(Self { upto: Stamp { epoch: writes.epoch, seq: writes.last }, stage, after: writes.last, keys })
    }
}

/// The next registers after this key with a value and a stamp up to the horizon, at most one batch; their last key.
fn next_to_rewrite(node: &Node, after: &str, upto: Stamp) -> (Vec<Put>, String) {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (key, (stamp, value)) in node.acceptor.registers().range::<str, _>((Excluded(after), Unbounded)) {
        if *stamp > upto || value.is_none() || key == VOTERS_KEY {
            continue;
        }
        let size = registers::weight(key, value.as_ref());
        if !entries.is_empty() && (bytes + size > node.rules.batch_bytes() || entries.len() == BATCH_KEYS) {
            break;
        }
        bytes += size;
        entries.push(Put { key: key.clone(), value: value.clone() });
    }
    let last = entries.last().map_or_else(|| after.to_owned(), |put| put.key.clone());
    (entries, last)
}

/// The register of the voters with this horizon. `None` while a change of the voters is under way (R18).
fn announcement(node: &Node, writes: &Writes, horizon: Horizon) -> Option<Put> {
    let is_committed = |stamp: &Stamp| stamp.epoch == writes.epoch && stamp.seq <= writes.committed;
    let (_, voters) = node.acceptor.voters().filter(|(stamp, _)| is_committed(stamp))?;
    voters::put(voters, horizon)
}

#[cfg(test)]
mod tests;
