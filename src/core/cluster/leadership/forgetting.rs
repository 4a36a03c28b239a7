//! The leader forgets old deletions (R22), so that the store stays small however many keys are created and deleted.
//!
//! A deletion is kept so that a member that was away does not bring the old value back. A *horizon* replaces old
//! deletions: one stamp for all of them, in the register of the voters. The leader takes three steps:
//!
//! 1. When enough deletions are kept, the leader notes the stamp H of its newest batch, and writes every register that has
//!    a value and a stamp up to H again, under newer stamps, batch by batch. It waits until all of this, and all up to H, is
//!    committed. Now every register with a value has a stamp above H on a majority.
//! 2. It writes `upto = H`. From here on, every register with a stamp up to H is old or deleted. A store accepts no
//!    such register any more, and a claimant that merges stores counts it as deleted ([`super::registers::delete_below_horizon`]).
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

use quorate_proto::message::{Horizon, Put, VOTERS_KEY, Value, encode_voters};
use quorate_proto::{MemberId, Seq, Stamp};

use super::{Leadership, Role, Rule, registers};
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::{Feature, Now};

/// Registers that are written again in one batch.
const BATCH_KEYS: usize = 500;

/// The progress of forgetting. Each step waits until the writes before it are committed.
#[derive(Debug, Clone, Hash)]
pub(super) struct Forgetting {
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

impl Leadership {
    /// Makes all steps that are possible now.
    pub(super) fn forget_deleted(&mut self, now: Now) {
        while self.forget_next(now) {}
    }

    fn forget_next(&mut self, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        if !leading.is_active() || leading.hand_over.is_some() || self.storage.disk.is_full() {
            return false;
        }
        let Some(forgetting) = leading.writes.forgetting.clone() else { return self.begin_to_forget() };
        if leading.writes.committed < forgetting.after {
            return false;
        }
        match forgetting.stage {
            Stage::Rewrite(ref key) => {
                let (entries, key) = self.next_to_rewrite(key, forgetting.upto);
                if entries.is_empty() {
                    return self.go_on(Stage::Announce);
                }
                self.write_batch(entries, None, now);
                self.go_on(Stage::Rewrite(key))
            }
            Stage::Announce => {
                let keeps_waiting = self.keeps(Rule::HorizonFirst);
                let forgotten = if keeps_waiting { self.acceptor.horizon().forgotten } else { forgetting.upto };
                self.announce(Horizon { upto: forgetting.upto, forgotten }, now) && self.go_on(Stage::Forget)
            }
            Stage::Forget => {
                let horizon = Horizon { upto: forgetting.upto, forgotten: forgetting.upto };
                self.announce(horizon, now) && self.go_on(Stage::Done)
            }
            Stage::Done => {
                if let Role::Leading(leading) = &mut self.role {
                    leading.writes.forgetting = None;
                }
                self.event(Event::Forgot { keys: forgetting.keys });
                false
            }
        }
    }

    /// Begins to forget, if there are enough deletions and every voter could still lead afterwards.
    fn begin_to_forget(&mut self) -> bool {
        let keys = self.acceptor.deleted();
        if keys < self.settings.rules.forget_above()
            || self.settings.voting.mode == LeadershipMode::Alive
            || !self.settings.rules.knows_horizon()
        {
            return false;
        }
        let knows = |id: &MemberId| {
            self.me.id == *id || self.members.peers.get(id).is_some_and(|peer| peer.versions.has_horizon())
        };
        let begun = self.acceptor.horizon() != Horizon::default();
        let is_allowed = self.version() >= Feature::Forgetting.since();
        if !(begun || is_allowed && self.voters().iter().all(|voter| knows(&voter.id))) {
            return false;
        }
        let stage = if self.keeps(Rule::RewriteFirst) { Stage::Rewrite(String::new()) } else { Stage::Announce };
        if let Role::Leading(leading) = &mut self.role {
            let upto = Stamp { epoch: leading.epoch, seq: leading.writes.last };
            leading.writes.forgetting = Some(Forgetting { upto, stage, after: leading.writes.last, keys });
        }
        true
    }

    /// The next stage begins when everything that is written by now is committed.
    fn go_on(&mut self, stage: Stage) -> bool {
        if let Role::Leading(leading) = &mut self.role
            && let Some(forgetting) = &mut leading.writes.forgetting
        {
            forgetting.stage = stage;
            forgetting.after = leading.writes.last;
        }
        true
    }

    /// The next registers after this key with a value and a stamp up to the horizon, at most one batch; their last key.
    fn next_to_rewrite(&self, after: &str, upto: Stamp) -> (Vec<Put>, String) {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (key, (stamp, value)) in self.acceptor.registers().range::<str, _>((Excluded(after), Unbounded)) {
            if *stamp > upto || value.is_none() || key == VOTERS_KEY {
                continue;
            }
            let size = registers::weight(key, value.as_ref());
            if !entries.is_empty() && (bytes + size > self.settings.rules.batch_bytes() || entries.len() == BATCH_KEYS)
            {
                break;
            }
            bytes += size;
            entries.push(Put { key: key.clone(), value: value.clone() });
        }
        let last = entries.last().map_or_else(|| after.to_owned(), |put| put.key.clone());
        (entries, last)
    }

    /// Writes the register of the voters with this horizon, but not while a change of the voters is under way (R18).
    fn announce(&mut self, horizon: Horizon, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        let Some((stamp, voters)) = self.acceptor.voters() else { return false };
        if stamp.epoch != leading.epoch || stamp.seq > leading.writes.committed {
            return false;
        }
        let Ok(value) = encode_voters(voters, horizon) else { return false };
        self.write_batch(vec![Put { key: VOTERS_KEY.to_owned(), value: Some(Value::Inline(value)) }], None, now);
        true
    }
}

#[cfg(test)]
mod tests;
