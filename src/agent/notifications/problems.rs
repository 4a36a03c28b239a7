//! Decides when a problem in the cluster's health, or its end, becomes a `member` notification.
//!
//! The event stream reports members that are down or back, so that a short outage is not missed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::View;
use quorate_core::health::{ClusterHealth, Problem, ProblemKind};
use quorate_proto::MemberId;

use super::history::DeliveryHistory;

/// How long a problem must be gone before that is reported. A new leader or a restarted member takes this long to find a
/// replication fault again.
const RECOVERY_DELAY: Duration = Duration::from_secs(20);
/// The kinds whose end is reported here, and what to say about the member then.
const RECOVERIES: [(ProblemKind, &str); 4] = [
    (ProblemKind::CannotReplicate, "can replicate again"),
    (ProblemKind::CannotWork, "can run the tasks again"),
    (ProblemKind::TooOld, "was upgraded"),
    (ProblemKind::Certificate, "has a renewed API certificate"),
];

/// A difference between the cluster's health and what a block has reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    /// The ID that is in the delivery history while the problem counts as reported.
    pub(super) marker: String,
    pub(super) is_problem: bool,
    pub(super) member: MemberId,
    pub(super) text: String,
}

/// Tracks how long each unreported change has lasted.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingChanges {
    since: BTreeMap<(String, bool), Duration>,
}

impl PendingChanges {
    /// Returns the first change that has lasted long enough. Followers call this too, with an empty history, so that a
    /// failover does not restart the delays.
    pub(super) fn next_due(
        &mut self,
        view: &View,
        health: &ClusterHealth,
        delivered: &DeliveryHistory,
        now: Duration,
    ) -> Option<Change> {
        let marker_of = |problem: &Problem| marker(problem.kind, problem.member.as_ref());
        let problems = health.problems.iter().filter(|it| it.kind != ProblemKind::Down).filter_map(|problem| {
            let member = problem.member.clone().unwrap_or_else(|| view.observer.clone());
            let change = Change { marker: marker_of(problem), is_problem: true, member, text: problem.text.clone() };
            Some((change, problem.notification_delay()?))
        });
        let current: Vec<String> = health.problems.iter().map(marker_of).collect();
        let has_reported = *delivered != DeliveryHistory::default();
        let ended =
            has_reported.then(|| recoveries(view)).into_iter().flatten().filter(|it| !current.contains(&it.marker));
        let changes = problems.chain(ended.map(|change| (change, RECOVERY_DELAY)));

        let (previous, mut due) = (std::mem::take(&mut self.since), None);
        for (change, delay) in changes.filter(|(it, _)| delivered.contains(&it.marker) != it.is_problem) {
            let key = (change.marker.clone(), change.is_problem);
            let since = previous.get(&key).copied().unwrap_or(now);
            self.since.insert(key, since);
            due = due.or((now >= since + delay).then_some(change));
        }
        due
    }
}

/// Returns the ID that is set while a problem counts as reported. A stopped member is back like one that was down.
pub(super) fn marker(kind: ProblemKind, member: Option<&MemberId>) -> String {
    let kind = if kind == ProblemKind::Stopped { ProblemKind::Down } else { kind };
    format!("{}-{}", kind.as_str(), member.map_or("consul", MemberId::as_str))
}

/// Returns every marker that these members can have.
pub(super) fn all_markers(view: &View) -> impl Iterator<Item = String> {
    let subjects = view.members.iter().map(|member| Some(&member.id)).chain([None]);
    subjects.flat_map(|member| ProblemKind::ALL.map(|kind| marker(kind, member)))
}

/// Returns every recovery that could be reported. A member that is gone has not recovered.
fn recoveries(view: &View) -> impl Iterator<Item = Change> {
    let recovery = |marker, member: &MemberId, text| Change { marker, is_problem: false, member: member.clone(), text };
    let witness_text = "the Consul witness is reachable again".to_owned();
    let witness = recovery(marker(ProblemKind::Witness, None), &view.observer, witness_text);
    let live_ids = view.members.iter().filter(|member| member.is_live()).map(|member| &member.id);
    let of_member =
        move |id| RECOVERIES.map(|(kind, text)| recovery(marker(kind, Some(id)), id, format!("{id} {text}")));
    live_ids.flat_map(of_member).chain([witness])
}

#[cfg(test)]
mod tests {
    use quorate_cluster::member::MemberState::{Alive, Left};
    use quorate_core::health::{HealthRecord, MemberReport};

    use super::*;

    #[test]
    fn only_lasting_changes_are_reported_and_each_only_once() {
        let (mut pending, mut delivered) = (PendingChanges::default(), DeliveryHistory::default());
        let mut sent = Vec::new();
        for second in 0..1_000 {
            let a3 = if (10..180).contains(&second) || second >= 200 { Left } else { Alive };
            let view = quorate_cluster::samples::view(1, &[("a1", Alive), ("a2", Alive), ("a3", a3)]);
            let expiring_certificate = (500..600).contains(&second).then_some(0);
            let local = MemberReport { expiring_certificate, ..MemberReport::default() };
            let health = ClusterHealth::assess(&view, &HealthRecord::default(), &local);
            if let Some(change) = pending.next_due(&view, &health, &delivered, Duration::from_secs(second)) {
                delivered.set(&change.marker, change.is_problem);
                sent.push(format!("{second} {} {}", change.marker, change.is_problem));
            }
        }
        assert_eq!(sent, ["380 down-a3 true", "500 certificate-a1 true", "620 certificate-a1 false"]);
    }
}
