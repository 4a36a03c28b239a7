//! Decides which voters are eligible, and therefore which one should be the leader (see eligibility in
//! docs/internals/protocol.md).
//!
//! The leader compares the voters' reports, including its own. It flags a voter as ineligible if that voter can run
//! fewer tasks than another. Each flag is replicated, so all agents rank the same candidates last, even after the
//! leader dies. A leader that flags itself transfers leadership.
//!
//! Voters are ranked on a single scale, and leadership only moves up that scale. A fault that all voters share
//! therefore neither causes nor prevents a transfer. Leadership could only rotate if being the leader causes the fault,
//! and `rotation` prevents that. Among the best voters, `ties` chooses one when that interrupts no run.
//!
//! No safety rule depends on this module.

mod rotation;
mod shortfall;
mod ties;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;
use tracing::warn;

use self::rotation::Rotation;
use self::shortfall::{Shortfall, shortfalls};
use self::ties::Ties;
use crate::cluster::View;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::definition::spec::Executors;
use crate::health::{Eligibility, EligibilityReport};
use crate::records::Resignations;
use crate::registry::TaskRegistry;
use crate::task::TaskName;

/// How long one voter must be eligible while another is not before the leader acts. Agents detect the start and end of
/// a shared outage at different times, but within this interval.
const STABILIZATION_PERIOD: Duration = Duration::from_secs(10);
/// A voter's ineligible flag is cleared once it has been eligible for [`STABILIZATION_PERIOD`]. That delay doubles for
/// each recovery within this window.
const FLAP_WINDOW: Duration = Duration::from_mins(30);
/// The maximum number of times that the recovery delay doubles.
const DOUBLINGS_MAX: usize = 5;

/// An action returned by [`EligibilityTracker::decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum EligibilityDecision {
    MarkIneligible(MemberId),
    MarkEligible(MemberId),
    /// Store the updated resignation record of this leader, which is about to transfer leadership.
    StoreResignations(Resignations),
    RemoveResignations(MemberId),
    /// Transfer leadership to this voter. The preceding changes to the ineligible flags make it the first candidate.
    TransferLeadership(MemberId),
}

/// How a voter compares with the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Rank {
    /// The voter has not reported its eligibility.
    #[default]
    Unknown,
    /// No other voter can run more tasks.
    Best,
    /// Another voter can run more tasks, or this one would probably fail again as the leader.
    Outranked,
}

/// A voter's eligibility and rank according to the latest reports.
#[derive(Debug, Clone, Copy, Default)]
struct VoterRanking {
    eligibility: Eligibility,
    rank: Rank,
    /// When `eligibility` or `rank` last changed.
    changed_at: Duration,
}

impl VoterRanking {
    /// Whether the voter has had this rank for at least this long.
    fn has_had_rank_for(&self, rank: Rank, length: Duration, now: Duration) -> bool {
        self.rank == rank && now >= self.changed_at + length
    }
}

/// The leader's ranking of the voters, and which of them are flagged as ineligible.
#[derive(Debug, Default)]
pub(super) struct EligibilityTracker {
    /// The live voters that can become the leader.
    voters: BTreeMap<MemberId, VoterRanking>,
    flagged_ineligible: BTreeSet<MemberId>,
    /// Whether this leader has decided to transfer leadership.
    is_transferring: bool,
    /// When this process cleared each voter's ineligible flag, across all its leadership terms.
    recoveries: Vec<(MemberId, Duration)>,
    rotation: Rotation,
    ties: Ties,
    /// Whether this leader has logged that it keeps leadership despite its fault.
    has_warned_no_successor: bool,
}

impl EligibilityTracker {
    /// Loads the voters that previous leaders flagged as ineligible.
    pub(super) fn restore(&mut self, flagged: BTreeSet<MemberId>) {
        self.flagged_ineligible = flagged;
    }

    /// Loads the resignations that previous leaders stored.
    pub(super) fn restore_resignations(&mut self, resignations: BTreeMap<MemberId, Resignations>) {
        self.rotation.restore(resignations);
    }

    /// Clears the reports and ineligible flags at the end of a leadership term.
    pub(super) fn end(&mut self) {
        *self = Self { recoveries: std::mem::take(&mut self.recoveries), ..Self::default() };
    }

    pub(super) fn is_flagged_ineligible(&self, member: &MemberId) -> bool {
        self.flagged_ineligible.contains(member)
    }

    /// Whether a voter is flagged as ineligible, or will be unless its reports change.
    pub(super) fn is_passed_over(&self, member: &MemberId) -> bool {
        self.is_flagged_ineligible(member) || self.voter(member).rank == Rank::Outranked
    }

    /// Whether a voter's ineligible flag will be cleared unless its reports change.
    pub(super) fn is_recovering(&self, member: &MemberId) -> bool {
        let voter = self.voter(member);
        let is_best = voter.rank == Rank::Best && self.drawback(member).is_none();
        self.is_flagged_ineligible(member) && is_best && voter.eligibility != Eligibility::Ineligible
    }

    /// Whether this leader is the only voter that is not known to be ineligible. A report is considered even before the
    /// voter is flagged as ineligible. A voter that passes its health checks is eligible, even if it cannot run some
    /// individual tasks.
    pub(super) fn is_last_eligible(&self, me: &MemberId) -> bool {
        let is_ineligible = |member: &MemberId| match self.voter(member) {
            VoterRanking { eligibility: Eligibility::Ineligible, .. } => true,
            VoterRanking { rank: Rank::Outranked, .. } => false,
            _ => self.is_flagged_ineligible(member),
        };
        let mut others = self.voters.keys().filter(|member| *member != me).peekable();
        !is_ineligible(me) && others.peek().is_some() && others.all(is_ineligible)
    }

    /// Ranks the voters by their reports. A voter without a report is treated as [`Eligibility::Unknown`].
    /// `task_exists` checks whether the cluster has a task, because agents also report tasks that are only in their own
    /// configuration.
    pub(super) fn record_reports(
        &mut self,
        reports: &BTreeMap<MemberId, EligibilityReport>,
        executors: Executors,
        task_exists: impl Fn(&str) -> bool,
        view: &View,
        now: Duration,
    ) {
        let previous_voters = std::mem::take(&mut self.voters);
        if view.mode != LeadershipMode::Quorum {
            return;
        }
        let candidates = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent);
        let live_ids = candidates.filter(|it| it.state == MemberState::Alive).map(|it| &it.id);
        let voter_reports = live_ids.clone().filter_map(|id| reports.get_key_value(id));
        let shortfalls = shortfalls(voter_reports, &view.observer, executors, task_exists);
        let local_report = reports.get(&view.observer).cloned().unwrap_or_default();
        let best = self.best_voters(&shortfalls, local_report, &view.observer, now);
        let tied = reports.iter().filter(|(id, _)| best.contains(*id)).collect_map();
        self.ties.record_reports(&tied, &self.flagged_ineligible, executors, view, now);
        for id in live_ids {
            let eligibility = reports.get(id).map_or_default(|report| report.eligibility);
            let rank = match shortfalls.get(id) {
                None => Rank::Unknown,
                Some(_) if best.contains(id) => Rank::Best,
                Some(_) => Rank::Outranked,
            };
            let unchanged =
                previous_voters.get(id).filter(|previous| previous.eligibility == eligibility && previous.rank == rank);
            self.voters.insert(
                id.clone(),
                VoterRanking { eligibility, rank, changed_at: unchanged.map_or(now, |previous| previous.changed_at) },
            );
        }
    }

    /// Returns the voters that can do the most work, excluding those that would probably fail again as the leader.
    fn best_voters(
        &mut self,
        shortfalls: &BTreeMap<&MemberId, Shortfall>,
        local_report: EligibilityReport,
        me: &MemberId,
        now: Duration,
    ) -> BTreeSet<MemberId> {
        let is_outperformed = shortfalls.get(me) > shortfalls.values().min();
        self.rotation.record_own_report(local_report, is_outperformed, now);
        let trusted = shortfalls.iter().filter(|(id, _)| !self.rotation.distrusts(id, me, now));
        let min_shortfall = trusted.clone().map(|(_, shortfall)| shortfall).min();
        let best = trusted.filter(|(_, it)| Some(*it) == min_shortfall).map(|(id, _)| (*id).clone()).collect_set();
        if is_outperformed && best.contains(me) && !std::mem::replace(&mut self.has_warned_no_successor, true) {
            warn!(
                "this agent stays the leader despite its fault, because the other eligible voters also failed as leaders"
            );
        }
        best
    }

    /// Whether a returning member with a lower ID must wait before it gets leadership back.
    pub(super) fn may_be_ineligible(&self, member: &MemberId, view: &View) -> bool {
        let voter = self.voter(member);
        // A learner that was just promoted is ranked with the next reports.
        let is_unranked = !self.voters.is_empty() && !self.voters.contains_key(member);
        match voter.rank {
            Rank::Outranked => true,
            Rank::Best => voter.eligibility == Eligibility::Ineligible || self.drawback(member).is_some(),
            Rank::Unknown => is_unranked || self.requires_reports(view),
        }
    }

    /// Returns why another voter that can do the same work is the better leader, as a phrase that follows the name.
    pub(super) fn drawback(&self, member: &MemberId) -> Option<&'static str> {
        self.ties.drawback(member)
    }

    /// Whether a missing report counts against a voter, which is the case if the tasks need a source, Vault or
    /// Terraform.
    pub(super) fn requires_reports(&self, view: &View) -> bool {
        self.voters.get(&view.observer).is_some_and(|local| local.eligibility != Eligibility::Unneeded)
    }

    /// Whether this leader will transfer leadership unless the reports change.
    pub(super) fn expects_transfer(&self, view: &View) -> bool {
        self.voter(&view.observer).rank == Rank::Outranked
    }

    /// Returns the voters to mark eligible or ineligible, and a leadership transfer if this leader must step down.
    pub(super) fn decide(&mut self, view: &View, now: Duration) -> Vec<EligibilityDecision> {
        if self.is_transferring {
            return Vec::new();
        }
        self.recoveries.retain(|(_, at)| now < *at + FLAP_WINDOW);
        let mut flagged = BTreeSet::new();
        let mut successor = None;
        if self.voters.contains_key(&view.observer) {
            flagged = self.next_ineligible_voters(view, now);
            successor = self.choose_successor(&view.observer, &flagged, now);
        }
        self.apply(flagged, successor, view, now)
    }

    /// Returns a leadership transfer if this leader has lost a tie. Call it when that interrupts no run. `avoided` is
    /// the member that an operator asked to step down.
    pub(super) fn break_tie(
        &mut self,
        avoided: Option<&MemberId>,
        view: &View,
        now: Duration,
    ) -> Vec<EligibilityDecision> {
        if self.is_transferring || !self.ties.has_lost(&view.observer, now) {
            return Vec::new();
        }
        let is_better =
            |id: &&MemberId| self.ties.is_winner(id) && !self.is_flagged_ineligible(id) && Some(*id) != avoided;
        let Some(successor) = self.stable_best_voters(now).map(|(id, _)| id).find(is_better).cloned() else {
            return Vec::new();
        };
        self.apply(self.flagged_ineligible.clone(), Some(successor), view, now)
    }

    /// Replaces the ineligible flags, and changes them to make a successor the first candidate.
    fn apply(
        &mut self,
        mut flagged: BTreeSet<MemberId>,
        successor: Option<MemberId>,
        view: &View,
        now: Duration,
    ) -> Vec<EligibilityDecision> {
        if let Some(successor) = &successor {
            let passed_over = self.voters.iter().filter(|(id, it)| *id < successor || it.rank == Rank::Outranked);
            flagged.extend(passed_over.map(|(id, _)| id).chain([&view.observer]).cloned());
            flagged.remove(successor);
        }
        let removed: Vec<MemberId> = self.flagged_ineligible.difference(&flagged).cloned().collect();
        self.recoveries.extend(removed.iter().map(|member| (member.clone(), now)));
        let added = flagged.difference(&self.flagged_ineligible).cloned().map(EligibilityDecision::MarkIneligible);
        let mut decisions: Vec<_> = removed.into_iter().map(EligibilityDecision::MarkEligible).chain(added).collect();
        self.flagged_ineligible = flagged;
        self.is_transferring = successor.is_some();
        decisions.extend(self.rotation.prune_stale(view));
        if self.is_transferring {
            decisions.extend(self.rotation.resign(view));
        }
        decisions.extend(successor.map(EligibilityDecision::TransferLeadership));
        decisions
    }

    fn voter(&self, member: &MemberId) -> VoterRanking {
        self.voters.get(member).copied().unwrap_or_default()
    }

    /// Returns the voters that have been among the best for [`STABILIZATION_PERIOD`], lowest ID first.
    fn stable_best_voters(&self, now: Duration) -> impl Iterator<Item = (&MemberId, &VoterRanking)> {
        self.voters.iter().filter(move |(_, voter)| voter.has_had_rank_for(Rank::Best, STABILIZATION_PERIOD, now))
    }

    /// Whether a voter has been worse than another one for [`STABILIZATION_PERIOD`].
    fn is_outranked(&self, member: &MemberId, now: Duration) -> bool {
        self.voter(member).has_had_rank_for(Rank::Outranked, STABILIZATION_PERIOD, now)
            && self.stable_best_voters(now).next().is_some()
    }

    /// Whether a voter has not reported for [`STABILIZATION_PERIOD`], while another one has passed its checks.
    fn is_silent(&self, member: &MemberId, now: Duration) -> bool {
        self.voter(member).has_had_rank_for(Rank::Unknown, STABILIZATION_PERIOD, now)
            && self.stable_best_voters(now).any(|(_, other)| other.eligibility == Eligibility::Eligible)
    }

    /// Whether a voter that is flagged as ineligible has ranked best and passed its checks for long enough to clear the
    /// flag.
    fn has_recovered(&self, member: &MemberId, me: &MemberId, now: Duration) -> bool {
        let recoveries = self.recoveries.iter().filter(|(id, _)| id == member).count().min(DOUBLINGS_MAX);
        let recovery_delay = if member == me { Duration::ZERO } else { STABILIZATION_PERIOD * (1 << recoveries) };
        let voter = self.voter(member);
        voter.eligibility != Eligibility::Ineligible
            && voter.has_had_rank_for(Rank::Best, recovery_delay, now)
            && (self.ties.is_unbeaten_for(member, recovery_delay, now) || self.is_best_fallback(member, me))
    }

    /// Whether flagging a voter for a lost tie would let one that can do less work take over when this leader fails.
    fn is_best_fallback(&self, member: &MemberId, me: &MemberId) -> bool {
        let is_worse = |(id, it): (&MemberId, &VoterRanking)| it.rank != Rank::Best && self.is_flagged_ineligible(id);
        self.voters.range::<MemberId, _>(..member).any(is_worse)
            && !self.voters.keys().any(|id| id != me && self.ties.is_winner(id))
    }

    /// Returns the voters to flag as ineligible: those that have not recovered, plus followers that are now outranked,
    /// are not reporting or have lost a tie. A voter that is down stays flagged.
    fn next_ineligible_voters(&self, view: &View, now: Duration) -> BTreeSet<MemberId> {
        let me = &view.observer;
        let is_voter = |member: &MemberId| view.members.iter().any(|it| it.id == *member && it.voter);
        let still_flagged =
            self.flagged_ineligible.iter().filter(|member| is_voter(member) && !self.has_recovered(member, me, now));
        let followers = self.voters.keys().filter(|member| *member != me);
        let newly_flagged = followers.filter(|member| {
            self.is_outranked(member, now)
                || self.is_silent(member, now)
                || self.ties.has_lost(member, now) && !self.is_best_fallback(member, me)
        });
        still_flagged.chain(newly_flagged).cloned().collect_set()
    }

    /// If this leader is outranked, returns the best voter with the lowest ID.
    fn choose_successor(&self, me: &MemberId, flagged: &BTreeSet<MemberId>, now: Duration) -> Option<MemberId> {
        if !self.is_outranked(me, now) {
            return None;
        }
        let unflagged = self.voters.iter().filter(|(id, voter)| voter.rank == Rank::Best && !flagged.contains(*id));
        let candidates = unflagged.chain(self.stable_best_voters(now)).map(|(id, _)| id);
        candidates.min_by_key(|id| (flagged.contains(*id), self.drawback(id).is_some())).cloned()
    }
}

/// Returns the tasks that each member should execute only if no other member can, including those on a device to which
/// its route is still broken.
pub(super) fn tasks_to_place_elsewhere(
    reports: &BTreeMap<MemberId, EligibilityReport>,
    registry: &TaskRegistry,
) -> BTreeMap<MemberId, BTreeSet<TaskName>> {
    let tasks_of = |report: &EligibilityReport| {
        let mut tasks = report.tasks_to_avoid();
        let broken_routes = &report.drawbacks.broken_routes;
        if !broken_routes.is_empty() {
            let uses_route = |name: &TaskName| {
                registry.revision(name).is_some_and(|it| !it.spec.run.rollout.targets.is_disjoint(broken_routes))
            };
            tasks.extend(registry.names().into_iter().filter(uses_route));
        }
        tasks
    };
    reports.iter().map(|(id, report)| (id.clone(), tasks_of(report))).collect_map()
}

#[cfg(test)]
mod tests;
