//! Which voters are able to do the work, and so which of them leads (docs/protocol.md, "Able to work").
//!
//! The leader compares the reports of the voters, its own among them. It *marks* a voter that is not able while another
//! one is. A mark is a register, so all agents put the same voters last in the line of candidates, also when the leader
//! has died. A leader that marks itself hands over. While nobody is able, nobody is marked and the leadership stays.
//!
//! No safety rule depends on this.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;
use serde::{Deserialize, Serialize};

use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::{Feature, View};

/// How long one voter must be able while another one is not. Agents notice the beginning and the end of an outage that
/// concerns all of them at different times, which are closer together than this.
const PATIENCE: Duration = Duration::from_secs(10);
/// A mark is removed when its voter has been able for [`PATIENCE`], doubled for each recovery within this time.
const FLAP_WINDOW: Duration = Duration::from_mins(30);
/// The most doublings.
const DOUBLINGS_MAX: usize = 5;

/// What an agent knows about its access to what the tasks need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ability {
    /// It has not checked yet, is not ready, or does not answer.
    #[default]
    Unknown,
    /// Its tasks need nothing that could be checked.
    Unneeded,
    /// All checks pass.
    Able,
    /// A check fails.
    Unable,
}

/// A decision of [`Abilities::decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Mark(MemberId),
    Unmark(MemberId),
    /// To this voter, which the marks before make the first candidate.
    HandOver(MemberId),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Abilities {
    /// The newest report of each live voter that can lead, and since when it has been the same.
    reports: BTreeMap<MemberId, (Ability, Duration)>,
    marked: BTreeSet<MemberId>,
    /// This leader has decided to hand over.
    is_leaving: bool,
    /// When this process has removed marks, as the leader of any epoch.
    recoveries: Vec<(MemberId, Duration)>,
}

impl Abilities {
    /// The marks that this leader has found.
    pub(super) fn restore(&mut self, marked: BTreeSet<MemberId>) {
        self.marked = marked;
    }

    /// The leadership is over.
    pub(super) fn end(&mut self) {
        *self = Self { recoveries: std::mem::take(&mut self.recoveries), ..Self::default() };
    }

    pub(super) fn is_marked(&self, member: &MemberId) -> bool {
        self.marked.contains(member)
    }

    /// Whether this leader is the only voter that is not known to be unable. A report counts before it has led to a mark.
    pub(super) fn is_last_able(&self, me: &MemberId) -> bool {
        let is_unable = |member: &MemberId| self.is_marked(member) || self.ability(member) == Ability::Unable;
        let mut others = self.reports.keys().filter(|member| *member != me).peekable();
        !is_unable(me) && others.peek().is_some() && others.all(is_unable)
    }

    /// Notes the reports. A voter without one counts as [`Ability::Unknown`].
    pub(super) fn note(&mut self, reports: &BTreeMap<MemberId, Ability>, view: &View, now: Duration) {
        let before = std::mem::take(&mut self.reports);
        if view.mode != LeadershipMode::Quorum {
            return;
        }
        let can_lead = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent);
        for member in can_lead.filter(|it| it.state == MemberState::Alive) {
            let ability = reports.get(&member.id).copied().unwrap_or_default();
            let since = before.get(&member.id).filter(|(was, _)| *was == ability).map_or(now, |(_, since)| *since);
            self.reports.insert(member.id.clone(), (ability, since));
        }
    }

    /// Whether a lower id that has returned must wait for the leadership. Older agents never report.
    pub(super) fn doubts(&self, member: &MemberId, view: &View) -> bool {
        self.is_needed(view)
            && match self.ability(member) {
                Ability::Unable => true,
                Ability::Unknown => view.version.allows(Feature::Ability),
                Ability::Able | Ability::Unneeded => false,
            }
    }

    /// What follows from the reports so far.
    pub(super) fn decide(&mut self, view: &View, now: Duration) -> Vec<Decision> {
        if self.is_leaving {
            return Vec::new();
        }
        self.recoveries.retain(|(_, at)| now < *at + FLAP_WINDOW);
        let mut marked = BTreeSet::new();
        let mut successor = None;
        // An older leader would hand the leadership back to a marked voter.
        if self.is_needed(view) && view.version.allows(Feature::Ability) {
            marked = self.marks(view, now);
            successor = self.successor(&view.observer, &mut marked, now);
        }
        let removed: Vec<MemberId> = self.marked.difference(&marked).cloned().collect();
        self.recoveries.extend(removed.iter().map(|member| (member.clone(), now)));
        let added = marked.difference(&self.marked).cloned().map(Decision::Mark);
        let mut decisions: Vec<_> = removed.into_iter().map(Decision::Unmark).chain(added).collect();
        (self.marked, self.is_leaving) = (marked, successor.is_some());
        decisions.extend(successor.map(Decision::HandOver));
        decisions
    }

    fn is_needed(&self, view: &View) -> bool {
        self.reports.get(&view.observer).is_some_and(|(own, _)| *own != Ability::Unneeded)
    }

    fn ability(&self, member: &MemberId) -> Ability {
        self.reports.get(member).map(|(ability, _)| *ability).unwrap_or_default()
    }

    /// Whether the member has reported one of these for so long.
    fn has_been(&self, member: &MemberId, any: &[Ability], length: Duration, now: Duration) -> bool {
        self.reports.get(member).is_some_and(|(ability, since)| any.contains(ability) && now >= *since + length)
    }

    fn is_steady(&self, member: &MemberId, now: Duration) -> bool {
        self.has_been(member, &[Ability::Able], PATIENCE, now)
    }

    /// Whether the member has reported one of these for long enough, while another one was able.
    fn is_behind(&self, member: &MemberId, any: &[Ability], now: Duration) -> bool {
        self.has_been(member, any, PATIENCE, now) && self.reports.keys().any(|other| self.is_steady(other, now))
    }

    /// The marks that stay, and the new ones of followers. A voter that is down keeps its mark.
    fn marks(&self, view: &View, now: Duration) -> BTreeSet<MemberId> {
        let me = &view.observer;
        let stays = |member: &&MemberId| {
            let recoveries = self.recoveries.iter().filter(|(id, _)| id == *member).count().min(DOUBLINGS_MAX);
            let wait = if *member == me { Duration::ZERO } else { PATIENCE * (1 << recoveries) };
            let votes = view.members.iter().any(|it| it.id == **member && it.voter);
            votes && !self.has_been(member, &[Ability::Able, Ability::Unneeded], wait, now)
        };
        let is_new =
            |member: &&MemberId| *member != me && self.is_behind(member, &[Ability::Unable, Ability::Unknown], now);
        self.marked.iter().filter(stays).chain(self.reports.keys().filter(is_new)).cloned().collect()
    }

    /// The lowest id that is able, if this leader is not. Changes the marks so that it is the first candidate.
    fn successor(&self, me: &MemberId, marked: &mut BTreeSet<MemberId>, now: Duration) -> Option<MemberId> {
        if !self.is_behind(me, &[Ability::Unable], now) {
            return None;
        }
        let fits = |id: &&MemberId| self.ability(id) == Ability::Able && !marked.contains(*id);
        let unmarked = self.reports.keys().find(fits);
        let successor = unmarked.or_else(|| self.reports.keys().find(|id| self.is_steady(id, now)))?.clone();
        marked.extend(self.reports.keys().filter(|id| **id < successor).chain([me]).cloned());
        marked.remove(&successor);
        Some(successor)
    }
}

#[cfg(test)]
mod tests;
