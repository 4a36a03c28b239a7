//! The window is the time in which the leader may act. Rounds that a majority answers extend it (R13 to R15).

use std::time::Duration;

use quorate_proto::message::{Body, Process, Round};

use super::claim::Rounds;
use super::lead::Leading;
use super::quorum::Quorum;
use super::window::{Window, holder_length};
use super::{Leadership, Lease, Role, Rule};
use crate::cluster::Now;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;

impl Leadership {
    /// R10: when the window is over, so is the leadership.
    pub(super) fn watch_window(&mut self, now: Now) {
        if let Role::Leading(leading) = &self.role
            && !leading.lease.is_live(Duration::ZERO, now)
        {
            self.lose("a majority of the voters did not renew its lease in time", now);
        }
    }

    pub(super) fn renew(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        let (first, again) = (now.mono >= leading.renewals.next_round, now.mono >= leading.renewals.next_retry);
        if !first && (!again || leading.renewals.unanswered.is_empty()) {
            return;
        }
        let length = self.shortest_window(leading, now);
        if self.settings.voting.mode == LeadershipMode::Alive {
            let quorum = self.quorum();
            if let Role::Leading(leading) = &mut self.role {
                leading.voters.quorum = quorum;
            }
        }
        let mut receivers = self.everyone();
        let round = if first { self.outputs.next_round() } else { Round(0) };
        let (renew, retry) = (self.settings.timing.renew, self.settings.timing.retry);
        let Role::Leading(leading) = &mut self.role else { return };
        if first {
            leading.renewals.round = round;
            leading.renewals.rounds.sent(round, now);
            // Voters may grant shorter leases than this agent would: R = D / 4 counts from the granted length.
            leading.renewals.next_round = now.mono + renew.min(length / 4);
            // Only voters are asked again. The answer of a learner does not extend the lease.
            leading.renewals.unanswered.clear();
            leading.renewals.unanswered.extend(leading.voters.quorum.ids().filter(|id| **id != self.me.id).cloned());
        }
        leading.renewals.next_retry = now.mono + retry;
        let body =
            Body::Renew { epoch: leading.epoch, round: leading.renewals.round, committed: leading.writes.committed };
        if !first {
            receivers.retain(|(id, _)| leading.renewals.unanswered.contains(id));
        }
        // The lease depends only on the voters, so they do not wait behind the learners.
        receivers.sort_by_key(|(id, _)| !leading.renewals.unanswered.contains(id));
        // This agent is a grantor as well, and extends its own grant with each round.
        self.acceptor.extend(self.settings.timing.grant, now.mono);
        for (_, addr) in receivers {
            self.send(addr, body.clone());
        }
        self.extend_window(now);
    }

    pub(super) fn handle_renewed(&mut self, from: &Process, body: &Body, now: Now) {
        let Body::Renewed { epoch, round, lease_ms, clock_ms, applied } = *body else { return };
        self.note_follower(from, now);
        let (counts_from_sending, retry) =
            (self.settings.rules.keep(Rule::CountFromSending), self.settings.timing.retry);
        let Role::Leading(leading) = &mut self.role else { return };
        if leading.epoch != epoch {
            return;
        }
        let Some(mut sent) = leading.renewals.rounds.when(round) else { return };
        if !counts_from_sending {
            sent = now;
        }
        // An answer that was long under way, or waited for a paused process, says nothing about clocks.
        let late = round != leading.renewals.round || now.since(sent) > retry;
        if round == leading.renewals.round {
            leading.renewals.unanswered.remove(&from.id);
        }
        if let Some(follower) = leading.followers.get_mut(&from.id) {
            if follower.answered.is_none_or(|(had, _)| had.mono < sent.mono) {
                follower.answered = Some((sent, Duration::from_millis(u64::from(lease_ms))));
            }
            follower.applied = follower.applied.max(applied);
            follower.round = follower.round.max(round);
        }
        if !late {
            self.compare_clocks(from, clock_ms, now);
        }
        self.extend_window(now);
    }

    /// R13: extends the window as far as the grants of a majority reach, with the own vote.
    pub(super) fn extend_window(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        // A new voter that stops answering must not end the leadership, so the change waits at most half a window.
        let can_wait = leading.lease.left(now) * 2 > self.shortest_window(leading, now);
        let quorum = leading.voters.next_quorum.as_ref().filter(|_| can_wait).unwrap_or(&leading.voters.quorum);
        let Some(Window { left, lease }) = self.window_of(quorum, now) else { return };
        let Role::Leading(leading) = &mut self.role else { return };
        if left <= leading.lease.left(now) || !leading.lease.is_live(Duration::ZERO, now) {
            return;
        }
        leading.lease = lease;
        leading.renewals.suspended = false;
        if leading.is_active() {
            self.event(Event::LeaseExtended(lease));
        }
    }

    /// The length of the present window, or of the one after the waiting change of voters if that is shorter. New voters
    /// with much shorter grants cover the window only when it has run down to their length.
    fn shortest_window(&self, leading: &Leading, now: Now) -> Duration {
        let next = leading.voters.next_quorum.as_ref().and_then(|quorum| self.window_of(quorum, now));
        // Nobody could keep a window that is shorter than two retries.
        let next = next.map(|window| window.lease.length()).filter(|length| *length >= self.settings.timing.retry * 2);
        leading.lease.length().min(next.unwrap_or(Duration::MAX))
    }

    /// The window that this quorum has granted with its answers so far.
    pub(super) fn window_of(&self, quorum: &Quorum, now: Now) -> Option<Window> {
        let Role::Leading(leading) = &self.role else { return None };
        let own = leading.renewals.rounds.newest().map(|sent| (sent, self.settings.timing.grant));
        quorum.reached_by(|voter| {
            let answered = if voter.id == self.me.id {
                own
            } else {
                leading.followers.get(&voter.id).filter(|f| f.instance == voter.instance).and_then(|f| f.answered)
            };
            answered.map(|(sent, d)| {
                Window::new(Lease::new(leading.epoch, sent, holder_length(d, self.settings.rules)), now)
            })
        })
    }

    /// Whether this quorum has granted all of the present window. The voters may only change to a set that has done so.
    /// Otherwise a majority of the new set without a grantor of the window could elect another leader within it (I6).
    pub(super) fn is_window_covered_by(&self, quorum: &Quorum, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        self.window_of(quorum, now).is_some_and(|window| window.left >= leading.lease.left(now))
    }

    /// Forgets every answer counted so far and asks again at once.
    pub(super) fn suspend_lease(&mut self, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        leading.renewals.suspended = true;
        leading.renewals.rounds = Rounds::default();
        leading.renewals.next_round = now.mono;
        for follower in leading.followers.values_mut() {
            follower.answered = None;
        }
        if leading.is_active() {
            let epoch = leading.epoch;
            self.event(Event::LeaseSuspended { epoch });
        }
    }
}
