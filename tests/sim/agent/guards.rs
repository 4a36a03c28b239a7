//! Tests guards, retries, parking and cancellation with a command task, changing services and an unreliable device.

use std::collections::BTreeSet;

use quorate_core::coordinator::{ChangeError, ChangeResponse, Request, RunMode};
use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::spec::Work;
use quorate_core::definition::{Data, Instance, Query, ResponseInfo};
use quorate_core::task::{Outcome, RunId, StartAttempt, Trigger};

use super::checks::CheckFailure;
use super::scenario::{CALM_FROM, GUARDED, MIN_INSTANCES, MS, SECOND};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

const ALL_INSTANCES: u16 = 6;

#[derive(Debug, Default)]
pub(super) struct GuardedTask {
    /// The number of instances in Consul, and their port, which only increases.
    instances: u16,
    port: u16,
    /// The port with which the task last succeeded.
    applied: Option<u16>,
    /// The number of instances with which it last succeeded.
    pub(super) applied_count: usize,
    /// The number of attempts that leaders have started.
    pub(super) attempts: usize,
    pub(super) last_attempt_at: SimTime,
    /// The command of the last successful run.
    applied_command: Option<Work>,
    pub(super) is_device_down: bool,
    /// Whether the instances fail their checks.
    pub(super) are_failing: bool,
    /// The query for keys or catalog services that the task has instead. It lists one entry for each instance.
    pub(super) other_query: Option<Query>,
    /// What Consul knows about its current response.
    pub(super) info: ResponseInfo,
    /// Whether the task has no `min_instances` to check.
    pub(super) has_default_guard: bool,
    /// The runs whose cancellation was acknowledged.
    cancelled: BTreeSet<RunId>,
    /// The latest attempt that a leader started, and its port. `None` if it finished on its own.
    latest_attempt: Option<(RunId, Option<u16>)>,
    /// The latest canceled run that had no trigger queued behind it.
    last_cancelled: Option<RunId>,
}

/// Returns the task's command in this edition of the configuration files.
pub(super) fn program(edition: u64) -> Work {
    Work::Command { argv: vec!["work".to_owned(), edition.to_string()] }
}

impl GuardedTask {
    pub(super) fn set_instances(&mut self, instances: u16) {
        self.instances = instances;
        self.port += 1;
    }

    /// Returns the port and command of the last successful run.
    pub(super) fn device(&self) -> (Option<u16>, Option<Work>) {
        (self.applied, self.applied_command.clone())
    }

    pub(super) fn expected_device(&self, edition: u64) -> (Option<u16>, Option<Work>) {
        (Some(self.port), Some(program(edition)))
    }

    pub(super) fn data(&self) -> Data {
        let instance = |n: u16| Instance {
            id: n.to_string(),
            name: "web".to_owned(),
            port: self.port,
            is_failing: self.are_failing,
            ..Instance::default()
        };
        let numbers = 0..self.instances;
        match self.other_query {
            None => Data::Services(numbers.map(instance).collect::<Vec<_>>().into()),
            Some(Query::Consul(ConsulQuery::Kv(_))) => {
                Data::Kv(numbers.map(|n| (n.to_string(), String::new())).collect())
            }
            Some(_) => Data::Catalog(numbers.map(|n| (n.to_string(), Vec::new())).collect()),
        }
    }

    /// Handles the exit of one of the task's processes, and returns its outcome.
    pub(super) fn finish(&mut self, start: &StartAttempt) -> Outcome {
        if !start.kind.applies() {
            return Outcome::Success;
        }
        self.latest_attempt = None;
        if self.is_device_down {
            return Outcome::Failure("the device does not answer".to_owned());
        }
        self.applied_count = start.inputs.data.values().map(|data| data.len()).sum();
        self.applied_command = Some(start.spec.work.clone());
        self.applied = instances(start).first().map(|instance| instance.port);
        Outcome::Success
    }
}

fn instances(start: &StartAttempt) -> &[Instance] {
    start.inputs.data.values().next().unwrap().instances()
}

impl World {
    /// Changes the services. Eventually all instances return, and the device recovers later, without another trigger.
    pub(super) fn change_services(&mut self) {
        let is_last = self.is_calm();
        self.guarded.port += 1;
        self.guarded.instances = if is_last { ALL_INSTANCES } else { [0, 1, 2, 5, 6, 6, 6][self.rng.index(7)] };
        self.notify_watches();
        if is_last {
            self.after_random(SECOND, |world| world.guarded.is_device_down = false);
        } else {
            self.guarded.is_device_down ^= self.rng.percent(30);
            self.after_random(1_500 * MS, Self::change_services);
        }
    }

    /// Cancels the task, runs it despite its guards, or reads its inputs.
    pub(super) fn operate_guarded(&mut self) {
        // The last service change must follow the last cancellation, even on a stopped agent.
        if self.now + 3 * SECOND >= CALM_FROM {
            return;
        }
        self.after_random(600 * MS, Self::operate_guarded);
        let Some(life) = self.leader() else { return };
        let (caller, task) = (self.caller(life), GUARDED.into());
        let request = match self.rng.index(8) {
            0..=1 => Request::OverrideGuard { caller, task, removal: None },
            2 => Request::ShowInputs { task },
            n => Request::Cancel { caller, task, run: None, force: n == 3 },
        };
        // The cancellation is committed over UDP. The executor does not learn of it before the next leader adopts the
        // run.
        let is_elsewhere = self.children.values().any(|child| child.start.task == GUARDED && child.life != life);
        if is_elsewhere && matches!(request, Request::Cancel { .. }) && self.rng.percent(50) {
            self.isolate(life.host, 100 * MS, true);
            self.after(30 * MS, move |world| world.kill(life.host, false));
        }
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if let Ok(ChangeResponse::Cancelled(report)) = result {
                world.stats.count("cancellations");
                world.guarded.cancelled.insert(report.run);
                world.guarded.last_cancelled = report.queued_trigger.is_none().then_some(report.run);
                if world.rng.percent(40) {
                    world.deliver_after(life, 100 * MS, move |world| world.inspect_and_step_down(life));
                }
            }
        };
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
    }

    /// The inspection replaces the canceled run in the journal.
    fn inspect_and_step_down(&mut self, life: ProcessId) {
        let request = Request::SetEnabled {
            caller: self.caller(life),
            task: GUARDED.into(),
            enabled: true,
            run: RunMode::Inspect,
        };
        self.request(
            life,
            request,
            Box::new(move |world, result| {
                if result.is_ok() {
                    world.send_request(life, Request::StepDown);
                }
            }),
        );
    }

    /// Checks a leader's decision to start an attempt of the guarded task.
    pub(super) fn check_guards(&mut self, start: &StartAttempt) {
        if start.task != GUARDED || !start.kind.applies() {
            return;
        }
        self.guarded.attempts += 1;
        self.guarded.last_attempt_at = self.now;
        self.stats.add("later retries", u64::from(start.trigger == Trigger::Retry));
        if self.guarded.cancelled.contains(&start.run) {
            self.fail("cancel", format!("attempt {} of {} follows its cancellation", start.attempt, start.run));
        }
        let port = instances(start).first().map(|instance| instance.port);
        let previous = self.guarded.latest_attempt.replace((start.run, port));
        let repeats = previous
            .is_some_and(|(run, previous_port)| Some(run) == self.guarded.last_cancelled && previous_port == port);
        if repeats && start.trigger == Trigger::Failover && start.tickets.is_empty() {
            self.fail("cancel", format!("a take-over repeats the cancelled run as {}", start.run));
        }
        if start.tickets.is_empty()
            && instances(start).len() < usize::from(MIN_INSTANCES)
            && !self.guarded.has_default_guard
        {
            self.fail("guard", format!("{} runs by itself with {} instances", start.run, instances(start).len()));
        }
    }

    pub(super) fn check_guarded(&self) -> Result<(), CheckFailure> {
        let GuardedTask { applied, port, instances, .. } = self.guarded;
        if applied == Some(port) && instances == ALL_INSTANCES {
            return Ok(());
        }
        Err(("newest inputs", format!("{GUARDED} has applied {applied:?}, and Consul has {port}")))
    }
}
