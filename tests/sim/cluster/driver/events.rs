//! The driver's handlers for core events.

use std::time::Duration;

use quorate_core::cluster::output::Event;
use quorate_core::journal;
use quorate_proto::identity::AgentRole;

use super::super::host::{Input, Notification, Purpose};
use super::super::registers;
use super::super::scenario::{MS, SECOND};
use super::super::world::{SimEvent, World, micros};
use crate::leadership::facts::{Fact, ProcessId};

impl World {
    pub(super) fn handle_core_event(&mut self, host: usize, process_id: ProcessId, event: &Event) {
        self.trace(|| format!("n{} {event:?}", host + 1));
        let real = self.real();
        let now = self.hosts[host].now(real);
        let notification = match event {
            &Event::LeaseGained(lease) => {
                self.stats.count("leaders");
                self.led.push((real, lease.epoch(), process_id));
                self.check_lease(lease.remaining(now));
                let Some(process) = &mut self.hosts[host].process else { return };
                process.window = Some(lease);
                process.view_index = 0;
                let registers = process.cluster.registers().clone();
                let released = process.cluster.released_epochs().clone();
                let past_leaders = process.cluster.past_leaders().clone();
                if self.requires_quorum() {
                    self.check_fact(&Fact::Leads { epoch: lease.epoch(), who: process_id });
                    self.check_fact(&Fact::Active { epoch: lease.epoch(), registers: &registers });
                }
                let journal = registers::journal(&registers);
                let found = self.journal.found(lease.epoch(), &registers::newest_runs(&journal));
                if self.requires_quorum() {
                    self.record_check(found);
                }
                let journal = journal::Journal::read(&journal);
                let ended = journal::ExitedProcesses::new();
                let time_since_superseded = |epoch| past_leaders.time_since_superseded(epoch, now.mono);
                let waits: Vec<(usize, u64)> =
                    journal::unfinished_runs(&journal, &released, &ended, lease.epoch(), time_since_superseded)
                        .into_iter()
                        .filter_map(|u| Some((registers::task_of(&u.task)?, micros(u.wait))))
                        .collect();
                self.stats.add("waits for unfinished runs", waits.len() as u64);
                Notification::Elected(lease, waits)
            }
            &Event::LeaseExtended(lease) => {
                if let Some(process) = &mut self.hosts[host].process {
                    process.window = Some(lease);
                }
                self.check_lease(lease.remaining(now));
                Notification::Extended(lease)
            }
            Event::LeaseSuspended { .. } => {
                self.stats.count("leases suspended");
                if let Some(process) = &mut self.hosts[host].process {
                    process.window = None;
                }
                Notification::Suspended
            }
            Event::LeaseLost { .. } => {
                self.stats.count("leases lost");
                if let Some(process) = &mut self.hosts[host].process {
                    process.window = None;
                }
                Notification::Lost
            }
            Event::TransferLeadership { wait_for_runs, .. } => {
                self.stats.count("hand-overs");
                Notification::Transfer { after_runs: *wait_for_runs }
            }
            Event::Committed(id) => {
                let write = self.hosts[host].process.as_mut().and_then(|p| p.writes.remove(id));
                let Some((key, purpose)) = write else { return };
                self.handle_committed(host, &key, &purpose);
                Notification::Committed(purpose)
            }
            Event::OutcomeUnknown(id) => {
                self.stats.count("writes unknown");
                let write = self.hosts[host].process.as_mut().and_then(|p| p.writes.remove(id));
                let Some((_, purpose)) = write else { return };
                Notification::Unknown(purpose)
            }
            Event::Fatal { .. } => return self.handle_fatal(host, process_id),
            Event::Claiming { epoch, .. } if self.scenario.role(host) == AgentRole::Witness => {
                return self.check_fact(&Fact::WitnessClaims { epoch: *epoch, who: process_id });
            }
            Event::MemberDown { .. } => return self.stats.count("members down"),
            Event::ClaimAbandoned { epoch, .. } => {
                self.check_fact(&Fact::ClaimAbandoned { epoch: *epoch, who: process_id });
                return self.stats.count("claims given up");
            }
            Event::ClaimFailed { .. } => return self.stats.count("claims failed"),
            Event::IdentityRenewed { .. } => return self.stats.count("identities renewed"),
            Event::ProcessEnded { .. } => return self.stats.count("deaths heard"),
            _ => return,
        };
        self.notify_loop(host, notification);
    }

    /// Sends a notification to the agent's loop, where it arrives later and in order.
    pub(super) fn notify_loop(&mut self, host: usize, notification: Notification) {
        let (real, delay) = (self.real(), self.rng.range(0, MS));
        let Some(process) = &mut self.hosts[host].process else { return };
        let at = (real + delay).max(process.last_notification_at);
        process.last_notification_at = at;
        let life = process.life;
        self.at(at, SimEvent::Input { host, life, input: Input::Notification(notification) });
    }

    pub(super) fn check_lease(&mut self, remaining: Duration) {
        let longest = self.scenario.grant();
        self.check_fact(&Fact::Lease { left: micros(remaining), longest });
    }

    /// Handles a fatal error from the core. The driver stops immediately, and the agent restarts later.
    pub(super) fn handle_fatal(&mut self, host: usize, process_id: ProcessId) {
        self.stats.count("processes told to stop");
        self.check_fact(&Fact::Fatal { life: process_id.life });
        while self.hosts[host].process.as_mut().is_some_and(|p| p.cluster.poll_output().is_some()) {
            self.check_fact(&Fact::Output { life: process_id.life });
        }
        // The agent waits for its guardian, which then has nothing to release.
        if let Some(guardian) = self.hosts[host].guardians.iter_mut().find(|g| g.life == process_id.life) {
            guardian.death_notification = None;
        }
        self.kill(host);
        let restart_delay = self.rng.range(SECOND, 3 * SECOND);
        self.after(restart_delay, SimEvent::Start { host });
    }

    pub(super) fn handle_committed(&mut self, host: usize, key: &str, purpose: &Purpose) {
        self.stats.count("writes acknowledged");
        match purpose {
            Purpose::Started(run) => {
                let active_run = self.hosts[host].process.as_ref().and_then(|p| p.active_runs.get(run).copied());
                if let Some(active_run) = active_run {
                    self.journal.record_ack(active_run.task, active_run.epoch, *run);
                }
            }
            Purpose::Ended(_) => {}
            Purpose::Call(call) => {
                if let Some(value) = self.clients.value_of(*call)
                    && self.requires_quorum()
                {
                    self.check_fact(&Fact::Acknowledged { key, value });
                }
            }
        }
    }
}
