//! Stops leadership from rotating when a fault follows the leader.
//!
//! Only the leader watches sources and starts runs, so only the leader hits a connection, rate or open-file limit.
//! Every follower then looks healthier than the leader, including the one that just resigned for the same reason. So
//! each resignation is stored with its symptoms, and later leaders *distrust* that voter's healthy report for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::MemberId;

use super::{EligibilityDecision, EligibilityReport, STABILIZATION_PERIOD};
use crate::cluster::View;
use crate::records::Resignations;

/// A leader that fails before it has been healthy for this long probably inherited the fault with the leadership.
const FAULT_ONSET_WINDOW: Duration = Duration::from_secs(20);
/// A leader that stays healthy for this long proves that leadership does not cause the fault. Its next fault is a new
/// incident.
const PROVEN_HEALTHY_AFTER: Duration = Duration::from_mins(10);
/// Each further resignation multiplies the backoff by this.
const BACKOFF_FACTOR: u32 = 4;
/// A fault that appeared on becoming the leader increases the backoff as much as this many additional resignations.
const INHERITED_WEIGHT: u32 = 2;

/// The stored resignations, and this leader's own health during its epoch.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    resignations: BTreeMap<MemberId, Resignations>,
    own_report: EligibilityReport,
    /// Whether another voter reports that it can do more than this leader.
    is_outperformed: bool,
    leading_since: Option<Duration>,
    healthy_since: Option<Duration>,
    longest_healthy: Duration,
}

impl Rotation {
    /// Loads the resignation records of previous leaders.
    pub(super) fn restore(&mut self, resignations: BTreeMap<MemberId, Resignations>) {
        self.resignations = resignations;
    }

    pub(super) fn record_own_report(&mut self, report: EligibilityReport, is_outperformed: bool, now: Duration) {
        self.leading_since.get_or_insert(now);
        if is_outperformed || report.failures.hit_limit {
            self.healthy_since = None;
        } else {
            let since = *self.healthy_since.get_or_insert(now);
            self.longest_healthy = self.longest_healthy.max(now.saturating_sub(since));
        }
        (self.own_report, self.is_outperformed) = (report, is_outperformed);
    }

    /// Whether a follower would probably fail again as the leader, whatever it reports now.
    pub(super) fn distrusts(&self, follower: &MemberId, local_id: &MemberId, now: Duration) -> bool {
        let record = self.resignations.get(follower).filter(|_| follower != local_id);
        let time_as_leader = now.saturating_sub(self.leading_since.unwrap_or(now));
        record.is_some_and(|record| time_as_leader < self.distrust_period(record, local_id))
    }

    /// Returns how long this leader withholds leadership from the voter with this record.
    fn distrust_period(&self, record: &Resignations, local_id: &MemberId) -> Duration {
        let repeats = record.count.saturating_sub(1);
        if !self.is_outperformed {
            return backoff(repeats, record.hit_limit);
        }
        if self.longest_healthy >= PROVEN_HEALTHY_AFTER {
            return Duration::ZERO;
        }
        let failures = &self.own_report.failures;
        if record.hit_limit == failures.hit_limit && self.has_symptoms_of(record) {
            let is_inherited = self.longest_healthy < FAULT_ONSET_WINDOW && !failures.is_empty();
            let weight = if is_inherited { INHERITED_WEIGHT } else { 0 };
            return backoff(repeats.saturating_add(weight), failures.hit_limit);
        }
        // The fault is this leader's own. It waits only if it has resigned for that fault before and got leadership
        // back.
        let own_record = self.resignations.get(local_id).filter(|resignations| self.has_symptoms_of(resignations));
        backoff(own_record.map_or(0, |resignations| resignations.count), false)
    }

    /// Whether everything that is wrong with this leader also appears in the record.
    fn has_symptoms_of(&self, record: &Resignations) -> bool {
        let failures = &self.own_report.failures;
        (record.hit_limit || !failures.hit_limit)
            && failures.other_checks.is_subset(&record.failed_checks)
            && self.own_report.tasks_to_avoid().len() <= record.blocked_tasks
    }

    /// Records this leader's resignation.
    pub(super) fn resign(&mut self, view: &View) -> Option<EligibilityDecision> {
        let local_id = &view.observer;
        let generation = generation_of(local_id, view)?;
        let record = self.resignations.entry(local_id.clone()).or_default();
        record.generation = generation;
        record.count = record.count.saturating_add(1);
        record.hit_limit |= self.own_report.failures.hit_limit;
        record.failed_checks.extend(self.own_report.failures.other_checks.iter().cloned());
        record.blocked_tasks = record.blocked_tasks.max(self.own_report.tasks_to_avoid().len());
        Some(EligibilityDecision::StoreResignations(record.clone()))
    }

    /// Drops the resignation records of processes that are gone. A leader that has stayed healthy for long enough
    /// retains only those of lower IDs, which would otherwise take leadership back and fail again.
    pub(super) fn prune_stale(&mut self, view: &View) -> Vec<EligibilityDecision> {
        let is_proven_healthy = self.longest_healthy >= PROVEN_HEALTHY_AFTER;
        let mut removals = Vec::new();
        self.resignations.retain(|id, record| {
            let keep =
                generation_of(id, view) == Some(record.generation) && (!is_proven_healthy || *id < view.observer);
            removals.extend((!keep).then(|| EligibilityDecision::RemoveResignations(id.clone())));
            keep
        });
        removals
    }
}

fn generation_of(voter: &MemberId, view: &View) -> Option<u64> {
    view.members.iter().find(|it| it.id == *voter && it.voter).map(|it| it.generation)
}

/// Returns zero, 30 s, 150 s, about 10 minutes, and so on. The backoff is infinite for a limit that was hit repeatedly,
/// because retrying does not help.
fn backoff(repeats: u32, is_limit: bool) -> Duration {
    if is_limit && repeats > 0 {
        return Duration::MAX;
    }
    STABILIZATION_PERIOD.saturating_mul(BACKOFF_FACTOR.saturating_pow(repeats) - 1)
}
