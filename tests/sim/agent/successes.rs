//! Guardian reports of scheduled commands that succeeded while their agent was dead or hung.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::{self, Event};
use quorate_core::coordinator::success_report_for;
use quorate_core::task::{RunId, StartAttempt};

use super::scenario::MS;
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

const REPORT_INTERVAL: SimTime = 20 * MS;
const MAX_REPORTS: u8 = 3;

/// The message that an agent prepares in case a run succeeds.
pub(super) struct Success {
    pub(super) life: ProcessId,
    run: cluster::RunSuccess,
    message: (Vec<u8>, Vec<SocketAddr>),
    /// When the run's authority expires. Set once the run succeeds.
    expires_at: Option<SimTime>,
    reports_sent: u8,
}

impl World {
    pub(super) fn prepare_success(&mut self, life: ProcessId, start: &StartAttempt) {
        if let Some(success) = success_report_for(start, self.rules)
            && let Some(message) = self.process(life).unwrap().cluster.success_message(success)
        {
            self.successes
                .insert(start.run, Success { life, run: success, message, expires_at: None, reports_sent: 0 });
        }
    }

    /// Records that an attempt's process exited, and how much authority remained.
    pub(super) fn record_exit(&mut self, run: RunId, has_succeeded: bool, lease_remaining: Duration) {
        match self.successes.get_mut(&run).filter(|_| has_succeeded) {
            Some(success) => {
                success.expires_at = Some(self.now + SimTime::try_from(lease_remaining.as_micros()).unwrap());
            }
            None => drop(self.successes.remove(&run)),
        }
        self.report_success(run);
    }

    /// Simulates a dead agent's guardian, which writes its success records to disk as it exits.
    pub(super) fn persist_successes(&mut self, dead: ProcessId) {
        let host = &mut self.hosts[dead.host];
        let before = host.stored_successes.len();
        host.stored_successes
            .extend(host.pending_successes.extract_if(.., |(life, _)| *life == dead).map(|(_, success)| success));
        if let (true, Some(next)) = (host.stored_successes.len() > before, self.life_of(dead.host)) {
            self.deliver_after(next, 50 * MS, move |world| world.read_successes(next));
        }
    }

    pub(super) fn read_successes(&mut self, life: ProcessId) {
        for success in self.hosts[life.host].stored_successes.clone() {
            self.stats.count("successes read from a disk");
            self.with_coordinator(life, |it, time| it.handle_event(&Event::RunSucceeded(success), time));
        }
    }

    fn report_success(&mut self, run: RunId) {
        let Some(mut success) = self.successes.remove(&run) else { return };
        let (life, now) = (success.life, self.now);
        let is_open =
            self.process(life).map(|it| it.coordinator.is_run_open(run) || it.executor.runs.epoch(run).is_some());
        if is_open == Some(false) || success.reports_sent == MAX_REPORTS {
            self.hosts[life.host].pending_successes.extend(is_open.is_none().then_some((life, success.run)));
            return self.release(life);
        }
        if is_open.is_none() || success.expires_at <= Some(now) {
            success.reports_sent += 1;
            self.stats.count("successes told by guardians");
            for to in &success.message.1 {
                self.transmit(life.host, *to, success.message.0.clone());
            }
        }
        self.successes.insert(run, success);
        self.after(REPORT_INTERVAL, move |world| world.report_success(run));
    }
}
