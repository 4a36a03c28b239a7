//! Breaks ties between voters that can do the same work: a slow disk, or a route to a device that was broken before the
//! device went down for everyone.
//!
//! Neither keeps an agent from running a task now. So they have their own, longer timer, and never change a voter's
//! rank or delay a transfer away from a leader that cannot work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use crate::cluster::View;
use crate::definition::spec::Executors;
use crate::health::{Drawbacks, EligibilityReport};

/// How long a voter must lose a tie before the leader acts. An idle agent tests its disk every 15 s, so agents notice the
/// start and the end of a shared slowdown within this interval.
const TIE_PERIOD: Duration = Duration::from_secs(30);

/// How a voter compares with those that can do as much work.
#[derive(Debug, Clone, Copy, Default)]
struct Standing {
    /// What makes another voter the better leader, as a phrase that follows the voter's name.
    drawback: Option<&'static str>,
    /// When the voter began or ceased to lose the tie.
    changed_at: Duration,
    /// Whether the voter was passed over for a disk that is still slow. It stays behind if the others slow down too.
    was_slow_first: bool,
    can_replicate: bool,
}

/// The standing of the voters in the latest reports.
#[derive(Debug, Default)]
pub(super) struct Ties {
    standings: BTreeMap<MemberId, Standing>,
}

impl Ties {
    /// Compares the `tied` voters.
    pub(super) fn record_reports(
        &mut self,
        tied: &BTreeMap<&MemberId, &EligibilityReport>,
        flagged: &BTreeSet<MemberId>,
        executors: Executors,
        view: &View,
        now: Duration,
    ) {
        let has_fast_disk = tied.values().any(|report| !report.drawbacks.has_slow_disk);
        let score = |id: &MemberId, drawbacks: &Drawbacks| {
            let routes = if executors == Executors::Leader { drawbacks.broken_routes.len() } else { 0 };
            let is_first = self.standing(id).was_slow_first || has_fast_disk && flagged.contains(id);
            // Under a faster leader, the Consul witness would stop listing the slow voter, which costs the tolerance.
            let is_slow = drawbacks.has_slow_disk && view.consul_witness.is_none();
            (routes, is_slow, is_slow && is_first)
        };
        let scores: BTreeMap<_, _> = tied.iter().map(|(id, report)| (*id, score(id, &report.drawbacks))).collect_map();
        let usable = scores.iter().filter(|(id, _)| view.can_replicate(id));
        let best = usable.map(|(_, score)| score).min();
        let standing = |id: &MemberId, score @ (routes, _, was_slow_first): (usize, bool, bool)| {
            let drawback = best.filter(|best| score > **best).map(|(fewest_routes, ..)| {
                if routes > *fewest_routes {
                    "has not reached a device since its route broke"
                } else {
                    "has a slow disk"
                }
            });
            let unchanged = self.standings.get(id).filter(|it| it.drawback.is_some() == drawback.is_some());
            let changed_at = unchanged.map_or(now, |it| it.changed_at);
            Standing { drawback, changed_at, was_slow_first, can_replicate: view.can_replicate(id) }
        };
        self.standings = scores.iter().map(|(id, score)| ((*id).clone(), standing(id, *score))).collect_map();
    }

    fn standing(&self, voter: &MemberId) -> Standing {
        self.standings.get(voter).copied().unwrap_or_default()
    }

    /// Returns why a voter loses the tie at the moment.
    pub(super) fn drawback(&self, voter: &MemberId) -> Option<&'static str> {
        self.standing(voter).drawback
    }

    /// Whether a voter is among the best, can replicate, and has no drawback that the others lack.
    pub(super) fn is_winner(&self, voter: &MemberId) -> bool {
        self.standings.get(voter).is_some_and(|it| it.drawback.is_none() && it.can_replicate)
    }

    /// Whether a voter has lost the tie for long enough to be passed over.
    pub(super) fn has_lost(&self, voter: &MemberId, now: Duration) -> bool {
        self.drawback(voter).is_some() && now >= self.standing(voter).changed_at + TIE_PERIOD
    }

    /// Whether a voter has not lost the tie for at least this long.
    pub(super) fn is_unbeaten_for(&self, voter: &MemberId, length: Duration, now: Duration) -> bool {
        self.standings.get(voter).is_none_or(|it| it.drawback.is_none() && now >= it.changed_at + length)
    }
}
