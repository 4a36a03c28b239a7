//! Hand-over of the leadership: to a member with a lower id that has settled, on request, or because this agent stops.
//!
//! Only the first of these waits for the runs of the leader: nothing is wrong with a leader that has a higher id, so no run
//! is interrupted for it.

use std::time::Duration;

use quorate_proto::{Epoch, MemberId};

use super::{Leadership, Role};
use crate::cluster::Now;
use crate::cluster::member::MemberState;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;

/// Settle never grows beyond this (docs/protocol.md, "Timing").
const SETTLE_MAX: Duration = Duration::from_mins(5);

/// Failures older than this do not count as flapping.
const FLAP_WINDOW: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Hash)]
pub(super) struct HandOver {
    successor: Option<MemberId>,
    /// It is given up if the leader has active runs.
    after_runs: bool,
}

impl Leadership {
    /// Hands the leadership to the next candidate, if this agent leads. With `leaving`, it never claims again.
    pub fn step_down(&mut self, why: &str, leaving: bool, now: Now) {
        self.election.succession.retired |= leaving;
        if leaving && !matches!(self.role, Role::Leading(_)) {
            // Releases an unfinished claim, if there is one. Never the epoch of the present leader, nor an earlier one
            // of this agent whose runs may still be ending (R16).
            let claimed = match &self.role {
                Role::Claiming(claiming) if claiming.is_sent() => claiming.epoch,
                Role::Claiming(_) | Role::Follower | Role::PreClaiming(_) | Role::Leading(_) => Epoch(0),
            };
            self.role = Role::Follower;
            self.send_release_of(claimed, None, true, now);
        }
        self.begin_hand_over(why, now);
        self.advance(now);
    }

    /// No run of this agent is left, so the hand-over can be completed (R16).
    pub fn runs_stopped(&mut self, now: Now) {
        self.finish_hand_over(now);
        self.advance(now);
    }

    /// Hands leadership to a lower id that has been alive for long enough and has caught up, unless runs are active.
    pub(super) fn settle(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        let is_lowest = self.members.peers.iter().next().is_none_or(|(lowest, _)| *lowest >= self.me.id);
        if is_lowest || !leading.is_settled() || leading.has_runs || !self.may_leave_it_to_another() {
            return;
        }
        // Only the lowest id: any other would have to hand over again.
        let lowest = self.candidates().first().copied().filter(|id| **id < self.me.id && !self.is_unable(id)).cloned();
        let ready = lowest.filter(|id| {
            let Some(peer) = self.members.peers.get(id) else { return false };
            let since = peer.alive_since.max(leading.since);
            peer.state == MemberState::Alive
                && leading.followers.get(id).is_none_or(|f| !f.clock_differs)
                && now.mono >= since + self.settle_time(id, now)
                && (self.settings.voting.mode == LeadershipMode::Alive
                    || leading.is_caught_up(id, peer.instance, self.settings.timing.grant, now))
        });
        if let Some(id) = ready {
            let why = format!("{id} has the lower id, has been alive for long enough and has caught up");
            self.hand_over_to(Some(id), &why, true, now);
        }
    }

    /// The answer to a hand-over `after_runs`: this leader has active runs that the hand-over would interrupt, so it
    /// leads on. `false`: none is left.
    pub fn handle_active_runs(&mut self, active: bool, now: Now) {
        if let Role::Leading(leading) = &mut self.role {
            leading.has_runs = active;
            leading.hand_over.take_if(|hand_over| active && hand_over.after_runs);
        }
        self.advance(now);
    }

    /// `settle`, doubled for each recent failure of the member after the first one.
    pub(super) fn settle_time(&self, id: &MemberId, now: Now) -> Duration {
        let falls = self.members.peers.failures(id).filter(|at| **at + FLAP_WINDOW > now.mono).count();
        let doublings = u32::try_from(falls.saturating_sub(1)).unwrap_or(u32::MAX).min(16);
        (self.settings.timing.settle * (1 << doublings)).min(SETTLE_MAX.max(self.settings.timing.settle))
    }

    /// Hands the leadership to the next candidate. Runs that do not end in time are interrupted.
    pub(super) fn begin_hand_over(&mut self, why: &str, now: Now) {
        self.hand_over_to(None, why, false, now);
    }

    fn hand_over_to(&mut self, successor: Option<MemberId>, why: &str, after_runs: bool, now: Now) {
        let next = self.candidates().into_iter().find(|id| **id != self.me.id).cloned();
        let successor = successor.or(next);
        let Role::Leading(leading) = &mut self.role else { return };
        // One that waits for no run replaces one that does.
        if leading.hand_over.as_ref().is_some_and(|present| after_runs || !present.after_runs) {
            return;
        }
        if !leading.is_active() {
            self.lose(why, now);
            return;
        }
        leading.hand_over = Some(HandOver { successor: successor.clone(), after_runs });
        self.event(Event::HandOver { successor, why: why.to_owned(), after_runs });
    }

    pub(super) fn finish_hand_over(&mut self, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Some(HandOver { successor, .. }) = leading.hand_over.take() else { return };
        let successor = successor.filter(|id| self.members.peers.has(id));
        let epoch = leading.epoch;
        self.lose("it was handed over", now);
        self.election.releases.lost = None;
        let retired = self.election.succession.retired;
        if !retired {
            let me = self.me.clone();
            self.withdraw(&me, Some(now.mono + self.settings.timing.settle));
        }
        self.send_release_of(epoch, successor, retired, now);
    }
}
