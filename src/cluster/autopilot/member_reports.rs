//! What a leader collects about the other members: their reports, and which of them have stopped storing writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::autopilot::{Cause, Fault, MemberReport};
use quorate_proto::message::Voter;
use quorate_proto::{Instance, MemberId, Seq};

use crate::collections::Collect as _;

/// The observations of one leadership term.
#[derive(Debug, Default)]
pub(super) struct MemberReports {
    /// The time until which each data directory is considered new.
    new_until: BTreeMap<Instance, Duration>,
    /// The members whose last report says that they reach the voters.
    verified: BTreeSet<Instance>,
    /// The faults that each member has reported, and when that report expires.
    reported_faults: BTreeMap<MemberId, (Vec<Fault>, Duration)>,
    /// The members that are missing committed writes, each with its last stored batch and when it stopped there.
    lagging: BTreeMap<MemberId, (Seq, Duration)>,
}

impl MemberReports {
    pub(super) fn handle_report(
        &mut self,
        from: &Voter,
        leader: &MemberId,
        report: MemberReport,
        ttl: Duration,
        now: Duration,
    ) {
        self.new_until.insert(from.instance, now + Duration::from_millis(report.new_for_ms.into()));
        if report.reaches_voters {
            self.verified.insert(from.instance);
        } else {
            self.verified.remove(&from.instance);
        }
        let network_causes = report.unreachable.into_iter().map(|(peer, protocol)| (peer, Cause::Network(protocol)));
        let causes = network_causes.chain(report.disk_full.then(|| (leader.clone(), Cause::Storage)));
        let faults = causes.map(|(peer, cause)| Fault { member: from.id.clone(), peer, cause }).collect();
        self.reported_faults.insert(from.id.clone(), (faults, now + ttl));
    }

    /// Records the lagging members, each with its last batch, and prunes expired entries.
    pub(super) fn advance<'a>(&mut self, lagging: impl Iterator<Item = (&'a MemberId, Seq)>, now: Duration) {
        self.new_until.retain(|_, expires_at| now < *expires_at);
        self.reported_faults.retain(|_, (faults, expires_at)| now < *expires_at && !faults.is_empty());
        let previous = std::mem::take(&mut self.lagging);
        for (id, batch) in lagging {
            let unchanged = previous.get(id).copied().filter(|(last_batch, _)| *last_batch == batch);
            self.lagging.insert(id.clone(), unchanged.unwrap_or((batch, now)));
        }
    }

    pub(super) fn new_members(&self) -> BTreeSet<Instance> {
        self.new_until.keys().copied().collect_set()
    }

    pub(super) fn reaches_voters(&self, member: Instance) -> bool {
        self.verified.contains(&member)
    }

    pub(super) fn reported_faults(&self) -> impl Iterator<Item = Fault> {
        self.reported_faults.values().flat_map(|(faults, _)| faults).cloned()
    }

    /// Returns the lagging members that have made no progress within their timeout.
    pub(super) fn stalled(
        &self,
        timeout: impl Fn(&MemberId) -> Duration,
        now: Duration,
    ) -> impl Iterator<Item = &MemberId> {
        self.lagging
            .iter()
            .filter(move |(id, (_, stalled_since))| now >= *stalled_since + timeout(id))
            .map(|(id, _)| id)
    }
}
