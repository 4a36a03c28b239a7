//! Read-only reporting on a task: its status, what it is waiting for, and which command would unblock it.

use std::collections::BTreeSet;

use quorate_cluster::collections::Sort as _;

use super::{BufferState, Run, RunPhase, TaskState};
use crate::definition::Query;
use crate::definition::spec::Work;
use crate::hold::Hold;
use crate::rollout::RolloutOrder;
use crate::task::history::truncate_error;
use crate::task::obstacle::{WaitKind, Waiver};
use crate::task::report::{ActiveRun, Activity, ERROR_MAX, RunEvent, RunResult, Status, TaskReport};
use crate::task::{FailureNotes, Next, Obstacle, ObstacleKind, RetryPolicy, RunKind, Tag, retry_command};

const QUEUED: &str = "waiting for another run to finish. If runs hang, cancel one with `quorate task cancel`, or raise \
                      `max_parallel`";

impl TaskState {
    /// Builds the task's status report.
    pub(in crate::task) fn report(&self, holds: &[Hold], next: Option<Next>, order: &RolloutOrder) -> TaskReport {
        let (source, arguments, providers) = match &self.definition.spec.work {
            Work::Command { argv } if argv.is_empty() => {
                let templates = &self.definition.spec.run.templates;
                let destinations: Vec<&str> = templates.iter().map(|template| template.destination.as_str()).collect();
                (format!("write {}", destinations.join(", ")), Vec::new(), Vec::new())
            }
            Work::Command { argv } => {
                (argv.first().cloned().unwrap_or_default(), argv.iter().skip(1).cloned().collect(), Vec::new())
            }
            Work::Terraform(work) => {
                (crate::definition::address::redact_credentials(&work.module), Vec::new(), work.providers.clone())
            }
        };
        let applied = self.history.saved().last_success.instances.as_ref();
        let uses_instances = self.definition.queries.iter().any(Query::lists_instances);
        TaskReport {
            name: self.definition.spec.name.clone(),
            enabled: self.definition.enabled,
            status: self.status(),
            events: self.history.events(),
            activity: self.activity(),
            obstacles: self.visible_obstacles().into_iter().map(|it| self.defer_approval(it)).collect(),
            out_of_sync: self.out_of_sync.clone(),
            next,
            source,
            arguments,
            providers,
            next_run: self.schedule.next,
            next_retry: self.schedule.next_retry.map(|next| next.wall),
            deleted: self.definition.is_removed(),
            holds: holds.to_vec(),
            run: self.active_run(),
            grace: self.definition.spec.grace,
            timeout: self.definition.spec.timeout,
            drift: self.history.saved().drift.clone(),
            agent: self.last_run.executor.clone(),
            no_executor_reason: self.missing_executor().map(ToString::to_string),
            stale_sites: self.stale_sites.clone(),
            conflicts: self.conflicts.all().to_vec(),
            killed_listeners: self.history.killed_listeners(),
            service_failures: order.service_failures(self.name()).cloned(),
            unready_instances: self.history.unready().map(|unready| unready.shown.clone()),
            services_with_kept_failing: if self.has_only_kept() {
                Vec::new()
            } else {
                Vec::from_iter(self.failing.services())
            },
            per_service: self.definition.spec.run.per_service,
            applied_instances: self.count_with_kept.or(applied.filter(|_| uses_instances).map(BTreeSet::len)),
            discovered_instances: self.discovered_instances,
        }
    }

    /// Whether the command of the last success reported failed services or unready instances.
    pub(in crate::task) fn has_report(&self, order: &RolloutOrder) -> bool {
        order.service_failures(self.name()).is_some() || self.history.unready().is_some()
    }

    /// Returns the CTS-compatible status. A successful run does not make the task successful if it used the previous
    /// revision because the latest is rejected, or if its command reported services or instances.
    fn status(&self) -> Status {
        let is_incomplete = self
            .obstacles
            .iter()
            .any(|obstacle| obstacle.kind == ObstacleKind::RevisionRejected || obstacle.kind.has(Tag::Reported));
        match self.history.status() {
            Status::Successful if is_incomplete => Status::Errored,
            status => status,
        }
    }

    /// Returns the current run, unless it is visible only to its caller.
    pub(in crate::task) fn active_run(&self) -> Option<ActiveRun> {
        self.visible_run().map(|run| ActiveRun {
            id: run.id,
            start_time: run.started_at,
            trigger: run.trigger,
            cancelled_by: run.cancelled_by.clone(),
            tickets: run.request.tickets.clone(),
            input_changes: run.input_changes.clone(),
            revision_number: run.attempt.revision_number,
            is_repeat: run.attempt.is_repeat,
            stalled_after: self.is_stalled().then(|| self.stall_limit()),
            attempt_error: run.errors.last().map(|error| truncate_error(error.clone(), ERROR_MAX)),
            agent: self.last_run.executor.clone(),
        })
    }

    /// Returns the obstacles that no request bypasses, plus the progress of the next run.
    pub(in crate::task) fn visible_obstacles(&self) -> Vec<Obstacle> {
        let active_obstacles = self.obstacles.iter().filter(|it| !self.waives(it.kind)).cloned();
        let mut obstacles: Vec<Obstacle> =
            active_obstacles.chain(self.progress()).chain(self.idle_obstacle()).collect();
        obstacles.stable_sort_by_key(|obstacle| obstacle.kind);
        obstacles
    }

    /// Returns the progress of the next or current run, as an obstacle that clears automatically.
    pub(in crate::task) fn progress(&self) -> Option<Obstacle> {
        use ObstacleKind::{BufferPeriod, NoExecutor, Queued, Retry, Running};
        Some(match (self.run.as_deref(), self.pending.as_ref().map(|pending| pending.buffer_state)) {
            _ if let Some(reason) = &self.no_executor_reason => {
                if reason.is_permanent() { NoExecutor } else { Queued }.self_clearing(reason.to_string())
            }
            (Some(run), _) if run.kind == RunKind::PushState => Running.self_clearing("the state is being pushed"),
            (Some(run), _) if !run.kind.is_shown_in_report() => {
                Running.self_clearing("an inspection of the task is running")
            }
            (Some(Run { phase: RunPhase::Started, .. }), _) => Running.self_clearing("the task is running"),
            (Some(Run { phase: RunPhase::BackingOff(until), .. }), _) => {
                Retry.until(until.wall, "an attempt failed, and a retry is pending")
            }
            (run, Some(BufferState::Buffering { expires_at, .. })) if run.is_none() || self.due_run().is_none() => {
                BufferPeriod.until(expires_at.wall, "the task is collecting changes during its buffer period")
            }
            _ => return self.ready_since().map(|_| Queued.self_clearing(QUEUED)),
        })
    }

    /// Returns whether the task is currently running, waiting or idle.
    pub(in crate::task) fn activity(&self) -> Activity {
        if self.is_started()
            && let Some(run) = self.visible_run()
        {
            return Activity::Running(run.started_at);
        }
        let has_work = self.pending.is_some() && !self.is_repeat_due() || self.regular_run().is_some();
        let is_always_shown = |kind: ObstacleKind| {
            kind.has(Tag::AlwaysShown) || kind == ObstacleKind::ClusterVersion && self.definition.enabled
        };
        let blocker = self
            .blocking_obstacles(RunKind::Apply)
            .find(|it| self.due_run().is_some() && has_work || is_always_shown(it.kind));
        let Some(obstacle) =
            blocker.cloned().or_else(|| if has_work { self.progress() } else { self.keeping_guard().cloned() })
        else {
            return Activity::Idle;
        };
        match (obstacle.kind, obstacle.until()) {
            (ObstacleKind::Retry, Some(until)) => Activity::Retrying(until),
            (ObstacleKind::BufferPeriod, Some(until)) => Activity::Buffering(until),
            (_, until) => Activity::Waiting { reason: obstacle.to_string(), until },
        }
    }

    /// Returns the obstacle to show as the reason that the task is out of sync.
    ///
    /// The first obstacle that needs an operator's decision takes precedence, because resuming the cluster or waiting
    /// for a window would not help. If there is none, or its command is blocked, the first obstacle in table order is
    /// used. Only the kinds that pass `filter` are considered.
    pub(in crate::task) fn out_of_sync_reason(&self, filter: impl Fn(ObstacleKind) -> bool) -> Option<Obstacle> {
        let mut obstacles = self.visible_obstacles();
        obstacles.retain(|obstacle| filter(obstacle.kind) && self.keeps_out_of_sync(obstacle.kind));
        let mut actionable = obstacles.iter().take_while(|it| it.command().is_some() || !it.kind.blocks_commands());
        let reason = actionable.find(|obstacle| self.needs_decision(obstacle)).or(obstacles.first())?;
        Some(self.defer_approval(reason.clone()))
    }

    /// Removes the command of a pending approval while a run may replace the plan, because the leader would refuse it.
    /// The obstacle itself remains, so that the task's status does not change with each run.
    pub(in crate::task) fn defer_approval(&self, obstacle: Obstacle) -> Obstacle {
        if obstacle.kind != ObstacleKind::Approval || obstacle.command().is_none() || !self.is_busy() {
            return obstacle;
        }
        obstacle.kind.self_clearing(format!("{}. An active or pending run may replace this plan", obstacle.text))
    }

    /// Whether an obstacle for which `asks` holds waits for an operator's command. That command must be accepted even during
    /// a pause or outside a window: it stores the decision, and only the run is deferred.
    pub(in crate::task) fn needs_command(&self, asks: impl Fn(&Obstacle) -> bool) -> bool {
        let is_decision = |obstacle: &Obstacle| {
            obstacle.command().is_some() && (obstacle.kind == ObstacleKind::Failed || self.needs_decision(obstacle))
        };
        self.definition.exists()
            && self.visible_obstacles().iter().any(|obstacle| asks(obstacle) && is_decision(obstacle))
    }

    /// Whether an obstacle of this kind keeps the task out of sync.
    fn keeps_out_of_sync(&self, kind: ObstacleKind) -> bool {
        let is_idle = self.pending.is_none() && self.run.is_none();
        match kind {
            ObstacleKind::Disabled | ObstacleKind::Paused | ObstacleKind::NoInputs => true,
            // No run is needed, so obstacles that only delay runs are irrelevant.
            _ if self.history.saved().sync.differs_since.is_none() => kind.wait_kind() == WaitKind::OutOfSync,
            // Runs and buffer periods come and go while instances are kept. The alert must not do the same.
            ObstacleKind::Guard
                if self.keeping.is_some() && (self.run.is_some() || self.was_guarded()) && !self.has_plan() =>
            {
                true
            }
            // The instances may return before the next run is due, and a plan may already include the loss.
            ObstacleKind::Guard => {
                is_idle && !self.has_plan() || self.due_run().is_some() || self.is_due_behind_stall()
            }
            // Unparking does not start a run by itself.
            ObstacleKind::Parked => !is_idle,
            _ => true,
        }
    }

    /// Whether the current run is stalled, and no buffer period delays the next one.
    fn is_due_behind_stall(&self) -> bool {
        self.is_stalled()
            && self.pending.as_ref().is_none_or(|pending| matches!(pending.buffer_state, BufferState::Due(_)))
    }

    /// Whether the guard was the reason at the last scheduling pass.
    fn was_guarded(&self) -> bool {
        self.out_of_sync.as_ref().is_some_and(|it| it.reason.kind == ObstacleKind::Guard)
    }

    /// Whether an obstacle suggests a command for this task that an operator should run next.
    fn needs_decision(&self, obstacle: &Obstacle) -> bool {
        match obstacle.kind {
            // A held task cannot be enabled with a run.
            ObstacleKind::Disabled => self.obstacles.iter().all(|it| it.kind != ObstacleKind::Held),
            // A run may already be creating the next plan.
            ObstacleKind::Rejected => !self.is_requested() && self.progress().is_none(),
            ObstacleKind::Failed if self.retries_after_wait() => false,
            kind => obstacle.command().is_some() && kind.waiver() != Waiver::Force,
        }
    }

    /// Whether a plan is awaiting approval or was rejected.
    fn has_plan(&self) -> bool {
        self.obstacles.iter().any(|it| matches!(it.kind, ObstacleKind::Approval | ObstacleKind::Rejected))
    }

    /// Why no run is due although the task needs one. A failure remains the reason during its quiet retries, so that it
    /// does not stop and start needing attention with each of them.
    fn idle_obstacle(&self) -> Option<Obstacle> {
        let policy = RetryPolicy::of(&self.definition.spec);
        let needs_run = self.history.saved().sync.differs_since.is_some();
        let has_failed = self.history.latest().is_some_and(RunEvent::is_failure) && !self.is_requested();
        let mut triggers = self.pending_trigger().into_iter().chain(self.regular_run().map(|run| run.trigger));
        if !needs_run || !triggers.all(|it| has_failed && policy.is_quiet_retry(it)) || self.has_plan() {
            return None;
        }
        let task = self.name();
        let result = self.history.latest().map(|event| event.result);
        let (kind, headline) = match result {
            Some(RunResult::Cancelled) => (ObstacleKind::Cancelled, "the last run was canceled"),
            Some(RunResult::Failure) => (ObstacleKind::Failed, "the last run failed"),
            Some(RunResult::TimedOut) => (ObstacleKind::Failed, "the last run timed out"),
            _ if self.history.attempts().has_stale_run() => {
                (ObstacleKind::StaleRun, "a run on a paused machine outlived the last success, and may have undone it")
            }
            _ if self.kept_inputs().is_some() => return None,
            _ => (ObstacleKind::NotRun, "the task has not run since it was created, changed or disabled"),
        };
        let success = self.history.saved().events.iter().find(|event| event.result == RunResult::Success);
        let suspect_revision = self.definition.revertible_revision.filter(|(_, created_at)| {
            kind == ObstacleKind::Failed && success.is_none_or(|success| success.end_time.as_second() < *created_at)
        });
        let mut sentences = vec![headline.to_owned()];
        sentences.extend(suspect_revision.map(|(number, _)| {
            format!("No run of revision {number} has succeeded (to roll back, run `quorate task rollback {task}`)")
        }));
        if let (Some((run, advice)), Some(latest)) = (&self.last_run.advice, self.history.latest())
            && latest.id == *run
        {
            sentences.push(advice.clone());
        }
        let needs_attention = kind == ObstacleKind::Failed && policy.failure_needs_attention();
        let blocker = if needs_attention { self.retry_blocker() } else { None };
        sentences.extend(blocker.map(|it| format!("A retry waits until the obstacle `{}` clears", it.kind.name())));
        let text = sentences.join(". ");
        let command = retry_command(task);
        let obstacle = match self.schedule.next_retry.map(|next| next.wall).into_iter().chain(self.schedule.next).min()
        {
            _ if needs_attention => kind.cleared_by(command, text),
            Some(next) => kind.until(next, text),
            None if kind == ObstacleKind::Failed && self.retries_after_wait() => kind.self_clearing(text),
            None => kind.cleared_by(command, text),
        };
        // The guard already needs attention.
        let is_guarded = self.kept_inputs().is_some() && obstacle.command().is_some();
        let obstacle = if is_guarded { kind.self_clearing(obstacle.text) } else { obstacle };
        let failure = (kind == ObstacleKind::Failed).then(|| FailureNotes {
            detail: sentences[usize::from(result == Some(RunResult::Failure))..].join(". "),
            is_retried: needs_attention && blocker.is_none() && self.has_retry(),
        });
        Some(Obstacle { suggests_rollback: suspect_revision.is_some(), failure, ..obstacle })
    }

    /// Whether a failed task is retried automatically when the cluster resumes or its window opens.
    fn retries_after_wait(&self) -> bool {
        !self.forceable_obstacles().is_empty() && RetryPolicy::of(&self.definition.spec).is_automatic()
    }
}
