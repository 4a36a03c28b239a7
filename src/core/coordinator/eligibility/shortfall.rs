//! Compares how much work each voter could do as the leader.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use crate::definition::spec::Executors;
use crate::health::{BlockedTasks, Eligibility, EligibilityReport};
use crate::task::TaskName;

/// How much work a voter could not do as the leader. Lower is better, and the fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shortfall {
    cannot_decrypt: bool,
    tasks: usize,
    sites: usize,
    fails_check: bool,
}

/// Returns how much work each voter could not do as the leader, if its eligibility is known. Only tasks that exist are
/// counted.
pub(super) fn shortfalls<'a>(
    reports: impl Iterator<Item = (&'a MemberId, &'a EligibilityReport)>,
    leader: &MemberId,
    executors: Executors,
    exists: impl Fn(&str) -> bool,
) -> BTreeMap<&'a MemberId, Shortfall> {
    let known_reports: Vec<_> = reports.filter(|(_, report)| report.eligibility != Eligibility::Unknown).collect();
    let blocked_lists: Vec<&BlockedTasks> = known_reports.iter().map(|(_, report)| &report.blocked).collect();
    // A broken module fails on all agents, but some take longer to find that out, or do not prepare at all.
    let is_prepared_somewhere =
        |task: &&TaskName| blocked_lists.iter().any(|it| it.has_tried_all && !it.unprepared.contains(*task));
    let unprepared: BTreeSet<&TaskName> =
        blocked_lists.iter().flat_map(|it| &it.unprepared).filter(is_prepared_somewhere).collect_set();
    // A voter that has not reported its missing targets and windows is no better than the leader.
    let leader_report = known_reports.iter().find(|(id, _)| *id == leader);
    let missing_on_leader = leader_report.and_then(|(_, report)| report.missing_blocks.as_ref());
    let count_blocked = |id: &MemberId, report: &EligibilityReport, blocked: &BlockedTasks| {
        let mut tasks: BTreeSet<&TaskName> = blocked.as_leader.iter().collect_set();
        tasks.extend(report.missing_blocks.as_ref().or(missing_on_leader).into_iter().flatten());
        if executors == Executors::Leader {
            tasks.extend(&blocked.as_executor);
            // A follower that has not tried is no better than one that has failed.
            let is_unproven = !blocked.has_tried_all && id != leader;
            tasks.extend(unprepared.iter().copied().filter(|task| is_unproven || blocked.unprepared.contains(*task)));
        }
        tasks.into_iter().filter(|task| exists(task)).count()
    };
    let shortfall = |id: &MemberId, report: &EligibilityReport| {
        let blocked = &report.blocked;
        let sites = blocked.unreadable_sites.iter().filter(|(task, _)| exists(task));
        Shortfall {
            cannot_decrypt: blocked.cannot_decrypt,
            tasks: count_blocked(id, report, blocked),
            sites: sites.map(|(_, count)| *count).fold(0, usize::saturating_add),
            fails_check: report.eligibility == Eligibility::Ineligible,
        }
    };
    known_reports.iter().map(|(id, report)| (*id, shortfall(id, report))).collect_map()
}
