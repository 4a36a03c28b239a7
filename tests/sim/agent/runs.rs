//! Simulates the runner, the guardian and run processes.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::attempt::{self, fingerprint};
use quorate_core::cluster::settings::Profile;
use quorate_core::cluster::{EncodedDeathNotification, Lease};
use quorate_core::coordinator::{OneOffResult, Plan};
use quorate_core::definition::Fingerprint;
use quorate_core::definition::spec::Work;
use quorate_core::delegation::calls::{Call, ExecutorProcess, Reply, RunEnd};
use quorate_core::task::CancelReason;
use quorate_core::task::{Outcome, RunId, RunKind, StartAttempt};
use quorate_proto::Epoch;

use super::backends::EXTERNAL;
use super::eligibility::PUSH;
use super::files::PinnedRevision;
use super::scenario::{GUARDED, LAB, MODULE, MS, RENAMED, REVIEWED, SECOND, SITE};
use super::terraform::Apply;
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

/// The interval at which a guardian polls a process.
const POLL_INTERVAL: SimTime = 25 * MS;

/// The dependencies of a seed's modules, other than their revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    Plain,
    /// A module may read files outside of its directory, so its fingerprint is unknown.
    ReadsOutside,
    /// Each agent has different credentials.
    PerAgentCredentials,
    /// Each run gets new secrets, which expire when it finishes.
    DynamicSecrets,
}

impl Setup {
    pub(super) fn from_seed(seed: u64) -> Self {
        match seed % 5 {
            0 => Self::PerAgentCredentials,
            1 => Self::ReadsOutside,
            2 => Self::DynamicSecrets,
            _ => Self::Plain,
        }
    }
}

/// The state of a guardian, which outlives its agent.
#[derive(Debug, Clone, Default)]
pub(super) struct Guardian {
    pub(super) lease: Option<Lease>,
    /// The agent has stopped all runs up to and including this epoch.
    pub(super) stopped_until: Epoch,
    pub(super) death_notification: Option<EncodedDeathNotification>,
    pub(super) runs_ended: Option<(Vec<u8>, Vec<SocketAddr>)>,
}

/// An attempt that an agent executes.
pub(super) struct Attempt {
    pub(super) start: StartAttempt,
    /// Whether the process runs under the authority of another leader.
    pub(super) is_delegated: bool,
    /// The pinned module revision.
    pub(super) pinned: Option<PinnedRevision>,
    cancelled_by: Option<CancelReason>,
    /// The result for the caller.
    result: Option<OneOffResult>,
}

/// The process of an attempt.
pub(super) struct Child {
    pub(super) life: ProcessId,
    pub(super) start: StartAttempt,
    /// When the process finishes, unless it is Terraform.
    pub(super) ends_at: SimTime,
    /// When the task's timeout terminates the process.
    deadline: Option<SimTime>,
    /// Whether the process finishes its work after SIGINT, if the grace period allows.
    pub(super) ignores_sigint: bool,
    /// When the process receives SIGKILL, if it has received SIGINT.
    pub(super) kill_at: Option<SimTime>,
    pub(super) apply: Option<Apply>,
}

impl World {
    pub(super) fn executor_process(&mut self, life: ProcessId) -> ExecutorProcess {
        ExecutorProcess { id: self.hosts[life.host].id.clone(), boot: self.process(life).unwrap().boot }
    }

    /// Returns a run's fingerprint. The simulated Terraform receives its inputs and variables as JSON.
    pub(super) fn fingerprint_of(&self, life: ProcessId, run: RunId) -> Option<Fingerprint> {
        let host = &self.hosts[life.host];
        let Attempt { start, pinned, .. } = &host.process.as_ref().unwrap().attempts[&run];
        let base = match &start.spec.work {
            Work::Command { argv } => {
                fingerprint::for_command(&start.inputs.document(&start.spec), host.id.as_str(), argv, [])
                    .finalize()
                    .into()
            }
            Work::Terraform(work) => {
                let values = serde_json::to_string(&(start.inputs.document(&start.spec), &work.variables)).unwrap();
                let token = if self.setup == Setup::PerAgentCredentials { host.id.to_string() } else { String::new() };
                fingerprint::for_module(
                    &pinned.as_ref()?.assignment.module_hash()?,
                    &[("values", values), ("token", token)],
                )
            }
        };
        Some(fingerprint::with_watched(start, base))
    }

    pub(super) fn has_dynamic_secrets(&self) -> bool {
        self.setup == Setup::DynamicSecrets
    }

    /// Executes an attempt under this agent's own lease.
    pub(super) fn execute(&mut self, life: ProcessId, start: &StartAttempt) {
        let run = start.run;
        if self.process(life).unwrap().executor.runs.run_for_task(&start.run_name).is_some() {
            let end = RunEnd::not_started("a delegated run of the task is here".to_owned());
            return self.with_coordinator(life, |coordinator, time| coordinator.handle_run_ended(run, end, None, time));
        }
        let Some(begin) = self.prepare(life, start, false) else { return };
        let then = move |world: &mut Self, reply| match reply {
            Reply::Done => world.spawn(life, run),
            _ => world.end_attempt(life, run, Outcome::Interrupted("the journal does not have it".to_owned())),
        };
        self.call(life, begin, Box::new(then));
    }

    /// Accepts an attempt. Returns the call that records it in the journal, if one is needed.
    pub(super) fn prepare(&mut self, life: ProcessId, start: &StartAttempt, is_delegated: bool) -> Option<Call> {
        let (run, attempt) = (start.run, start.attempt);
        self.update_exits(life, |exits| exits.begin(&start.run_name, run, attempt, start.epoch));
        self.process(life)?.attempts.insert(
            run,
            Attempt { start: start.clone(), is_delegated, pinned: None, cancelled_by: None, result: None },
        );
        if start.spec.module().is_some()
            && let Err(outcome) = self.pin(life, start)
        {
            self.end_attempt(life, run, outcome);
            return None;
        }
        if attempt::may_skip(start, self.has_dynamic_secrets())
            && attempt::matches_last_apply(start, self.fingerprint_of(life, run))
        {
            self.stats.count("runs not needed");
            self.end_attempt(life, run, Outcome::Unchanged);
            return None;
        }
        Some(Call::Begin { from: self.executor_process(life), run, attempt })
    }

    /// Continues an attempt once it is in the journal.
    pub(super) fn spawn(&mut self, life: ProcessId, run: RunId) {
        let Attempt { start, pinned, .. } = &self.process(life).unwrap().attempts[&run];
        match (start.clone(), pinned.clone()) {
            (start, Some(pinned)) => self.resolve_revision(life, start, pinned),
            (_, None) => self.spawn_with_revision(life, run),
        }
    }

    /// Continues an attempt once its revision is also committed.
    pub(super) fn spawn_with_revision(&mut self, life: ProcessId, run: RunId) {
        let start = self.process(life).unwrap().attempts[&run].start.clone();
        if self.scenario.has_pushes() {
            self.run_with_backend(life, &start);
        } else if self.guards_state(&start) {
            self.spawn_if_state_current(life, &start);
        } else if start.task == EXTERNAL {
            self.spawn_with_moved_state(life, &start);
        } else {
            self.spawn_process(life, run);
        }
    }

    fn guards_state(&self, start: &StartAttempt) -> bool {
        self.scenario.loses_states() && start.task == MODULE && start.kind.applies()
    }

    /// Starts the process, if the attempt still has authority.
    pub(super) fn spawn_process(&mut self, life: ProcessId, run: RunId) {
        let (now, margin) = (self.time(life.host).now, Profile::Local.timing().lease.start_margin);
        let process = self.process(life).unwrap();
        let Attempt { start, is_delegated, cancelled_by, .. } = &process.attempts[&run];
        let lease = if *is_delegated {
            process.executor.runs.lease(run).filter(|_| !process.executor.runs.is_stopped(run))
        } else {
            process.lease.filter(|lease| lease.epoch() == start.epoch && start.epoch > process.guardian.stopped_until)
        };
        if let Some(by) = cancelled_by.clone() {
            return self.end_attempt(life, run, by.into());
        }
        if !lease.is_some_and(|lease| lease.is_live(margin, now)) {
            return self.end_attempt(life, run, Outcome::Interrupted("no lease".to_owned()));
        }
        let start = start.clone();
        if start.task == REVIEWED && start.kind != RunKind::Inspect && !self.begin_reviewed(life, &start) {
            return self.end_attempt(life, run, Outcome::Failure("the leader does not answer".to_owned()));
        }
        if start.run_name == SITE && !self.choose_site_plan(life, &start) {
            return self.end_attempt(
                life,
                run,
                Outcome::Cancelled("its plan is not the one that was shown".to_owned()),
            );
        }
        if self.cannot_execute(life.host, &start.task) {
            self.stats.add("runs over a broken route", u64::from(start.task == PUSH && life.host == 0));
            return self.end_attempt(life, run, Outcome::Failure("the machine is missing something".to_owned()));
        }
        if start.task == LAB {
            self.check_lab(&start);
        }
        if start.task == EXTERNAL {
            self.apply_external(life);
        }
        self.check_spawn(life, &start);
        self.resources.begin(&start);
        self.start_device_change(&start);
        self.apply_to_pool(&start, 50);
        self.start_kept_run(&start);
        self.apply_per_service_run(&start, 50);
        self.start_blocked_run(&start);
        self.prepare_success(life, &start);
        let duration = if self.rng.percent(25) && (!self.is_calm() || self.scenario.has_blips()) {
            self.rng.range(SECOND, 3 * SECOND)
        } else {
            self.rng.exponential(120 * MS)
        };
        let duration = self.machines.push_duration.filter(|_| start.task == PUSH).unwrap_or(duration);
        let duration = self.waits.duration(&start).unwrap_or(duration);
        let apply = ([MODULE, RENAMED].contains(&start.task.as_str()) && start.kind.applies()).then(Apply::default);
        let (number, ignores_sigint) = (self.number(), self.rng.percent(60));
        let deadline = start.spec.timeout.map(|timeout| self.now + SimTime::try_from(timeout.as_micros()).unwrap());
        let child = Child { life, start, ends_at: self.now + duration, deadline, ignores_sigint, kill_at: None, apply };
        self.children.insert(number, child);
        self.poll_child(number);
    }

    pub(super) fn cancel(&mut self, life: ProcessId, run: RunId, by: CancelReason) {
        // The attempt may not have reached the runner yet.
        self.deliver_after(life, 200, move |world| {
            if let Some(attempt) = world.process(life).unwrap().attempts.get_mut(&run) {
                attempt.cancelled_by.get_or_insert(by);
                world.successes.remove(&run);
            }
        });
    }

    /// Returns how long the guardian would let an attempt's process run if nothing stopped it.
    fn lease_remaining(&self, life: ProcessId, run: RunId) -> Duration {
        let host = &self.hosts[life.host];
        let Some(process) = host.process.as_ref().filter(|process| process.life == life) else { return Duration::ZERO };
        let (attempt, now) = (&process.attempts[&run], host.clock.now(self.now));
        let remaining = if attempt.is_delegated {
            process.executor.runs.lease(run).map(|lease| lease.run_deadline().boot.saturating_sub(now.boot))
        } else {
            process
                .guardian
                .lease
                .filter(|lease| lease.epoch() == attempt.start.epoch)
                .map(|lease| lease.remaining(now))
        };
        remaining.unwrap_or_default()
    }

    /// Returns how much of the grace period a run on a paused machine has used. The period starts at lease expiry.
    fn overdue(&self, life: ProcessId, run: RunId) -> Duration {
        let host = &self.hosts[life.host];
        let process = host.process.as_ref().filter(|it| it.life == life && self.blips.paused_runs.contains(&run));
        let lease = process.and_then(|it| it.executor.runs.lease(run).or(it.guardian.lease));
        lease.map_or(Duration::ZERO, |lease| host.clock.now(self.now).since(lease.run_deadline()))
    }

    /// Whether the guardian allows an attempt's process to continue.
    pub(super) fn has_authority(&self, life: ProcessId, run: RunId) -> bool {
        let process = self.hosts[life.host].process.as_ref().filter(|process| process.life == life);
        let Some(process) = process.filter(|_| !self.lease_remaining(life, run).is_zero()) else { return false };
        let attempt = &process.attempts[&run];
        let is_stopped = if attempt.is_delegated {
            process.executor.runs.is_stopped(run)
        } else {
            attempt.start.epoch <= process.guardian.stopped_until
        };
        !is_stopped && attempt.cancelled_by.is_none()
    }

    fn poll_child(&mut self, number: u64) {
        let now = self.now;
        let Some(child) = self.children.get(&number) else { return };
        if self.blips.paused == Some(child.life.host) {
            return self.after(POLL_INTERVAL, move |world| world.poll_child(number));
        }
        let grace = child.start.spec.grace.saturating_sub(self.overdue(child.life, child.start.run));
        let must_end = !self.has_authority(child.life, child.start.run) || child.deadline.is_some_and(|at| now >= at);
        let child = self.children.get_mut(&number).unwrap();
        if must_end {
            // The first reason takes precedence.
            child.deadline.take_if(|at| now < *at);
            let grace = if child.ignores_sigint || child.apply.is_some() { grace } else { Duration::ZERO };
            child.kill_at.get_or_insert(now + SimTime::try_from(grace.as_micros()).unwrap());
        }
        let is_done = child.apply.as_ref().map_or((now >= child.ends_at).then_some(true), Apply::result);
        // Only first attempts fail spontaneously, so that each trigger leads to a success.
        let may_fail = child.start.attempt == 0 && child.apply.is_none() && child.start.task != SITE;
        // A default retry has only one attempt.
        let may_fail = may_fail && !self.scenario.has_waits();
        match is_done {
            Some(succeeded) => {
                let succeeded = succeeded && !(may_fail && self.rng.percent(8));
                self.exit(number, Some(i32::from(!succeeded)));
            }
            None if child.kill_at.is_some_and(|at| now >= at) => self.exit(number, None),
            None => {
                self.step_terraform(number);
                self.after(POLL_INTERVAL, move |world| world.poll_child(number));
            }
        }
    }

    /// Handles a process that exits with this status, or on a signal.
    fn exit(&mut self, number: u64, status: Option<i32>) {
        let Child { life, start, kill_at, deadline, .. } = self.children.remove(&number).unwrap();
        self.trace(|| format!("n{} the process of {} {} ends with {status:?}", life.host + 1, start.task, start.run));
        let (exit_outcome, result) = match start.task.as_str() {
            _ if status != Some(0) => (Outcome::Failure("exit status 1".to_owned()), None),
            _ if self.scenario.has_waits() => (self.finish_waiting_task(&start), None),
            _ if self.scenario.keeps_instances() => (self.finish_kept_run(&start), None),
            _ if self.scenario.has_per_service() => (self.finish_per_service_run(&start), None),
            REVIEWED if start.kind != RunKind::Inspect => (self.finish_reviewed(&start), None),
            GUARDED => (self.guarded.finish(&start), None),
            SITE if start.kind == RunKind::Inspect => (Outcome::Success, self.plan_site(life, &start)),
            LAB | SITE => self.finish_lab(&start),
            task if super::unattended::has_device(task) => (self.finish_unattended(&start), None),
            task if super::devices::has_task(task) => (self.finish_device(&start), None),
            task if super::pools::device_of(task).is_some() => (self.finish_pool(&start), None),
            _ => (Outcome::Success, None),
        };
        if exit_outcome == Outcome::Success {
            self.resources.finish(&start);
        }
        let exited = self.time(life.host).now;
        self.update_exits(life, |exits| exits.record_exit(start.run, exited));
        let timed_out = kill_at.is_some() && deadline.is_some();
        self.stats.add("timeouts", timed_out.into());
        self.stats.add("interrupted runs", kill_at.is_some().into());
        self.record_exit(start.run, status == Some(0) && !timed_out, self.lease_remaining(life, start.run));
        let Some(process) = self.process(life) else {
            if status == Some(0) && self.scenario.loses_no_result() {
                self.checks.note_tick_completed(start.run);
            }
            return self.release(life);
        };
        if status.is_some() {
            process.probes.failed_runs.record(
                &start.spec.run.rollout.targets,
                start.epoch,
                matches!(exit_outcome, Outcome::Failure(_)),
            );
        }
        let attempt = process.attempts.get_mut(&start.run).unwrap();
        attempt.result = result.filter(|_| kill_at.is_none());
        let cancelled = attempt.cancelled_by.clone().filter(|_| kill_at.is_some());
        if status == Some(0) && cancelled.is_none() {
            self.checks.note_success(&start, self.scenario.loses_no_result());
        }
        let outcome = match (cancelled, kill_at, status) {
            (Some(by), ..) => by.into(),
            (_, None, _) => exit_outcome,
            _ if timed_out => Outcome::TimedOut("it took too long".to_owned()),
            (.., Some(status)) if start.is_success_after_stop(status, self.rules) => Outcome::Success,
            _ => Outcome::Interrupted("stopped".to_owned()),
        };
        self.deliver_after(life, 300, move |world| match start.task.as_str() {
            REVIEWED => world.end_reviewed(life, &start, outcome),
            _ if start.inputs.exports_outputs && start.kind.applies() && outcome == Outcome::Success => {
                world.report_outputs(life, &start);
            }
            _ if world.guards_state(&start) && status != Some(0) => world.recover_unsaved_state(life, &start, outcome),
            _ => world.end_attempt(life, start.run, outcome),
        });
    }

    /// Finishes an attempt with `outcome` only if the leader accepts the result in `call`.
    pub(super) fn end_attempt_after_call(&mut self, life: ProcessId, run: RunId, call: Call, outcome: Outcome) {
        let then = move |world: &mut Self, reply| {
            let lost = Outcome::Interrupted("the leader does not have the result".to_owned());
            world.end_attempt(life, run, if reply == Some(Reply::Done) { outcome } else { lost });
        };
        self.call_for_run(life, run, call, Box::new(then));
    }

    /// Finishes a one-off run successfully, with a result for its caller.
    pub(super) fn end_with_result(&mut self, life: ProcessId, run: RunId, result: OneOffResult) {
        self.process(life).unwrap().attempts.get_mut(&run).unwrap().result = Some(result);
        self.end_attempt(life, run, Outcome::Success);
    }

    /// Reports an attempt's outcome to its leader.
    pub(super) fn end_attempt(&mut self, life: ProcessId, run: RunId, outcome: Outcome) {
        let (from, attempt) =
            (self.executor_process(life), self.process(life).unwrap().attempts.get_mut(&run).unwrap());
        if let Some(OneOffResult::Plan(Plan { changes_present, text })) =
            attempt.result.take_if(|_| attempt.is_delegated)
        {
            self.stats.count("inspections delegated");
            let call = Call::Inspected { from, run, changes_present, text };
            return self.end_attempt_after_call(life, run, call, outcome);
        }
        let (fingerprint, counts) = (self.fingerprint_of(life, run), outcome != Outcome::Unchanged);
        let Attempt { start, is_delegated, result, .. } = self.process(life).unwrap().attempts.remove(&run).unwrap();
        let report = self.per_service.reports.remove(&run).filter(|_| outcome == Outcome::Success);
        let mut end = attempt::completion_report(&start, outcome, fingerprint, counts, None);
        if let Some(report) = report {
            end.outcome = quorate_core::delegation::calls::WireOutcome::success(report);
        }
        if is_delegated {
            self.report_end(life, run, start.attempt, end, None);
        } else {
            self.with_coordinator(life, |coordinator, time| coordinator.handle_run_ended(run, end, result, time));
        }
    }

    /// Kills an agent, with or without its machine, and restarts it later.
    pub(super) fn kill(&mut self, host: usize, with_machine: bool) {
        let Some(process) = self.hosts[host].process.take() else { return };
        self.trace(|| format!("n{} ends; with its machine: {with_machine}", host + 1));
        self.hosts[host].disk.crash(&mut self.rng);
        self.after_random(2 * SECOND, move |world| world.start(host));
        if with_machine {
            self.successes.retain(|_, success| success.life.host != host);
            self.orphans.retain(|(life, _)| life.host != host);
            return self.children.retain(|_, child| child.life.host != host);
        }
        if let Some(notification) = &process.guardian.death_notification {
            for to in &notification.recipients {
                self.transmit(host, *to, notification.lease_ended.clone());
            }
        }
        self.orphans.push((process.life, process.guardian));
        self.release(process.life);
    }

    /// Simulates a dead agent's guardian, which notifies the other agents once all its processes have exited.
    pub(super) fn release(&mut self, life: ProcessId) {
        if self.children.values().any(|it| it.life == life) || self.successes.values().any(|it| it.life == life) {
            return;
        }
        let Some((_, guardian)) = self.orphans.extract_if(.., |(owner, _)| *owner == life).next() else { return };
        self.persist_successes(life);
        let release = guardian.death_notification.map(|notification| (notification.release, notification.recipients));
        for (message, members) in release.into_iter().chain(guardian.runs_ended) {
            for to in members {
                self.transmit(life.host, to, message.clone());
            }
        }
    }
}
