//! Checks the externally observable guarantees in docs/guarantees.md.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use quorate_core::coordinator::{RecoveredData, RunReport};
use quorate_core::definition::{Data, Query, TaskSpec};
use quorate_core::records::Values;
use quorate_core::task::{Outcome, RunId, SeenNames, StartAttempt, TaskName};
use quorate_proto::MemberId;

use super::faults::{CLOCK_ERROR_MAX, Fault};
use super::scenario::{API_TASKS, CALM_FROM, EVEN_SECONDS, MANUAL, on_schedule, query};
use super::world::{ProcessId, World};
use crate::history::{self, Call};
use crate::leadership::clock::SimTime;

/// A violated invariant and a description of the violation.
pub(super) type CheckFailure = (&'static str, String);
/// Identifies a task definition by name and description.
type Definition = (String, String);

#[derive(Debug, Default)]
pub(super) struct Checks {
    /// When each API-created task was requested.
    created: BTreeMap<Definition, Timestamp>,
    /// The API-created tasks that must stay in sync with Consul: they had a first run, and were not disabled or
    /// canceled.
    must_sync: BTreeSet<Definition>,
    /// The Consul value that each task last applied successfully.
    pub(super) applied: BTreeMap<Definition, u64>,
    ticks: BTreeMap<RunId, (Definition, Timestamp)>,
    /// The scheduled runs that must not repeat.
    completed_ticks: BTreeSet<(Definition, Timestamp)>,
    /// The runs of file-defined tasks that started a process before the fault-free phase.
    runs: BTreeMap<RunId, TaskName>,
    /// When the latest acknowledged run request was sent, and when the latest such process started.
    pub(super) requested_at: Option<SimTime>,
    manual_run_at: Option<SimTime>,
    restored_at: Option<SimTime>,
    /// The resources whose creation was acknowledged to Terraform.
    pub(super) resources: BTreeSet<u64>,
    pub(super) tasks_with_logs: BTreeSet<TaskName>,
}

fn definition(spec: &TaskSpec) -> Definition {
    (spec.name.to_string(), spec.description.clone())
}

/// Returns the Consul key's value in an attempt's inputs.
pub(super) fn consul_value(start: &StartAttempt) -> Option<u64> {
    let Data::Kv(pairs) = &**start.inputs.data.get(&query())? else { return None };
    pairs["k"].parse().ok()
}

impl Checks {
    pub(super) fn note_created(&mut self, spec: &TaskSpec, at: Timestamp, has_first_run: bool) {
        self.created.insert(definition(spec), at);
        self.must_sync.extend((has_first_run && !spec.queries().is_empty()).then(|| definition(spec)));
    }

    /// Requires this task to stay in sync with Consul from now on.
    pub(super) fn require_sync(&mut self, spec: &TaskSpec) {
        self.must_sync.insert(definition(spec));
    }

    /// Exempts a task from staying in sync with Consul, because an operator intervened.
    pub(super) fn exempt_from_sync(&mut self, task: &str) {
        self.must_sync.retain(|(name, _)| name != task);
    }

    /// Records a successful process. `is_durable` means that the result is guaranteed to reach a majority.
    pub(super) fn note_success(&mut self, start: &StartAttempt, is_durable: bool) {
        if let (true, Some(value)) = (start.kind.applies(), consul_value(start)) {
            self.applied.insert(definition(&start.spec), value);
        }
        if is_durable {
            self.note_tick_completed(start.run);
        }
    }

    /// Records that this scheduled run must not repeat.
    pub(super) fn note_tick_completed(&mut self, run: RunId) {
        self.completed_ticks.extend(self.ticks.get(&run).cloned());
    }

    /// Discards expectations from before a restore, which rolled the data back. A previous leader may still respond to
    /// a request from that time.
    pub(super) fn reset_after_restore(&mut self, now: SimTime) {
        let Self { created, must_sync, applied, ticks, completed_ticks, .. } = std::mem::take(self);
        *self = Self { created, must_sync, applied, ticks, completed_ticks, restored_at: Some(now), ..Self::default() };
    }

    pub(super) fn note_report(&mut self, report: &RunReport) {
        if report.outcome == Outcome::Success {
            self.note_tick_completed(report.run);
        }
    }
}

impl World {
    /// Checks a leader's decision to start an attempt on `member`.
    pub(super) fn check_start(&mut self, life: ProcessId, start: &StartAttempt, member: &MemberId) {
        let is_current = self.leader() == Some(life);
        self.check_pause(start, is_current);
        self.check_holds(start, is_current);
        self.check_window(life, start);
        self.deployments.record_start(start);
        self.store_log(life, &start.task);
        if is_current {
            self.check_guards(start);
            self.check_restore_pause(start);
            self.check_drain(start, member);
        }
    }

    /// Checks that a leader that accesses the stored data has not reported it as unreadable.
    pub(super) fn check_data_readable(&mut self, life: ProcessId) {
        if self.process(life).is_some_and(|process| process.coordinator.leadership().unreadable_reason().is_some()) {
            self.fail("unreadable", format!("n{} leads, although it cannot read the stored data", life.host + 1));
        }
    }

    /// Checks the invariants when a process starts.
    pub(super) fn check_spawn(&mut self, life: ProcessId, start: &StartAttempt) {
        self.stats.count("processes");
        self.trace(|| format!("n{} spawns {} {}", life.host + 1, start.task, start.run));
        for other in self.children.values().filter(|child| child.start.run_name == start.run_name) {
            if let Some(stale) = [other.start.run, start.run].into_iter().find(|it| self.blips.paused_runs.contains(it))
            {
                self.stats.count("stale runs");
                self.blips.stale.entry(stale).or_insert(self.now);
                continue;
            }
            let (run, host) = (other.start.run, other.life.host + 1);
            return self
                .fail("overlap", format!("{} of {} begins while {run} lives on n{host}", start.run, start.task));
        }
        self.check_speculative(start);
        if self.scenario.is_permanent_task(&start.task) && start.kind.applies() && self.now < CALM_FROM {
            self.checks.runs.insert(start.run, start.task.clone());
        }
        if start.task == MANUAL {
            self.checks.manual_run_at = Some(self.now);
        }
        let Some(tick) = start.tick else { return };
        self.stats.count("ticks");
        let task = definition(&start.spec);
        // A scheduled run may be due according to any leader's clock.
        let error =
            if self.scenario.faults.contains(&Fault::SetClock) { CLOCK_ERROR_MAX } else { SignedDuration::ZERO };
        let is_odd = start.spec.condition == on_schedule(EVEN_SECONDS) && tick.as_second() % 2 == 1;
        let is_earlier = self.checks.created.get(&task).is_some_and(|created| tick < *created - error);
        if is_odd || is_earlier || tick > self.wall() + error {
            self.fail("tick", format!("{task:?} runs for {tick}, which was not due"));
        } else if self.checks.completed_ticks.contains(&(task.clone(), tick)) {
            self.fail("tick", format!("{task:?} runs again for {tick}, which has succeeded"));
        }
        self.checks.ticks.insert(start.run, (task, tick));
    }

    /// Checks that a new leader knows the module's applied inputs, which it compares with the first watch response.
    pub(super) fn check_expected(&mut self, expected: &BTreeMap<Query, SeenNames>) {
        let has_run = self.checks.applied.keys().any(|(task, _)| task == self.module);
        if has_run
            && self.restores.lost_cluster.is_none()
            && !expected.get(&query()).is_some_and(|seen| seen.keys.contains("k"))
        {
            self.fail("seen", format!("the module has applied the key, and a new leader expects {expected:?}"));
        }
    }

    /// Checks the conditions that must eventually hold after the faults, without another trigger.
    pub(super) fn check_outcome(&mut self) -> Result<(), CheckFailure> {
        let leader = self
            .leader()
            .filter(|_| {
                self.all_agents_running() && (!self.scenario.faults.contains(&Fault::Leave) || self.all_are_voters())
            })
            .ok_or(("healing", "no leader, or an agent is down".to_owned()))?;
        let process = self.process(leader).unwrap();
        let snapshot = process.snapshot.clone().ok_or(("healing", "the leader shows no tasks".to_owned()))?;
        if let Some((member, state)) = process.reported.absent_members.first_key_value() {
            return Err(("events", format!("all agents run, and the last event says that {member} is {state:?}")));
        }
        let registers = process.cluster.registers().clone().into_iter();
        let values: Values =
            registers.filter_map(|(key, (_, value))| Some((key, self.load(leader, value?)?))).collect();

        let stored = self.stored_resources(leader, self.module, &values).map_err(|reason| ("state", reason))?;
        if let Some(lost) = self.checks.resources.iter().find(|resource| !stored.contains(resource)) {
            return Err(("state", format!("the acknowledged resource {lost} is not in the state")));
        }
        self.check_unsaved(leader, &stored)?;
        for task in snapshot.specs.iter().map(|spec| definition(spec)) {
            let applied = self.checks.applied.get(&task);
            if (task.0 == self.module || self.checks.must_sync.contains(&task)) && applied != Some(&self.consul) {
                return Err((
                    "newest inputs",
                    format!("{task:?} has applied {applied:?}, and Consul has {}", self.consul),
                ));
            }
        }
        if self.restores.is_pending() {
            return Err(("restore", "the new cluster has not restored the snapshot".to_owned()));
        }
        self.check_site_outcome(leader)?;
        if self.scenario.is_operated() {
            self.check_reviews()?;
            self.check_guarded()?;
        }
        self.check_devices()?;
        self.check_leftovers(leader, &values)?;
        if self.checks.manual_run_at.max(self.checks.restored_at) < self.checks.requested_at {
            return Err(("request", format!("no run follows the request of {:?}", self.checks.requested_at)));
        }
        let histories = RecoveredData::decode(&values).histories;
        for (run, task) in &self.checks.runs {
            let events = histories.get(task).map_or(0, |it| it.events.iter().filter(|event| event.id == *run).count());
            if events != 1 {
                return Err(("one event", format!("the run {run} of {task} has {events} events")));
            }
        }
        Ok(())
    }

    /// Checks that the API responses are linearizable.
    pub(super) fn check_histories(&mut self) -> Result<(), CheckFailure> {
        for task in API_TASKS {
            self.read_task(self.leader().unwrap(), task);
            let calls: Vec<Call> = self.clients.histories[task].iter().flatten().cloned().collect();
            history::check(&calls).map_err(|text| ("linearizable", format!("{task}: {text}")))?;
        }
        Ok(())
    }
}
