//! The core's cluster view, extended with wall-clock times for the API.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use quorate_base::clock;
use quorate_cluster::View;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::member::MemberState;
use quorate_core::health::ClusterHealth;
use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;

use super::past_leader::{PAST_LEADERS_MAX, PastLeader};

/// The cluster as this agent sees it, with wall-clock times for display.
#[derive(Debug, Clone)]
pub struct ClusterSnapshot {
    /// The cluster core's view. Its index also covers `health`, and keeps rising across restarts.
    pub view: View,
    /// The verdict on the cluster.
    pub health: Arc<ClusterHealth>,
    /// Since when each member has been in its state, on this agent's wall clock.
    pub member_state_since: BTreeMap<MemberId, Timestamp>,
    /// When this agent first saw the current leader.
    pub leader_since: Option<Timestamp>,
    /// The reason for the last leader change, for display.
    pub leader_reason: String,
    /// The leadership terms that this agent saw since it started, oldest first: the latest [`PAST_LEADERS_MAX`].
    pub past_leaders: Arc<Vec<PastLeader>>,
    /// False without a `gossip` block: a single agent (then `/status/cluster` is 405 as in CTS).
    pub high_availability: bool,
    /// Whether stored data (tasks, events, Terraform state) is encrypted at rest. `None` for a standalone agent.
    pub encrypted_at_rest: Option<bool>,
    /// Whether this agent is the leader, with a valid lease, and has loaded the stored tasks.
    pub is_leader: bool,
}

/// Tracks when member states and the leader last changed.
#[derive(Debug)]
pub(super) struct ClusterHistory {
    /// The published index, and the core's index that it stands for. That is `None` after a change of health.
    index: (u64, Option<u64>),
    health: Arc<ClusterHealth>,
    /// When this process started to observe.
    started_at: Timestamp,
    /// The last time at which a leader was known, or `None` if there was none yet.
    leader_last_seen: Option<Timestamp>,
    states: BTreeMap<MemberId, (MemberState, Timestamp)>,
    leader: Option<MemberId>,
    leader_since: Option<Timestamp>,
    leader_reason: String,
    /// Oldest first.
    past_leaders: Arc<Vec<PastLeader>>,
    high_availability: bool,
    encrypted_at_rest: Option<bool>,
}

impl ClusterHistory {
    pub(super) fn new(high_availability: bool, encrypted_at_rest: Option<bool>) -> Self {
        Self {
            index: (0, None),
            health: Arc::default(),
            started_at: clock::wall(),
            leader_last_seen: None,
            states: BTreeMap::new(),
            leader: None,
            leader_since: None,
            leader_reason: String::new(),
            past_leaders: Arc::default(),
            high_availability,
            encrypted_at_rest,
        }
    }

    /// Returns the last time that a leader was known, if ever, and the time that this process started observing.
    pub(super) fn freshness(&self) -> (Option<Timestamp>, Timestamp) {
        let now = self.leader_since.map(|_| clock::wall());
        (now.or(self.leader_last_seen), self.started_at)
    }

    /// Returns past leaders, oldest first.
    pub(super) fn past_leaders(&self) -> Arc<Vec<PastLeader>> {
        self.past_leaders.clone()
    }

    pub(super) fn set_health(&mut self, health: Arc<ClusterHealth>) {
        (self.health, self.index.1) = (health, None);
    }

    /// Builds a snapshot from a view. `is_leader` means that this agent's lease is valid.
    pub(super) fn snapshot(&mut self, view: &View, is_leader: bool) -> Arc<ClusterSnapshot> {
        let now = clock::wall();
        if self.index.1 != Some(view.index) {
            self.index = (index_of_now().max(self.index.0 + 1), Some(view.index));
        }
        for member in view.members.iter() {
            let entry = self.states.entry(member.id.clone()).or_insert((member.state, now));
            if entry.0 != member.state {
                *entry = (member.state, now);
            }
        }
        self.states.retain(|id, _| view.members.binary_search_by(|m| m.id.cmp(id)).is_ok());
        if view.leader != self.leader {
            if let Some(leader) = &view.leader {
                self.leader_reason = self.explain_leader_change(leader, view);
                self.leader_since = Some(now);
                self.start_term(leader, view, now);
                self.leader = Some(leader.clone());
            } else {
                // The last leader is retained, because the reason for the next leadership mentions it.
                if self.leader_since.take().is_some() {
                    self.leader_last_seen = Some(now);
                    self.end_term(view.reason.to_string(), now);
                }
            }
        } else if self.leader_since.is_none()
            && let Some(leader) = &view.leader
        {
            self.leader_since = Some(now);
            "it was the previous leader and was re-elected".clone_into(&mut self.leader_reason);
            self.start_term(leader, view, now);
        }
        Arc::new(ClusterSnapshot {
            view: View { index: self.index.0, ..view.clone() },
            health: self.health.clone(),
            member_state_since: self.states.iter().map(|(id, (_, since))| (id.clone(), *since)).collect_map(),
            leader_since: self.leader_since.filter(|_| view.leader.is_some()),
            leader_reason: if view.leader.is_some() { self.leader_reason.clone() } else { String::new() },
            past_leaders: self.past_leaders.clone(),
            high_availability: self.high_availability,
            encrypted_at_rest: self.encrypted_at_rest,
            is_leader,
        })
    }

    /// Records a new leader and closes the previous term, whose end is best explained at this point.
    fn start_term(&mut self, leader: &MemberId, view: &View, now: Timestamp) {
        let previous = self.past_leaders.last().map(|previous| &previous.leader);
        let end_reason = match previous {
            Some(previous) if previous == leader => "it temporarily lost its lease".to_owned(),
            Some(previous) if *previous == view.observer => format!("see the log on {previous} for the reason"),
            Some(previous) => match &view.last_release {
                Some((holder, release_reason)) if holder == previous => (*release_reason).to_owned(),
                _ => self.leader_reason.clone(),
            },
            None => String::new(),
        };
        self.end_term(end_reason, now);
        let past_leaders = Arc::make_mut(&mut self.past_leaders);
        if past_leaders.len() >= PAST_LEADERS_MAX {
            past_leaders.remove(0);
        }
        let (leader, election_reason) = (leader.clone(), self.leader_reason.clone());
        past_leaders.push(PastLeader {
            leader,
            epoch: view.epoch,
            started_at: now,
            ended_at: None,
            election_reason,
            end_reason: String::new(),
        });
    }

    /// Ends the latest leadership term, as far as this agent knows.
    fn end_term(&mut self, end_reason: String, now: Timestamp) {
        if let Some(last) = Arc::make_mut(&mut self.past_leaders).last_mut() {
            last.ended_at.get_or_insert(now);
            last.end_reason = end_reason;
        }
    }

    /// Derives the reason for a leader change from the previous leader's state.
    fn explain_leader_change(&self, leader: &MemberId, view: &View) -> String {
        let Some(previous) = self.leader.as_ref().filter(|previous| *previous != leader) else {
            let candidates = view.members.iter().filter(|m| m.voter && m.role == AgentRole::Agent);
            let lowest = candidates.into_iter().find(|m| m.state == MemberState::Alive);
            return match lowest {
                Some(lowest) if lowest.id != *leader => format!("{LOWER_ID} {} has not settled yet", lowest.id),
                _ => LOWEST_ID.to_owned(),
            };
        };
        if let Some((holder, release_reason)) = &view.last_release
            && holder == previous
        {
            return format!("{previous} was the previous leader; {release_reason}");
        }
        match view.members.iter().find(|m| m.id == *previous).map(|m| m.state) {
            Some(MemberState::Down) => format!("{previous} is down"),
            Some(MemberState::Suspect) => format!("{previous} did not respond"),
            Some(MemberState::Left) => format!("{previous} has left"),
            // This agent's own log records why its term ended.
            Some(MemberState::Alive) if *previous == view.observer => format!("{previous} was the previous leader"),
            Some(MemberState::Alive) => format!("{previous}'s lease expired"),
            None => format!("{previous} is gone"),
        }
    }
}

/// Returns the lowest index that a change gets now. Indexes follow the clock, so that they exceed those of earlier
/// processes and are comparable between agents.
pub(super) fn index_of_now() -> u64 {
    u64::try_from(clock::wall().as_millisecond()).unwrap_or_default()
}

const LOWEST_ID: &str = "lowest id alive";
const LOWER_ID: &str = "the lower id";

/// Explains the current choice of leader. The ID comparison in the stored election reason may be stale.
pub fn current_reason(election_reason: &str, view: &View) -> String {
    let compares_ids = election_reason == LOWEST_ID || election_reason.starts_with(LOWER_ID);
    match &view.lower_id_explanation {
        Some(explanation) if compares_ids || election_reason.is_empty() => explanation.clone(),
        Some(explanation) => format!("{explanation} (at the election: {election_reason})"),
        None if compares_ids => LOWEST_ID.to_owned(),
        None => election_reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_leadership_terms_are_recorded_with_their_end_reason() {
        let id = |name: &str| MemberId::new(name).unwrap();
        let mut history = ClusterHistory::new(true, None);
        let mut see = |epoch: u64, leader: Option<&str>, a1: MemberState| {
            let members = [("a1", a1), ("a2", MemberState::Alive)];
            let reason = if leader.is_none() { "no majority" } else { "" }.to_owned().into();
            let view = View {
                observer: id("a2"),
                leader: leader.map(id),
                reason,
                ..quorate_cluster::samples::view(epoch, &members)
            };
            history.snapshot(&view, false).past_leaders.clone()
        };
        see(1, Some("a1"), MemberState::Alive);
        let seen = see(1, None, MemberState::Suspect);
        assert!(seen[0].ended_at.is_some() && seen[0].end_reason == "no majority");
        let seen = see(2, Some("a2"), MemberState::Down);
        let history: Vec<_> = seen.iter().map(|it| (it.leader.as_str(), it.epoch.0, it.end_reason.as_str())).collect();
        assert_eq!(history, [("a1", 1, "a1 is down"), ("a2", 2, "")]);
        assert_eq!((seen[1].election_reason.as_str(), seen[1].ended_at), ("a1 is down", None));
        see(2, None, MemberState::Down);
        assert_eq!(see(3, Some("a2"), MemberState::Down)[1].end_reason, "it temporarily lost its lease");
        assert_eq!(see(4, Some("a1"), MemberState::Alive)[2].end_reason, "see the log on a2 for the reason");
        for epoch in 5..200 {
            see(epoch, Some(if epoch % 2 == 0 { "a1" } else { "a2" }), MemberState::Alive);
        }
        let seen = see(200, Some("a1"), MemberState::Alive);
        assert_eq!((seen.len(), seen.last().unwrap().epoch.0), (PAST_LEADERS_MAX, 200));
    }

    #[test]
    fn the_reason_for_a_leadership_follows_from_the_previous_one() {
        let reason = |observer: &str, previous: MemberState, release_reason: Option<&'static str>| {
            let mut history = ClusterHistory::new(true, None);
            let id = |name: &str| MemberId::new(name).unwrap();
            let members = [("a1", MemberState::Alive), ("a2", previous)];
            let view =
                View { observer: id(observer), leader: Some(id("a2")), ..quorate_cluster::samples::view(1, &members) };
            history.snapshot(&view, false);
            let last_release = release_reason.map(|release_reason| (id("a2"), release_reason));
            let view = View { leader: Some(id("a1")), last_release, ..view };
            history.snapshot(&view, false).leader_reason.clone()
        };
        assert_eq!(
            reason("a1", MemberState::Alive, Some("it handed over")),
            "a2 was the previous leader; it handed over"
        );
        assert_eq!(reason("a1", MemberState::Alive, None), "a2's lease expired");
        assert_eq!(reason("a1", MemberState::Down, None), "a2 is down");
        assert_eq!(reason("a2", MemberState::Alive, None), "a2 was the previous leader", "its own log has the reason");
    }
}
