//! Simulates the agent's event loop and guardian, as `agent::driver`, `run::runner` and `guardian` implement them. The
//! loop writes the journal, checks the lease, executes the run, and writes the journal again. The guardian terminates
//! runs at the deadline, and releases a dead agent's lease once all its runs have exited.

use quorate_core::cluster::Cluster;
use quorate_core::cluster::leadership::Postponement;
use quorate_core::journal::JournalEntry;
use quorate_core::task::RunId;
use quorate_proto::Epoch;
use quorate_proto::message::Put;

use super::host::{ActiveRun, GRACE, Input, Notification, Purpose, Run, RunNumber, Stopping};
use super::scenario::{MS, SECOND};
use super::world::{SimEvent, World, address, micros};
use crate::leadership::facts::Fact;

/// The number of tasks.
const TASKS: usize = 3;
/// How long a stopping agent waits for its successor.
const SUCCESSOR_WAIT: u64 = 2 * SECOND;

impl World {
    pub(super) fn handle_notification(&mut self, host: usize, notification: Notification) {
        let now = self.hosts[host].now(self.real());
        let Some(process) = &mut self.hosts[host].process else { return };
        match notification {
            Notification::Elected(lease, waits) => {
                process.lease = Some(lease);
                process.transfer_pending = false;
                process.waits =
                    waits.into_iter().map(|(t, wait)| (t, now.mono + std::time::Duration::from_micros(wait))).collect();
                self.renew_deadline(host);
                self.start_polling(host);
            }
            Notification::Extended(lease) => {
                process.lease = Some(lease);
                self.renew_deadline(host);
            }
            Notification::Suspended => process.lease = None,
            Notification::Lost => {
                process.lease = None;
                (process.transfer_pending, process.waits_for_runs) = (false, false);
                let life = process.life;
                self.stop_all(host, life);
                self.check_stop(host);
            }
            Notification::Transfer { after_runs: true } if !process.active_runs.is_empty() => {
                self.stats.count("hand-overs after runs");
                process.waits_for_runs = true;
                self.with_cluster(host, |cluster, now| cluster.postpone_transfer(Some(Postponement::ActiveRuns), now));
            }
            Notification::Transfer { .. } => {
                process.transfer_pending = true;
                let (stopping, life) = (process.stopping.is_some(), process.life);
                if stopping {
                    self.stop_all(host, life);
                } else {
                    self.later(host, GRACE, Input::TransferTimeout);
                }
                self.check_transfer(host);
            }
            Notification::Committed(Purpose::Started(run)) => self.spawn(host, run),
            Notification::Unknown(Purpose::Started(run) | Purpose::Ended(run))
            | Notification::Committed(Purpose::Ended(run)) => {
                self.remove_run(host, run);
            }
            Notification::Committed(Purpose::Call(call)) => self.complete_call(call),
            Notification::Unknown(Purpose::Call(_)) => self.stats.count("calls of unknown outcome"),
        }
    }

    fn start_polling(&mut self, host: usize) {
        let interval = self.scenario.run_interval;
        let Some(process) = &mut self.hosts[host].process else { return };
        if !process.work_check_scheduled {
            process.work_check_scheduled = true;
            let first = self.rng.range(0, interval);
            self.later(host, first, Input::CheckForWork);
        }
    }

    /// Checks for a task to run, and whether the agent can shut down.
    pub(super) fn poll_for_work(&mut self, host: usize) {
        let next = self.rng.exponential(self.scenario.run_interval);
        let task = self.rng.index(TASKS);
        let margin = self.scenario.profile.timing().lease.start_margin;
        let now = self.hosts[host].now(self.real());
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.lease.is_none() && process.stopping.is_none() {
            process.work_check_scheduled = false;
            return;
        }
        let stopping = process.stopping.is_some();
        self.later(host, if stopping { 50 * MS } else { next }, Input::CheckForWork);
        if stopping {
            return self.check_stop(host);
        }
        let Some(process) = &mut self.hosts[host].process else { return };
        let free = !process.transfer_pending && process.active_runs.values().all(|held| held.task != task);
        let waits = process.waits.get(&task).is_some_and(|until| *until > now.mono);
        let Some(lease) = process.lease.filter(|lease| free && !waits && lease.is_live(margin, now)) else { return };
        self.runs += 1;
        let run = self.runs;
        process.active_runs.insert(run, ActiveRun { task, epoch: lease.epoch() });
        if !self.write_journal(host, run, false) {
            self.remove_run(host, run);
        }
    }

    /// Writes to the journal. Returns `false` if nothing was written.
    fn write_journal(&mut self, host: usize, run: RunNumber, finished: bool) -> bool {
        let now = self.hosts[host].now(self.real());
        let agent = self.hosts[host].id.clone();
        let Some(process) = &mut self.hosts[host].process else { return false };
        let Some(held) = process.active_runs.get(&run).copied() else { return false };
        if process.cluster.lease(now).is_none_or(|lease| lease.epoch() != held.epoch) {
            return false;
        }
        let mut id = [0; 16];
        id[..8].copy_from_slice(&run.to_be_bytes());
        let id = RunId::from_bytes(id);
        let journal_entry = JournalEntry { finished, ..JournalEntry::new(held.epoch, id, agent, GRACE / MS) };
        let entry = quorate_core::records::RUN.put(&format!("t{}", held.task), &journal_entry);
        let purpose = if finished { Purpose::Ended(run) } else { Purpose::Started(run) };
        let key = entry.key.clone();
        let Some(write) = process.cluster.propose(&[Put::from(&entry)], now) else { return false };
        process.writes.insert(write, (key, purpose));
        self.with_cluster(host, |_, _| {});
        true
    }

    /// Starts a run whose journal entry is committed, after the agent and the guardian recheck the lease.
    fn spawn(&mut self, host: usize, run: RunNumber) {
        let real = self.real();
        let now = self.hosts[host].now(real);
        let margin = self.scenario.profile.timing().lease.start_margin;
        let Some(who) = self.hosts[host].process_id(host) else { return };
        let machine = &mut self.hosts[host];
        let Some(process) = &mut machine.process else { return };
        let Some(active_run) = process.active_runs.get(&run).copied() else { return };
        let lease = process.lease.filter(|l| l.epoch() == active_run.epoch && l.is_live(margin, now));
        let guardian = machine.guardians.iter_mut().find(|g| g.life == who.life);
        let (Some(lease), Some(guardian)) = (lease, guardian.filter(|g| g.deadline > now.boot)) else {
            self.stats.count("starts refused");
            if !self.write_journal(host, run, true) {
                self.remove_run(host, run);
            }
            return;
        };
        guardian.runs.insert(run, Run { epoch: active_run.epoch, stopped: false });
        self.stats.count("runs");
        let excused = self.is_exempt(host);
        let live = lease.is_live(std::time::Duration::ZERO, now);
        if self.requires_quorum() {
            self.check_fact(&Fact::Effect { epoch: active_run.epoch, who, live, excused });
            let hosts = &self.hosts;
            let is_host_exempt = |h: usize| hosts[h].machine_paused || hosts[h].runs_excused_until > real;
            let overlap_check = self.overlaps.begin(run, active_run.task, active_run.epoch, who, is_host_exempt);
            self.record_check(overlap_check);
            self.send_effect(active_run.epoch);
        }
        let length = if self.rng.percent(15) { 3 * SECOND } else { 150 * MS };
        let exit_delay = self.rng.exponential(length);
        self.after(exit_delay, SimEvent::RunEnds { host, run });
    }

    /// Sends an effect to the external resource that checks fencing tokens.
    fn send_effect(&mut self, token: Epoch) {
        let delay = if self.rng.percent(10) { 2 * SECOND } else { 10 * MS };
        let arrival = self.rng.range(0, delay);
        self.after(arrival, SimEvent::Effect { token });
    }

    /// Handles the exit of a child process.
    pub(super) fn handle_child_exit(&mut self, host: usize, run: RunNumber) {
        if self.hosts[host].machine_paused {
            return self.after(10 * MS, SimEvent::RunEnds { host, run });
        }
        let Some(at) = self.hosts[host].guardians.iter().position(|g| g.runs.contains_key(&run)) else { return };
        let guardian = &mut self.hosts[host].guardians[at];
        let ended = guardian.runs.remove(&run);
        let life = guardian.life;
        self.overlaps.end(run);
        if let Some(ended) = ended.filter(|_| self.requires_quorum()) {
            self.send_effect(ended.epoch);
        }
        if self.is_process_alive(host, life) {
            let delay = self.rng.range(0, MS);
            self.after(delay, SimEvent::Input { host, life, input: Input::RunEnded(run) });
        }
        self.release_dead_agent_lease(host, life);
    }

    pub(super) fn handle_run_ended(&mut self, host: usize, run: RunNumber) {
        if !self.write_journal(host, run, true) {
            self.remove_run(host, run);
        }
    }

    /// Removes a finished run from the event loop.
    fn remove_run(&mut self, host: usize, run: RunNumber) {
        let Some(process) = &mut self.hosts[host].process else { return };
        process.active_runs.remove(&run);
        self.check_transfer(host);
        self.check_stop(host);
    }

    fn check_transfer(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if !process.active_runs.is_empty() {
            return;
        }
        if std::mem::take(&mut process.waits_for_runs) {
            self.with_cluster(host, |cluster, now| cluster.postpone_transfer(None, now));
        }
        let Some(process) = &mut self.hosts[host].process else { return };
        if std::mem::take(&mut process.transfer_pending) {
            self.with_cluster(host, Cluster::runs_stopped);
        }
    }

    pub(super) fn handle_transfer_timeout(&mut self, host: usize) {
        let Some(process) = &self.hosts[host].process else { return };
        if process.transfer_pending {
            let life = process.life;
            self.stop_all(host, life);
        }
    }

    // SIGTERM.

    pub(super) fn begin_stop(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.stopping.is_some() {
            return;
        }
        process.stopping = Some(Stopping { until: None, leave_sent: false });
        let (transferring, life) = (process.transfer_pending, process.life);
        if transferring {
            self.stop_all(host, life);
        }
        self.with_cluster(host, |cluster, now| cluster.step_down("this agent stops", true, now));
        self.start_polling(host);
    }

    fn check_stop(&mut self, host: usize) {
        let real = self.real();
        let machine = &mut self.hosts[host];
        let Some(process) = &mut machine.process else { return };
        let Some(stopping) = &mut process.stopping else { return };
        if stopping.leave_sent || process.lease.is_some() || !process.active_runs.is_empty() {
            return;
        }
        let until = *stopping.until.get_or_insert(real + SUCCESSOR_WAIT);
        let has_successor = process.cluster.view().leader.as_ref().is_some_and(|leader| *leader != machine.id);
        if has_successor || real >= until {
            stopping.leave_sent = true;
            self.with_cluster(host, Cluster::leave);
        }
    }

    // The guardian.

    fn renew_deadline(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        let Some(process) = &machine.process else { return };
        let (Some(lease), life) = (process.lease, process.life) else { return };
        let Some(guardian) = machine.guardians.iter_mut().find(|g| g.life == life) else { return };
        guardian.deadline = lease.expiry_boot();
        if !guardian.watching {
            guardian.watching = true;
            self.after(0, SimEvent::Deadline { host, life });
        }
    }

    pub(super) fn check_deadline(&mut self, host: usize, life: u32) {
        let real = self.real();
        let machine = &mut self.hosts[host];
        let now = machine.now(real);
        let Some(guardian) = machine.guardians.iter_mut().find(|g| g.life == life) else { return };
        if machine.machine_paused {
            return self.after(5 * MS, SimEvent::Deadline { host, life });
        }
        if now.boot < guardian.deadline {
            // If this is too early for a slow clock, the guardian checks again.
            let remaining = micros(guardian.deadline.saturating_sub(now.boot));
            return self.after(remaining + 500, SimEvent::Deadline { host, life });
        }
        guardian.watching = false;
        if !guardian.runs.is_empty() {
            self.stats.count("deadlines enforced");
            self.stop_all(host, life);
        }
    }

    /// Sends SIGINT to all runs, and SIGKILL after the grace period.
    fn stop_all(&mut self, host: usize, life: u32) {
        let Some(guardian) = self.hosts[host].guardians.iter_mut().find(|g| g.life == life) else { return };
        let mut signaled_runs = Vec::new();
        for (run, state) in guardian.runs.iter_mut().filter(|(_, state)| !state.stopped) {
            state.stopped = true;
            signaled_runs.push(*run);
        }
        for run in signaled_runs {
            self.stats.count("runs stopped");
            let slow_to_stop = self.rng.percent(30);
            let exit_delay = if slow_to_stop { GRACE + 20 * MS } else { self.rng.range(0, GRACE) };
            self.after(exit_delay, SimEvent::RunEnds { host, run });
        }
    }

    /// Handles an agent's death, which closes the pipe to its guardian.
    pub(super) fn agent_died(&mut self, host: usize, life: u32) {
        let Some(guardian) = self.hosts[host].guardians.iter_mut().find(|g| g.life == life) else { return };
        guardian.agent_dead = true;
        self.stop_all(host, life);
        self.release_dead_agent_lease(host, life);
    }

    fn release_dead_agent_lease(&mut self, host: usize, life: u32) {
        let Some(guardian) = self.hosts[host].guardians.iter_mut().find(|g| g.life == life) else { return };
        if !guardian.agent_dead {
            return;
        }
        if !guardian.runs.is_empty() {
            if !std::mem::replace(&mut guardian.death_reported, true)
                && let Some(notification) = guardian.death_notification.clone()
            {
                self.stats.count("deaths told");
                for to in notification.recipients {
                    self.net.send(address(host), to, notification.lease_ended.clone());
                }
            }
            return;
        }
        let notification = guardian.death_notification.take();
        self.hosts[host].guardians.retain(|g| g.life != life);
        let Some(notification) = notification else { return };
        self.stats.count("releases for the dead");
        for to in notification.recipients {
            self.net.send(address(host), to, notification.release.clone());
        }
    }
}
