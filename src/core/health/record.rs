//! The members' reports as the leader publishes them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_proto::MemberId;
use serde::{Deserialize, Serialize};

use super::eligibility::EligibilityReport;
use super::report::{Duty, MemberReport, Observations};
use super::ssh_keys::KeyChecks;
use super::targets::UnreachableReports;
use crate::cluster::View;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::view::MemberView;

/// The maximum number of entries, which keeps the record small in a large cluster.
const ENTRIES_MAX: usize = 64;

/// What the leader learns from a member in each round.
#[derive(Debug)]
pub struct PolledMember {
    /// The input of the leader's ranking. `None` for a witness.
    pub eligibility: Option<EligibilityReport>,
    /// The input of the cluster's health.
    pub report: MemberReport,
    /// Whether the member passes all readiness checks.
    pub is_ready: bool,
}

/// The last known reports of the members. A member's entry outlasts its process, until gossip forgets the member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthRecord {
    members: BTreeMap<String, MemberEntry>,
    /// The executors that get no new runs.
    pub drained: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct MemberEntry {
    report: MemberReport,
    /// The work that the member could not do when it was last ready. `None` if it has never been ready.
    tolerated: Option<BTreeSet<Duty>>,
    /// Whether other agents may have the `tolerated` shortfalls too: the member is a voter, or awaits its successor.
    is_precedent: bool,
    was_voter_when_last_live: bool,
}

impl HealthRecord {
    /// Records a round of reports, and returns those that the leader's coordinator needs.
    pub fn add_round(
        &mut self,
        round: BTreeMap<MemberId, PolledMember>,
        view: &View,
    ) -> BTreeMap<MemberId, EligibilityReport> {
        let mut reports = BTreeMap::new();
        for (id, polled) in round {
            self.add_report(&id, polled.report, polled.is_ready);
            let Some(mut report) = polled.eligibility else { continue };
            if let Some(recorded) = self.report(&id) {
                report.drawbacks.broken_routes.clone_from(&recorded.observations.broken_routes);
            }
            reports.insert(id, report);
        }
        self.follow_view(view);
        reports
    }

    /// Records a member's latest report, and whether the member passes all readiness checks.
    pub(super) fn add_report(&mut self, member: &MemberId, mut report: MemberReport, is_ready: bool) {
        let entry = self.members.entry(member.to_string()).or_default();
        if is_ready {
            let tolerated = entry.tolerated.get_or_insert_default();
            if let Some(shortfalls) = &report.shortfalls {
                tolerated.clone_from(&shortfalls.work);
            }
        }
        // Restarting repairs nothing until the checks have passed.
        let Observations { broken_routes, unreachable_targets, .. } = &mut report.observations;
        let previous_routes = std::mem::take(&mut entry.report.observations.broken_routes).into_iter();
        broken_routes
            .extend(previous_routes.filter(|it| report.shortfalls.is_none() || unreachable_targets.contains(it)));
        let placement = if report.shortfalls.is_some() { report.placement } else { entry.report.placement };
        let shortfalls = report.shortfalls.or(entry.report.shortfalls.take());
        entry.report = MemberReport { shortfalls, placement, ..report };
    }

    /// Follows the changes of members and voters.
    pub(super) fn follow_view(&mut self, view: &View) {
        let has_been_ready = |id: &MemberId| self.entry(id).is_some_and(|entry| entry.tolerated.is_some());
        let has_vacancy = if view.consul_witness.is_some() { view.voters < 2 } else { view.voters.is_multiple_of(2) };
        let awaits_successor = has_vacancy || !view.voter_set.iter().all(|voter| has_been_ready(&voter.id));
        self.members.retain(|id, entry| {
            let member = view.members.iter().find(|member| member.id.as_str() == id);
            let is_live = member.is_some_and(MemberView::is_live);
            let is_voter = view.voter_set.iter().any(|voter| voter.id.as_str() == id);
            entry.is_precedent = is_voter || entry.is_precedent && (is_live || awaits_successor);
            if is_live {
                entry.was_voter_when_last_live = is_voter;
            }
            member.is_some() || entry.is_precedent
        });
        if self.members.len() > ENTRIES_MAX {
            let mut entries: Vec<_> = std::mem::take(&mut self.members).into_iter().collect();
            entries.stable_sort_by_key(|(_, entry)| (!entry.is_precedent, !entry.has_problem()));
            self.members.extend(entries.into_iter().take(ENTRIES_MAX));
        }
    }

    /// Returns what the other live members have observed.
    pub fn peer_observations(&self, view: &View) -> Observations {
        Observations::union(self.peer_reports(view).map(|(_, report)| report))
    }

    /// Starts a pass over this agent's SSH keys. A starting agent knows the other reports once it has read a record from
    /// the current leader, if the cluster publishes one.
    pub fn key_checks(&self, view: &View) -> KeyChecks {
        let is_current = view.has_current_data() && view.leader.as_ref().is_some_and(|id| self.report(id).is_some());
        let is_known = is_current || !Self::is_published(view);
        KeyChecks::new(is_known.then(|| self.peer_observations(view).readable_keys))
    }

    /// Whether the leader stores its record, so that the other agents can read it.
    pub fn is_published(view: &View) -> bool {
        view.mode == LeadershipMode::Quorum
    }

    /// Returns the targets that other live members cannot reach.
    pub fn unreachable_reports(&self, view: &View) -> UnreachableReports {
        let reports = self.peer_reports(view).flat_map(|(member, report)| {
            report.observations.unreachable_targets.iter().map(|target| (target.clone(), member.clone()))
        });
        reports.collect_set()
    }

    fn peer_reports<'a>(&'a self, view: &'a View) -> impl Iterator<Item = (&'a MemberId, &'a MemberReport)> {
        let peers = view.members.iter().filter(|member| member.is_live() && member.id != view.observer);
        peers.filter_map(|member| Some((&member.id, self.report(&member.id)?)))
    }

    pub(super) fn report(&self, member: &MemberId) -> Option<&MemberReport> {
        Some(&self.entry(member)?.report)
    }

    /// Whether the member had a vote until it stopped. An agent that was withdrawn before it became ready is not missed.
    pub(super) fn was_voter_when_last_live(&self, member: &MemberId) -> bool {
        self.entry(member).is_some_and(|entry| entry.was_voter_when_last_live && entry.tolerated.is_some())
    }

    /// Whether this member or a voter was ready although it could not do this work.
    pub(super) fn tolerates(&self, member: &MemberId, work: &Duty) -> bool {
        let precedents = self.members.iter().filter(|(id, entry)| entry.is_precedent || *id == member.as_str());
        precedents.filter_map(|(_, entry)| entry.tolerated.as_ref()).any(|tolerated| work.is_in(tolerated))
    }

    fn entry(&self, member: &MemberId) -> Option<&MemberEntry> {
        self.members.get(member.as_str())
    }
}

impl MemberEntry {
    fn has_problem(&self) -> bool {
        let MemberReport { shortfalls, expiring_certificate, .. } = &self.report;
        expiring_certificate.is_some() || shortfalls.as_ref().is_some_and(|it| !it.work.is_empty())
    }
}
