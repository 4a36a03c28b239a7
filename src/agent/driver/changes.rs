//! Changes tasks at run time. Like CTS, it tries out some changes first. Changes are answered when a majority has
//! stored them.
//!
//! A new task is initialised and validated before it exists; with `run=now` it must also have run successfully. The
//! journal has such trial runs like all others, and nothing else of the task runs meanwhile.

use std::sync::Arc;

use chrono::{DateTime, Local};
use quorate_proto::Epoch;
use tokio::sync::oneshot;
use tracing::info;
use uuid::Uuid;

use super::consul::ConsulWatches;
use super::writer::{Reply, acknowledged};
use super::{Internal, Loop};
use crate::agent::request::{ChangeError, Plan, RunMode};
use crate::clock;
use crate::peer::caller::Caller;
use crate::roster::{RosterError, Write};
use crate::run::history;
use crate::source::consul::Client;
use crate::source::consul::watcher::fetch_once;
use crate::task::report::{CutShort, RunEvent};
use crate::task::spec::Work;
use crate::task::{Fingerprint, Outcome, RunId, Start, TaskError, TaskSpec, Trigger};

/// Why the other runs of a task wait during its trial run, for people.
pub(super) const INSPECTED: &str = "it is being inspected";

/// A trial run, and the next step if it was successful.
#[derive(Debug)]
pub(super) struct TrialRun {
    epoch: Epoch,
    task: String,
    run: RunId,
    /// The event to store and the fingerprint of the inputs, if it was a complete run.
    ran: Option<(RunEvent, Option<Fingerprint>)>,
    next: Next,
    result: Result<Plan, ChangeError>,
    reply: Reply<Option<Plan>>,
}

#[derive(Debug)]
enum Next {
    /// Only answer: the request was to inspect.
    Answer,
    /// Create the task.
    Create(Box<TaskSpec>, Caller),
    /// Enable it.
    Enable(Caller),
}

impl From<RosterError> for ChangeError {
    fn from(error: RosterError) -> Self {
        match error {
            RosterError::Exists(task) => Self::Exists(task),
            RosterError::Unknown(task) => Self::Unknown(task),
        }
    }
}

impl From<TaskError> for ChangeError {
    fn from(error: TaskError) -> Self {
        match error {
            TaskError::Unknown(task) => Self::Unknown(task),
            TaskError::NotLeading => Self::NotLeading,
            TaskError::Active(_) | TaskError::Idle(..) => Self::Conflict(error.to_string()),
            TaskError::Disabled(_) => Self::Failed(error.to_string()),
        }
    }
}

/// The event of a successful run that took place before its task existed.
fn succeeded(start: &Start, began: DateTime<Local>, by: Option<String>, cut_short: Option<CutShort>) -> RunEvent {
    RunEvent {
        id: start.run.0,
        success: true,
        start_time: began,
        end_time: clock::wall(),
        error: None,
        epoch: start.epoch.0,
        trigger: start.trigger.as_str().to_owned(),
        cut_short,
        asked_by: by,
        changed: None,
        agent: None,
        exit_code: Some(0),
    }
}

/// Asks Consul for the data that the task needs and no other task has requested.
pub(super) async fn fetch_missing(start: &mut Start, consul: Option<&Client>) -> Result<(), ChangeError> {
    for query in start.spec.queries() {
        if start.inputs.data.contains_key(&query) {
            continue;
        }
        let Some(client) = consul else {
            return Err(ChangeError::Invalid("the task uses Consul, but this agent has no `consul` block".to_owned()));
        };
        let data = fetch_once(client, &query).await;
        let data = data
            .map_err(|error| ChangeError::Failed(format!("unable to retrieve data from Consul: {query}: {error}")))?;
        start.inputs.data.insert(query, Arc::new(data));
    }
    Ok(())
}

impl Loop {
    pub(super) fn set_enabled(
        &mut self,
        task: &str,
        enabled: bool,
        run: RunMode,
        by: &Caller,
        reply: Reply<Option<Plan>>,
    ) {
        let checked = self.leadership.may_change().and_then(|epoch| {
            let spec = self.sources.roster.task(task).ok_or_else(|| ChangeError::Unknown(task.to_owned()))?;
            Ok((epoch, spec))
        });
        let (epoch, spec) = match checked {
            Ok(found) => found,
            Err(error) => return drop(reply.send(Err(error))),
        };
        let module = matches!(spec.work, Work::Terraform(_));
        match run {
            RunMode::Inspect if !enabled => drop(reply.send(Ok(Some(Plan::default())))),
            RunMode::Inspect => self.start_trial(epoch, TaskSpec { enabled, ..spec }, Next::Answer, run, reply),
            RunMode::Later if enabled && !spec.enabled && module => {
                self.start_trial(epoch, TaskSpec { enabled, ..spec }, Next::Enable(by.clone()), run, reply);
            }
            RunMode::Later => self.switch(task, enabled, None, by, reply),
            // The answer would wait for a run that may hang.
            RunMode::Now if enabled && self.tasks.is_running(task) => {
                drop(reply.send(Err(TaskError::Active(task.to_owned()).into())));
            }
            RunMode::Now if enabled && let Err(error) = self.leadership.may_run() => drop(reply.send(Err(error))),
            RunMode::Now => self.switch(task, enabled, enabled.then_some(()), by, reply),
        }
    }

    /// Enables or disables the task. With `run` the task runs at once, and the answer waits for the end of the run.
    fn switch(&mut self, task: &str, enabled: bool, run: Option<()>, by: &Caller, reply: Reply<Option<Plan>>) {
        let change = |agent: &mut Self| -> Result<(Epoch, Write), ChangeError> {
            let epoch = agent.leadership.may_change()?;
            let wall = clock::wall();
            let (what, at) = (if enabled { "enabled" } else { "disabled" }, wall.timestamp());
            let write = agent.sources.roster.set_enabled(task, enabled, at)?.noting(what, &by.kept(), at);
            agent.tasks.set_enabled(task, enabled, clock::now(), wall)?;
            agent.sources.roster.apply(write.clone());
            agent.runs.current.invalidate_trial(task);
            Ok((epoch, write))
        };
        match change(self) {
            Err(error) => drop(reply.send(Err(error))),
            Ok((epoch, write)) => {
                if run.is_some() {
                    match self.tasks.trigger_by(task, Some(by.kept()), clock::now(), clock::wall()) {
                        Ok(ticket) => self.runs.requested.wait_for(ticket, reply),
                        Err(error) => drop(reply.send(Err(error.into()))),
                    }
                    self.keep(epoch, &[write], None);
                } else {
                    self.keep_and_answer(epoch, &[write], reply, || None);
                }
            }
        }
        self.publish();
    }

    pub(super) fn create(&mut self, spec: TaskSpec, run: RunMode, by: Caller, reply: Reply<Option<Plan>>) {
        let checked = self.leadership.may_change().and_then(|epoch| {
            if self.tasks.being_removed().any(|removed| removed.name == spec.name) {
                return Err(ChangeError::Exists(spec.name.clone()));
            }
            self.sources.roster.create(spec.clone(), clock::wall().timestamp())?;
            self.check_auto_commit(&spec)?;
            Ok(epoch)
        });
        let epoch = match checked {
            Ok(epoch) => epoch,
            Err(error) => return drop(reply.send(Err(error))),
        };
        let module = matches!(spec.work, Work::Terraform(_));
        let needs_trial = spec.enabled && run == RunMode::Now || run == RunMode::Inspect || module;
        if needs_trial {
            let next = if run == RunMode::Inspect { Next::Answer } else { Next::Create(Box::new(spec.clone()), by) };
            self.start_trial(epoch, spec, next, run, reply);
        } else {
            self.add(spec, &by, reply, None);
        }
    }

    /// Starts a trial run of a task that does not exist yet, or whose other runs wait meanwhile.
    fn start_trial(&mut self, epoch: Epoch, spec: TaskSpec, next: Next, run: RunMode, reply: Reply<Option<Plan>>) {
        let task = spec.name.clone();
        let id = RunId(Uuid::new_v4());
        if let Err(error) = self.leadership.may_run() {
            return drop(reply.send(Err(error)));
        }
        if self.runs.current.trial_of(&task).is_some() {
            return drop(reply.send(Err(TaskError::Active(task).into())));
        }
        // A task that was deleted after the death of a leader may still have a run.
        if self.runs.runs_elsewhere(&task).is_some() || !self.runs.former.is_over(&task) {
            return drop(reply.send(Err(TaskError::Active(task).into())));
        }
        let spec = Arc::new(spec);
        self.runs.current.begin_trial(spec.clone(), id);
        if let Err(error) = self.tasks.hold_back(&task, INSPECTED) {
            self.runs.current.end_trial(&task);
            return drop(reply.send(Err(error.into())));
        }
        let (runner, internal) = (self.runs.runner.clone(), self.internal.clone());
        let inputs = self.tasks.inputs_for(&spec);
        let consul = self.sources.consul.as_ref().map(ConsulWatches::client);
        let enabled = spec.enabled;
        let mut start = Start {
            task: task.clone(),
            run: id,
            epoch,
            trigger: Trigger::Request,
            attempt: 0,
            spec,
            inputs,
            unless: None,
            executor: None,
            asked: None,
            tickets: Vec::new(),
        };
        let asked_by = match &next {
            Next::Create(_, by) | Next::Enable(by) => Some(by.kept()),
            Next::Answer => None,
        };
        self.runs.current.begin(start.run, start.spec.grace);
        self.settle_interrupted(&task);
        self.publish();
        tokio::spawn(async move {
            let (began, mut ran) = (clock::wall(), None);
            let complete = fetch_missing(&mut start, consul.as_ref()).await;
            let result = match run {
                _ if let Err(why) = complete => Err(why),
                RunMode::Now if enabled => match runner.run(&start).await {
                    (Outcome::Success | Outcome::Unchanged | Outcome::Drifted(_), fingerprint) => {
                        ran = Some((succeeded(&start, began, asked_by.clone(), None), fingerprint));
                        Ok(Plan::default())
                    }
                    (Outcome::Planned(_), fingerprint) => {
                        let planned = Some(CutShort::Planned);
                        ran = Some((succeeded(&start, began, asked_by.clone(), planned), fingerprint));
                        Ok(Plan::default())
                    }
                    (Outcome::Failure(why) | Outcome::TimedOut(why), _) => Err(ChangeError::Failed(why)),
                    (Outcome::Interrupted(why), _) => Err(ChangeError::Failed(format!("it was interrupted: {why}"))),
                    (Outcome::Cancelled(by), _) => Err(ChangeError::Cancelled(by)),
                },
                RunMode::Inspect => runner.inspect(&start, false).await,
                RunMode::Now | RunMode::Later => runner.inspect(&start, true).await,
            };
            let tried = TrialRun { epoch, task, run: start.run, ran, next, result, reply };
            drop(internal.send(Internal::Tried(Box::new(tried))));
        });
    }

    /// A trial run has ended.
    pub(super) fn tried(&mut self, tried: TrialRun) {
        let TrialRun { epoch, task, run, ran, next, result, reply } = tried;
        self.runs.current.end(run);
        self.runs.runner.processes.interruptions.forget(run);
        let is_outdated = self.runs.current.end_trial(&task);
        self.tasks.end_hold(&task, INSPECTED, clock::now(), clock::wall());
        let led = self.leadership.may_run().is_ok_and(|now| now == epoch);
        if ran.is_none() || result.is_err() || !led {
            self.runs.runner.observers.logs.discard(run);
        }
        match (result, next) {
            (Err(error), _) => drop(reply.send(Err(error))),
            (Ok(plan), Next::Answer) => drop(reply.send(Ok(Some(plan)))),
            // The run has had its effects, so the client must not repeat the request automatically.
            (Ok(_), _) if !led && ran.is_some() => drop(reply.send(Err(ChangeError::Lost))),
            (Ok(_), _) if !led => drop(reply.send(Err(ChangeError::NotLeading))),
            (Ok(_), Next::Create(spec, by)) => {
                self.add(*spec, &by, reply, None);
                match ran.filter(|_| self.sources.roster.has(&task)) {
                    Some((event, fingerprint)) => {
                        let event = RunEvent { agent: Some(self.settings.me.clone()), ..event };
                        self.tasks.note_run(&task, event, fingerprint);
                        self.runs.runner.observers.logs.ended(run, epoch, true);
                    }
                    // The task could not be created.
                    None => self.runs.runner.observers.logs.discard(run),
                }
            }
            (Ok(_), Next::Enable(_)) if is_outdated => {
                let why = format!("task '{task}' was changed while it was inspected, so it was not enabled: try again");
                drop(reply.send(Err(ChangeError::Conflict(why))));
            }
            (Ok(_), Next::Enable(by)) => self.switch(&task, true, None, &by, reply),
        }
        self.publish();
    }

    /// Adds the task.
    fn add(&mut self, spec: TaskSpec, by: &Caller, reply: Reply<Option<Plan>>, answer: Option<Plan>) {
        let change = |agent: &mut Self| -> Result<(Epoch, Write), ChangeError> {
            let epoch = agent.leadership.may_change()?;
            let at = clock::wall().timestamp();
            let write = agent.sources.roster.create(spec.clone(), at)?.noting("created", &by.kept(), at);
            agent.check_auto_commit(&spec)?;
            agent.sources.roster.apply(write.clone());
            agent.tasks.add(spec);
            agent.hold_new(std::slice::from_ref(&write.task));
            agent.watch();
            Ok((epoch, write))
        };
        match change(self) {
            Ok((epoch, write)) => {
                info!(task = write.task, by = by.kept(), "task created through the API");
                self.keep_and_answer(epoch, &[write], reply, || answer);
            }
            Err(error) => drop(reply.send(Err(error))),
        }
        self.publish_later();
    }

    pub(super) fn delete(&mut self, task: &str, by: &Caller, reply: Reply<()>) {
        let change = |agent: &mut Self| -> Result<(Epoch, Option<Write>), ChangeError> {
            let epoch = agent.leadership.may_change()?;
            if agent.tasks.being_removed().any(|removed| removed.name == task) {
                return Ok((epoch, None));
            }
            let write = agent.sources.roster.delete(task)?.noting("deleted", &by.kept(), clock::wall().timestamp());
            agent.sources.roster.apply(write.clone());
            agent.runs.current.invalidate_trial(task);
            agent.tasks.remove(task);
            agent.watch();
            Ok((epoch, Some(write)))
        };
        match change(self) {
            Ok((epoch, Some(write))) => {
                info!(task, by = by.kept(), "task deleted through the API");
                self.keep_and_answer(epoch, &[write], reply, || ());
            }
            // It is already marked as deleted. Writes are in order, so a majority has the mark when it has this write.
            Ok((epoch, None)) => self.recording.writer.write_and_answer(epoch, history::forget(task), reply, ()),
            Err(error) => drop(reply.send(Err(error))),
        }
        self.publish_later();
    }

    /// Answers when a majority has stored the records.
    fn keep_and_answer<T: Send + 'static>(
        &mut self,
        epoch: Epoch,
        writes: &[Write],
        reply: Reply<T>,
        answer: impl FnOnce() -> T + Send + 'static,
    ) {
        let (then, outcome) = oneshot::channel();
        self.keep(epoch, writes, Some(then));
        tokio::spawn(async move {
            let outcome = acknowledged(&outcome.await);
            drop(reply.send(outcome.map(|()| answer())));
        });
    }
}
