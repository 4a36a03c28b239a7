//! A task and its current activity, for the CLI and the UI. CTS has no equivalent.

use jiff::Timestamp;
use quorate_agent::handle::TasksSnapshot;
use quorate_base::clock;
use quorate_core::definition::cron::Upcoming;
use quorate_core::definition::duration;
use quorate_core::hold::Hold;
use quorate_core::registry::RuntimeChange;
use quorate_core::task::drift::DriftState;
use quorate_core::task::report::{Activity, RunEvent, TaskReport};
use quorate_core::task::sync::OutOfSync;
use quorate_core::workspace::checks::FailedChecks;
use quorate_report::error_summary;

use super::time::{rfc3339, rfc3339_nanos};
use super::{approve, upgrade};
use crate::advice::{next_body, obstacle_bodies, obstacle_body};
use crate::bodies::{
    ActiveRunBody, Activity as ActivityBody, ActivityState, ClusterTaskBody, DriftBody, DriftCorrection, DriftSeen,
    HoldBody, PerServiceBody, Progress as ProgressBody, ScheduleBody, SyncBody, SyncState, TaskChange,
    TaskDirectoryBody, TaskWarnings, WarningKind,
};
use crate::task_status;

fn drift_body(drift: &DriftState, repeated: bool) -> DriftBody {
    let detected = drift.detected.as_ref();
    DriftBody {
        checked: rfc3339_nanos(drift.checked_at),
        repeated,
        last_output: None,
        found: detected.map(|detected| DriftSeen {
            since: rfc3339_nanos(detected.since),
            run: detected.run.to_string(),
            text: detected.text.clone(),
            resources: detected.resources.iter().flat_map(|it| &it.changes).map(Into::into).collect(),
            more_resources: detected.resources.as_ref().map_or(0, |it| it.omitted),
        }),
        corrected: drift
            .corrected
            .as_ref()
            .map(|correction| DriftCorrection { run: correction.run.to_string(), at: rfc3339_nanos(correction.at) }),
        error: drift.error.clone(),
        error_summary: drift.error.as_deref().map(error_summary::summarize),
    }
}

/// Returns a schedule's upcoming run times. Too expensive to compute for a list of thousands of tasks.
pub(super) fn schedule_body(name: &str, tasks: &TasksSnapshot) -> Option<ScheduleBody> {
    let spec = tasks.specs.get(name)?;
    let Upcoming { cron, timezone, local, next, warnings } =
        Upcoming::for_task(spec, &clock::local_zone().name, &clock::local())?;
    Some(ScheduleBody { cron, timezone, local, next, warnings })
}

/// Builds the full response body for a task.
pub(super) fn task_body(task: &TaskReport, tasks: &TasksSnapshot) -> ClusterTaskBody {
    let stored_task = tasks.revisions.get(&task.name);
    let (runtime_change, plan) =
        (stored_task.and_then(|it| it.record.last_change.as_ref()), tasks.plans.get(&task.name));
    let is_command = tasks.specs.get(&task.name).is_some_and(|spec| spec.module().is_none());
    let (mut since, mut until, mut reason) = (None, None, None);
    let state = match &task.activity {
        Activity::Idle => ActivityState::Idle,
        Activity::Buffering(deadline) => {
            until = Some(rfc3339_nanos(*deadline));
            ActivityState::Buffering
        }
        Activity::Running(started_at) => {
            since = Some(rfc3339_nanos(*started_at));
            let cancelled_by = task.run.as_ref().and_then(|run| run.cancelled_by.as_ref());
            let cancel_note = cancelled_by.map(|caller| format!("{caller}: stopping within the grace period"));
            reason = cancel_note
                .or_else(|| task.deleted.then(|| "deleted: will be removed when this run finishes".to_owned()));
            ActivityState::Running
        }
        Activity::Retrying(retry_at) => {
            until = Some(rfc3339_nanos(*retry_at));
            ActivityState::Retrying
        }
        Activity::Waiting { reason: text, until: deadline } => {
            (reason, until) = (Some(text.clone()), deadline.map(rfc3339_nanos));
            ActivityState::Waiting
        }
    };
    let progress = tasks.progress.get(&task.name).filter(|_| task.run.is_some() && state == ActivityState::Running);
    let progress = progress.map(|it| ProgressBody { step: it.step.to_owned(), done: it.done, total: it.total });
    let directory = stored_task.and_then(|task| task.record.directory.clone());
    let workspace_warnings = tasks.workspace_warnings.get(&task.name);
    let failed_checks = if is_command { None } else { workspace_warnings.map(|it| &it.failed_checks) };
    ClusterTaskBody {
        name: task.name.to_string(),
        status: task.status.into(),
        enabled: task.enabled,
        activity: ActivityBody {
            state: state.into(),
            run: task.run.as_ref().map(|run| run.id.to_string()),
            since,
            until,
            progress,
            why: reason,
        },
        next_run: task.next_run.map(rfc3339_nanos),
        next_retry: task.next_retry.map(rfc3339_nanos),
        schedule: None,
        rollout: None,
        unmatched_names: Vec::new(),
        stale_sources: task.stale_sites.iter().map(Into::into).collect(),
        key_conflicts: task.conflicts.iter().map(ToString::to_string).collect(),
        warnings: TaskWarnings::default()
            .with(WarningKind::Stall, task.run.as_ref().and_then(|run| Some(stall_warning(task, run.stalled_after?))))
            .with(WarningKind::KilledListener, quorate_core::attempt::killed_listener_warning(&task.killed_listeners))
            .with(
                WarningKind::UnimportedState,
                workspace_warnings.and_then(|it| it.search.unimported_message(&task.name)),
            )
            .with(WarningKind::FailedCheck, failed_checks.into_iter().flat_map(FailedChecks::warnings)),
        per_service: PerServiceBody::new(task),
        missing_state_permission: workspace_warnings.and_then(|it| it.search.missing_permission.clone()),
        source: task.source_with_arguments(),
        providers: task.providers.clone(),
        timeout: task.timeout.map(duration::show),
        grace: duration::show(task.grace),
        events: task.events.iter().map(run_body).collect(),
        changed: runtime_change.map(change_body),
        holds: task.holds.iter().map(hold_body).collect(),
        drift: task.drift.as_ref().map(|drift| drift_body(drift, is_command)),
        candidate: stored_task.and_then(|it| Some(it.desired()?.number).filter(|number| *number != it.record.current)),
        files_rolled_back: stored_task.is_some_and(|task| task.files_are_rolled_back()),
        repository_rolled_back: stored_task.is_some_and(|task| task.repository_is_rolled_back()),
        directory: directory.map(|it| TaskDirectoryBody { path: it.path, remote: it.remote }),
        revision: stored_task.and_then(|task| upgrade::revision_body(task.current()?)),
        plan: plan.map(|plan| approve::plan_body(plan)),
        agent: task.agent.as_ref().map(ToString::to_string),
        unplaced: task.no_executor_reason.clone(),
        sync: tasks.is_leader.then(|| sync_body(task)),
        obstacles: obstacle_bodies(task),
        summary: task_status::summarize(task, tasks.is_leader),
        next: task.next.as_ref().filter(|_| tasks.is_leader).map(next_body),
    }
}

pub(super) fn sync_body(task: &TaskReport) -> SyncBody {
    let behind = task.out_of_sync.as_ref();
    SyncBody {
        state: if behind.is_some() { SyncState::Behind } else { SyncState::InSync }.into(),
        since: behind.map(|it| rfc3339_nanos(it.since)),
        reason: behind.map(|it| obstacle_body(&task.name, &it.reason, task.next.as_ref())),
        needs_person: behind.is_some_and(OutOfSync::needs_attention),
        overdue: behind.is_some_and(|it| it.is_overdue),
    }
}

fn stall_warning(task: &TaskReport, limit: std::time::Duration) -> String {
    let end = task.timeout.map_or_else(
        || "It has no `timeout`".to_owned(),
        |timeout| format!("Its `timeout` ends it after {}", duration::show(timeout)),
    );
    format!(
        "the run has taken more than {}, so its device may hang. {end}. `quorate task logs -follow {}` shows its output",
        duration::show(limit),
        task.name
    )
}

fn run_body(event: &RunEvent) -> ActiveRunBody {
    ActiveRunBody {
        id: event.id.to_string(),
        success: event.is_success(),
        outcome: event.result.into(),
        start_time: rfc3339_nanos(event.start_time),
        end_time: rfc3339_nanos(event.end_time),
        error: event.error.clone(),
        error_summary: event.error.as_deref().map(error_summary::summarize),
        service_failure: event.service_failure.clone(),
        epoch: event.epoch,
        trigger: event.trigger.clone(),
        asked_by: event.requested_by.clone(),
        changes: event.resources.as_deref().map(Into::into),
        agent: event.agent.as_ref().map(ToString::to_string),
        exit_code: event.exit_code,
        revision: event.revision.map(String::from),
        revision_number: event.revision_number,
    }
}

pub(super) fn hold_body(hold: &Hold) -> HoldBody {
    HoldBody {
        reason: hold.reason.as_str().to_owned(),
        held: hold.blocks,
        text: hold.describe(),
        command: hold.command.clone(),
        since: rfc3339(Timestamp::from_millisecond(hold.since_ms).unwrap_or_default()),
        run: hold.run.map(|run| run.to_string()),
        agent: hold.agent.clone(),
        resources: hold.resources.0.changes.iter().map(Into::into).collect(),
        more_resources: hold.resources.0.omitted,
    }
}

fn change_body(runtime_change: &RuntimeChange) -> TaskChange {
    let changed_at = Timestamp::from_second(runtime_change.at).unwrap_or_default();
    TaskChange { what: runtime_change.action.clone(), by: runtime_change.author.clone(), at: rfc3339(changed_at) }
}
