//! Models runs: the driver's journal for one task, and the guardian that outlives the agent
//! (docs/internals/protocol.md, "Runs and fencing").
//!
//! The journal (`journal`), lease, release and death notification are production code. The few driver steps between
//! them mirror `run::runner`, which needs a real process.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::cluster::Durable;
use quorate_core::cluster::Lease;
use quorate_core::journal::{ExitedProcesses, Journal, JournalEntry, unfinished_runs};
use quorate_core::records::RUN;
use quorate_core::task::RunId;
use quorate_proto::Epoch;
use quorate_proto::message::Message;

use crate::config::{Config, DriverBug, GRACE_MS, member};
use crate::host::{Host, Outcome, Write};
use crate::input::{Fact, Input};

/// The model's only task.
const TASK: &str = "t";

/// The guardian of one agent process.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Guardian {
    boot: u8,
    pub(crate) is_agent_alive: bool,
    /// The run deadline, on the host's clock.
    deadline: Option<u64>,
    pub(crate) run: Option<Run>,
    /// Prepared messages: `release` is sent when no run is left, `lease_ended` as soon as the agent is dead.
    pub(crate) release: Option<Message>,
    pub(crate) lease_ended: Option<Message>,
    recipients: Vec<SocketAddr>,
}

#[derive(Debug, Clone, Hash)]
pub(crate) struct Run {
    pub(crate) epoch: Epoch,
    /// When the interrupted run is killed.
    pub(crate) kill_at: Option<u64>,
}

/// Returns the fencing token in the task's journal entry on this disk. The token never decreases (I8).
pub(crate) fn fence(disk: &Durable) -> Option<Epoch> {
    let (_, value) = disk.registers.get(&format!("run/{TASK}"))?;
    Some(RUN.decode(value.as_ref()?.inline()?)?.epoch)
}

impl Guardian {
    pub(crate) fn new(boot: u8) -> Self {
        Self {
            boot,
            is_agent_alive: true,
            deadline: None,
            run: None,
            release: None,
            lease_ended: None,
            recipients: Vec::new(),
        }
    }

    /// Whether this guardian can still have any effect.
    pub(crate) fn has_pending_work(&self) -> bool {
        self.run.is_some() || self.release.is_some()
    }

    fn interrupt(&mut self, at: u64) {
        if let Some(run) = &mut self.run {
            run.kill_at = Some(run.kill_at.map_or(at + GRACE_MS, |kill| kill.min(at + GRACE_MS)));
        }
    }

    pub(crate) fn agent_died(&mut self, clock: u64) {
        if self.is_agent_alive {
            self.is_agent_alive = false;
            self.interrupt(clock);
        }
    }

    /// Interrupts the run at the deadline, and removes it one step after `kill_at`. Reaping takes less than a step.
    pub(crate) fn advance_to(&mut self, clock: u64, bug: DriverBug) {
        if let Some(deadline) = self.deadline
            && deadline <= clock
            && bug != DriverBug::NoDeadline
        {
            self.interrupt(deadline);
        }
        if self.run.as_ref().is_some_and(|run| run.kill_at.is_some_and(|kill| kill < clock)) {
            self.run = None;
        }
    }
}

impl Host {
    pub(crate) fn guardian(&mut self) -> &mut Guardian {
        self.guardians.last_mut().unwrap()
    }

    pub(crate) fn runs_alive(&self) -> usize {
        self.guardians.iter().filter(|guardian| guardian.run.is_some()).count()
    }

    pub(crate) fn may_start(&self) -> bool {
        let starting = self.writes.values().any(|write| matches!(write, Write::RunStarts { .. }));
        let busy = self.guardians.last().is_some_and(|guardian| guardian.run.is_some());
        self.active.is_some()
            && self.lease_epoch.is_some()
            && !self.is_transferring
            && !busy
            && !starting
            && self.clock >= self.wait_until
    }

    pub(crate) fn may_finish_transfer(&self, bug: DriverBug) -> bool {
        let starting = self.writes.values().any(|write| matches!(write, Write::RunStarts { .. }));
        let alive = self.guardians.last().is_some_and(|guardian| guardian.run.is_some());
        self.is_transferring && (bug == DriverBug::HandOverAlive || !alive && !starting)
    }

    pub(crate) fn handle_lease_gained(&mut self, config: &Config, lease: &Lease) {
        let journal = self.machine.durable().registers.iter();
        let journal =
            journal.filter_map(|(key, (_, value))| Some((key.clone(), value.as_ref()?.inline()?.to_vec()))).collect();
        let mut released = self.machine.released_epochs().clone();
        if config.bug == DriverBug::AnyRelease {
            let agents = 0..config.agents;
            let all = self
                .machine
                .released_epochs()
                .iter()
                .flat_map(|(epoch, _)| agents.clone().map(|a| (*epoch, member(a))));
            released.extend(all);
        }
        let journal = Journal::read(&journal);
        // Use the maximum wait, because the state does not track which leadership terms an agent has seen.
        let time_since_superseded = |_| Duration::ZERO;
        let waits = unfinished_runs(&journal, &released, &ExitedProcesses::new(), lease.epoch(), time_since_superseded);
        let wait = waits.iter().map(|u| u.wait).max().unwrap_or_default();
        let wait = if config.bug == DriverBug::NoWait { Duration::ZERO } else { wait };
        self.wait_until = self.clock + u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap();
        self.extend(lease);
    }

    pub(crate) fn extend(&mut self, lease: &Lease) {
        let deadline = u64::try_from(lease.expiry_boot().as_millis()).unwrap();
        self.guardian().deadline = Some(deadline);
    }

    pub(crate) fn interrupt(&mut self) {
        let clock = self.clock;
        self.guardian().interrupt(clock);
    }

    pub(crate) fn renew_death_notification(&mut self) {
        let notification = self.machine.death_notification();
        let guardian = self.guardian();
        let (release, lease_ended, to) = notification.map_or((None, None, Vec::new()), |notification| {
            (Some(notification.release), Some(notification.lease_ended), notification.recipients)
        });
        (guardian.release, guardian.lease_ended, guardian.recipients) = (release, lease_ended, to);
    }

    fn write_journal(&mut self, epoch: Epoch, finished: bool) -> bool {
        let run = RunId::from_bytes([u8::try_from(epoch.0).unwrap(); 16]);
        let entry = JournalEntry { finished, ..JournalEntry::new(epoch, run, member(self.id), GRACE_MS) };
        let entries = [RUN.put(TASK, &entry)];
        let now = self.now();
        let id = self.machine.propose(&entries, now);
        if let Some(id) = id {
            self.writes.insert(id, if finished { Write::RunEnds { epoch } } else { Write::RunStarts { epoch } });
        }
        id.is_some()
    }

    fn spawn(&mut self, epoch: Epoch) {
        self.guardian().run = Some(Run { epoch, kill_at: None });
    }

    /// Handles a committed journal entry. The run starts only if the same lease is still valid (R15).
    pub(crate) fn handle_journaled(&mut self, config: &Config, write: Write, outcome: &mut Outcome) {
        let (Write::RunStarts { epoch } | Write::RunEnds { epoch }) = write else { return };
        outcome.facts.push(Fact::Journaled);
        if !matches!(write, Write::RunStarts { .. }) || config.bug == DriverBug::JournalLater {
            return;
        }
        let live = self.machine.lease(self.now()).is_some_and(|lease| lease.epoch() == epoch);
        if live || config.bug == DriverBug::NoCheck {
            self.spawn(epoch);
        }
    }

    pub(crate) fn run_input(&mut self, input: &Input, config: &Config, outcome: &mut Outcome) {
        match input {
            Input::StartRun => {
                let Some(epoch) = self.lease_epoch else { return };
                if self.write_journal(epoch, false) && config.bug == DriverBug::JournalLater {
                    self.spawn(epoch);
                }
            }
            Input::RunEnds => {
                let Some(run) = self.guardian().run.take() else { return };
                if self.active == Some(run.epoch) {
                    self.write_journal(run.epoch, true);
                }
            }
            Input::RunDies(guardian) => self.guardians[*guardian].run = None,
            Input::TellOfDeath(guardian) => {
                let Some(message) = self.guardians[*guardian].lease_ended.take() else { return };
                for to in self.guardians[*guardian].recipients.clone() {
                    self.transmit(config, to, message.clone(), &mut outcome.sent);
                }
            }
            Input::SendRelease(guardian) => {
                let Some(message) = self.guardians[*guardian].release.take() else { return };
                for to in self.guardians[*guardian].recipients.clone() {
                    self.transmit(config, to, message.clone(), &mut outcome.sent);
                }
                // The message does not help this host's current process, whose lease has a different boot nonce.
                let last = self.guardians.len() - 1;
                let mut number = 0;
                self.guardians.retain(|guardian| {
                    number += 1;
                    guardian.has_pending_work() || number == last + 1
                });
            }
            _ => {}
        }
    }
}
