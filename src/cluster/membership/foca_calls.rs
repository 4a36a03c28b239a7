//! Wraps every call into foca: measures timer delay before the call, and handles effects and membership changes
//! after it.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{State, Timer};

use super::effects::FocaEvent;
use super::identity_renewals::INCARNATION_LIMIT;
use super::peer::Peer;
use super::rules::Rule;
use super::timers::MaintenanceTimer;
use super::{Event, Membership, Output, Phase, scale};

impl Membership {
    /// Measures timer delay, and postpones failure detection if this agent was stalled.
    pub(super) fn measure_lateness(&mut self, now: Duration) {
        let delay = self.timers.next().map_or(Duration::ZERO, |(at, _)| now.saturating_sub(at));
        self.stats.last_timer_delay = delay;
        self.stats.max_timer_delay = self.stats.max_timer_delay.max(delay);
        if delay > self.settings.timing.probe_rtt
            && self.phase == Phase::Active
            && self.settings.rules.enforces(Rule::Lateness)
        {
            self.timers.postpone_failure_detection(delay, now.saturating_sub(delay));
            self.health.handle_lateness(delay);
            self.outputs.push_back(Output::Event(Event::Late { delay }));
        }
    }

    pub(super) fn fire_swim_timer(&mut self, timer: Timer<Peer>, now: Duration) {
        if matches!(timer, Timer::PeriodicGossip(_)) && self.swim.foca.updates_backlog() == 0 {
            return self.timers.suspend_gossip(timer);
        }
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer {
            let is_still_suspect = self.swim.foca.iter_members().any(|member| {
                member.state() == State::Suspect && member.incarnation() == *incarnation && member.id() == member_id
            });
            if !is_still_suspect && self.settings.rules.enforces(Rule::StaleTimer) {
                self.stats.stale_timers += 1;
                return;
            }
        }
        self.call(|foca, effects| foca.handle_timer(timer, effects), now);
    }

    /// Processes foca's pending output and any membership changes after a call, even a failed one.
    pub(super) fn process_effects(&mut self, result: Result<(), foca::Error>, now: Duration) {
        if let Err(error) = result {
            self.stats.count_foca_error(&error);
        }
        for event in std::mem::take(&mut self.swim.effects.events) {
            self.handle_foca_event(event, now);
        }
        for (timer, delay) in std::mem::take(&mut self.swim.effects.timers) {
            let is_probe = matches!(timer, Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. });
            let delay = if is_probe { self.health.scale_timeout(delay) } else { delay };
            self.timers.submit(timer, delay, now);
        }
        for (to, payload) in std::mem::take(&mut self.swim.effects.sends) {
            self.transmit(to, payload);
        }
        self.sync_member_table(now);
        self.stats.backlog = self.swim.foca.updates_backlog();
        if self.stats.backlog > 0 {
            // Wait briefly, so that a burst of updates is batched into the same packets.
            self.timers.resume_gossip(self.settings.timing.gossip_period / 10, now);
        }
        self.stats.health = self.health.score();
    }

    pub(super) fn transmit(&mut self, to: SocketAddr, payload: Vec<u8>) {
        self.stats.packets_out += 1;
        self.stats.bytes_out += payload.len() as u64;
        self.outputs.push_back(Output::Transmit { to, payload });
    }

    pub(super) fn handle_foca_event(&mut self, event: FocaEvent, now: Duration) {
        match event {
            FocaEvent::Active => self.become_active(now),
            FocaEvent::Idle => self.become_alone(now),
            FocaEvent::Defunct => self.become_defunct(now),
            FocaEvent::Pinged => {
                self.health.handle_probe(now);
                self.schedule_probe_watchdog(now);
            }
            FocaEvent::ProbeFailed(peer) => {
                self.stats.suspicions += 1;
                self.health.handle_failure();
                self.maintenance.rounds.suspected.insert(peer.key());
            }
            FocaEvent::Sent(incarnation) => {
                if incarnation > self.swim.incarnation {
                    self.stats.refutations += 1;
                    self.health.handle_refutation();
                }
                self.swim.incarnation = incarnation;
                if incarnation >= INCARNATION_LIMIT && !self.timers.is_set(MaintenanceTimer::Renew) {
                    self.timers.set(MaintenanceTimer::Renew, now);
                }
            }
        }
    }

    /// Updates the member table from foca's, and emits events for the changes.
    pub(super) fn sync_member_table(&mut self, now: Duration) {
        let mut events = Vec::new();
        self.table.observe_self(self.swim.identity(), self.swim.incarnation);
        self.table.observe_all(self.swim.foca.iter_membership_state(), now, &mut events);
        self.outputs.extend(events.into_iter().map(Output::Event));
        if std::mem::replace(&mut self.stats_revision, self.table.revision()) != self.stats_revision {
            self.stats.members = self.table.counts();
        }
        if self.stats.members[1] == 0 {
            self.maintenance.rounds.suspected.clear();
        } else if self.phase == Phase::Active && !self.timers.is_set(MaintenanceTimer::NotifySuspects) {
            self.timers.set(MaintenanceTimer::NotifySuspects, now);
        }
        self.rescale();
    }

    /// Scales update retransmissions and the suspicion timeout to the cluster size (G10).
    pub(super) fn rescale(&mut self) {
        let members = self.swim.foca.num_members() + 1;
        if members != self.swim.cluster_size {
            self.swim.cluster_size = members;
            if let Err(error) =
                self.swim.foca.set_config(scale::config(&self.settings.timing, members, &self.settings.rules))
            {
                self.stats.count_foca_error(&error);
            }
        }
    }
}
