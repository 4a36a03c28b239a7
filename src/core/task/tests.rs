//! One test per state machine rule, plus randomized tests of the invariants.

mod cancel;
mod data;
mod default_guard;
mod drift;
mod failing;
mod gate;
mod holds;
mod indexes;
mod lease;
mod model;
mod pause;
mod reload;
mod removal;
mod retry;
mod retry_later;
mod rollout;
mod schedule;
mod shared_address;
mod sharing;
mod sync;
mod templates;
mod trials;
mod trigger;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use quorate_proto::Epoch;

use super::report::{Activity, RunEvent};
use super::*;
use crate::definition::spec::*;
use crate::definition::*;
use crate::time::UTC;

/// A task that runs on failover and on request.
pub(super) fn command(name: &str) -> TaskSpec {
    TaskSpec::new(name, Work::Command { argv: vec!["./render".to_owned(), "--all".to_owned()] })
}

fn on_members(name: &str, buffer: Option<(u64, u64)>) -> TaskSpec {
    let seconds = Duration::from_secs;
    TaskSpec {
        condition: Condition::Members { use_as_module_input: true },
        buffer: buffer.map(|(min, max)| Buffer { min: seconds(min), max: seconds(max) }),
        ..command(name)
    }
}

fn on_schedule(name: &str, cron: &str) -> TaskSpec {
    TaskSpec { condition: Condition::Schedule { cron: cron.to_owned(), timezone: None }, ..command(name) }
}

/// Converts a task to run a module.
fn module(spec: TaskSpec) -> TaskSpec {
    let work = TerraformWork {
        module: "/modules/net".to_owned(),
        version: String::new(),
        providers: Vec::new(),
        variables: BTreeMap::new(),
    };
    TaskSpec { work: Work::Terraform(work), ..spec }
}

fn without_retry(spec: TaskSpec) -> TaskSpec {
    TaskSpec { retry: Retry { retries: 0, ..Retry::default() }, ..spec }
}

fn pause() -> Obstacle {
    ObstacleKind::Paused.cleared_by("quorate resume", "the cluster is paused")
}

fn member(id: &str) -> MemberInput {
    MemberInput {
        id: id.to_owned(),
        instance: "00".to_owned(),
        address: String::new(),
        api_address: "10.0.0.1:8558".to_owned(),
        gossip_address: "10.0.0.1:8559".to_owned(),
        version: "0.1.0".to_owned(),
    }
}

/// The tasks, a clock, and all outputs.
struct World {
    tasks: Tasks,
    now: Moment,
    starts: Vec<StartAttempt>,
    preempted: Vec<RunId>,
    logs: Vec<Log>,
    served: Vec<(u64, Option<String>)>,
    changes: usize,
    /// The reasons of the warnings, and `in-sync`.
    notifications: Vec<&'static str>,
    /// The progress records as JSON, as of the last failover.
    stored_progress: BTreeMap<TaskName, String>,
}

impl World {
    fn new(specs: Vec<TaskSpec>) -> Self {
        Self::with(specs, SchedulerSettings::default())
    }

    fn with(specs: Vec<TaskSpec>, settings: SchedulerSettings) -> Self {
        let mut world = Self {
            tasks: Tasks::new(specs, settings, [7; 32]),
            now: Moment {
                mono: Duration::from_secs(1000),
                // 1 November 2026, 00:00 UTC: a whole minute in every time zone.
                wall: Timestamp::from_second(1_793_491_200).unwrap(),
                zone: &UTC,
            },
            starts: Vec::new(),
            preempted: Vec::new(),
            logs: Vec::new(),
            served: Vec::new(),
            changes: 0,
            notifications: Vec::new(),
            stored_progress: BTreeMap::new(),
        };
        world.drain();
        world
    }

    /// Creates a leader with these tasks, and completes their failover runs.
    fn idle_leader(specs: Vec<TaskSpec>) -> Self {
        let mut world = Self::new(specs);
        world.members(&["a"]);
        world.lead(1);
        while let Some(start) = world.starts.pop() {
            world.finish(&start, Outcome::Success);
        }
        world.logs.clear();
        world
    }

    fn lead(&mut self, epoch: u64) {
        self.lead_after(epoch, Vec::new());
    }

    fn lead_after(&mut self, epoch: u64, unfinished: Vec<PreviousRunWait>) {
        self.tasks.handle_lease(Epoch(epoch), unfinished, self.now);
        self.drain();
    }

    fn replace(&mut self, specs: Vec<TaskSpec>) {
        self.tasks.definitions().replace(specs, self.now);
    }

    /// Records that this attempt's process started and has now exited.
    fn record_end(&mut self, start: &StartAttempt, fingerprint: Option<Fingerprint>) {
        self.tasks.run(start.run).record_process_exit(
            quorate_proto::MemberId::new("a").unwrap(),
            None,
            fingerprint,
            self.now.wall,
        );
    }

    fn lose(&mut self) {
        self.tasks.handle_lease_lost();
        self.drain();
    }

    fn members(&mut self, ids: &[&str]) {
        let members: Vec<_> = ids.iter().map(|id| member(id)).collect();
        self.tasks.inputs().handle_members(&members, self.now);
        self.drain();
    }

    fn finish(&mut self, start: &StartAttempt, outcome: Outcome) {
        self.tasks.handle_run_finished(start.run, outcome, self.now);
        self.drain();
    }

    fn fail(&mut self, start: &StartAttempt, cause: &str) {
        self.finish(start, Outcome::Failure(cause.to_owned()));
    }

    fn request(&mut self, task: &str) -> Result<u64, TaskError> {
        let result = self.tasks.requests().override_guard(task, None, self.now);
        self.drain();
        result
    }

    fn enable(&mut self, task: &str, enabled: bool) -> Result<(), TaskError> {
        let result = self.tasks.definitions().set_enabled(task, enabled, self.now);
        self.drain();
        result
    }

    /// Lets time pass, stopping at each timer.
    fn pass(&mut self, seconds: f64) {
        self.drain();
        let end = self.now.mono + Duration::from_secs_f64(seconds);
        while let Some((at, _)) = self.tasks.poll_timeout().filter(|(at, _)| *at <= end) {
            self.go_to(at.max(self.now.mono));
            self.tasks.handle_timeout(self.now);
            self.drain();
            let next = self.tasks.poll_timeout();
            assert!(next.is_none_or(|(next, _)| next > self.now.mono), "a timer that is over stays: {next:?}");
        }
        self.go_to(end);
    }

    fn go_to(&mut self, mono: Duration) {
        self.now.wall += mono.checked_sub(self.now.mono).unwrap();
        self.now.mono = mono;
    }

    fn drain(&mut self) {
        self.tasks.process_changes(self.now);
        assert_eq!(self.tasks.find_outdated_choice(), None);
        while let Some(output) = self.tasks.poll_output() {
            match output {
                TaskOutput::Start(start) => self.starts.push(start),
                TaskOutput::Preempt(run) => self.preempted.push(run),
                TaskOutput::ReportsChanged
                | TaskOutput::HistoryChanged(_)
                | TaskOutput::OneOffFinished { .. }
                | TaskOutput::TerraformFinished(..) => {
                    self.changes += 1;
                }
                TaskOutput::RequestCompleted { ticket, error, .. } => self.served.push((ticket, error)),
                TaskOutput::OutOfSync(_, behind) => self.notifications.push(behind.reason.kind.name()),
                TaskOutput::InSync(_) => self.notifications.push("in-sync"),
                TaskOutput::SyncChanged(_) | TaskOutput::SecretsReadable(_) | TaskOutput::CheckState(_) => {}
                TaskOutput::Log(log) => self.logs.push(log),
            }
        }
    }

    /// Takes the only start since the last check.
    fn started(&mut self) -> StartAttempt {
        assert_eq!(self.starts.len(), 1, "{:?}", self.starts);
        self.starts.remove(0)
    }

    /// Takes the starts since the last check, formatted as `task trigger attempt`.
    fn take_starts(&mut self) -> Vec<String> {
        let text = |start: StartAttempt| format!("{} {} {}", start.task, start.trigger.as_str(), start.attempt);
        self.starts.drain(..).map(text).collect()
    }

    /// Rebuilds the reports for all tasks, bypassing the cache.
    fn uncached_reports(&self) -> Vec<TaskReport> {
        self.tasks.uncached_reports()
    }

    fn report(&self, task: &str) -> TaskReport {
        self.uncached_reports().into_iter().find(|report| report.name == task).unwrap()
    }

    fn events(&self, task: &str) -> Vec<RunEvent> {
        self.report(task).events
    }

    /// Returns why the task is out of sync.
    fn reason(&self, task: &str) -> Option<&'static str> {
        self.report(task).out_of_sync.map(|behind| behind.reason.kind.name())
    }

    fn activity(&self, task: &str) -> Activity {
        self.report(task).activity
    }

    /// Returns the wall-clock time this many seconds from now.
    fn in_seconds(&self, seconds: f64) -> Timestamp {
        self.now.wall + Duration::from_secs_f64(seconds)
    }

    fn logged(&self, text: &str) -> bool {
        self.logs.iter().any(|log| log.text.contains(text))
    }
}
