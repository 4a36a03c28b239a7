//! The last known tasks, from the local configuration files and registers. Without a leader they may be stale, so they
//! include the time at which they were last known to be current.

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::{DateTime, Utc};
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::RecoveredData;
use quorate_core::journal::Journal;
use quorate_core::records::{HOLDS, PAUSE, RUN, history, tasks};
use quorate_core::roster::TaskRegistry;
use quorate_core::task::report::{Activity, TaskReport};
use quorate_core::task::{SavedHistory, TaskName, Tasks};
use quorate_peer::at_rest::Unreadable;
use quorate_peer::replica::Replica;
use quorate_report::tasks_snapshot::TasksSnapshot;

use crate::request::{ChangeError, LastKnown, ReplyTo};

/// Responds without blocking the loop. `task_registry` is `None` on a witness. See [`last_known`] for the timestamps.
pub(super) fn respond(
    replica: &Replica,
    task_registry: Option<TaskRegistry>,
    until: (Option<DateTime<Utc>>, DateTime<Utc>),
    reply: ReplyTo<LastKnown>,
) {
    let Some(task_registry) = task_registry else {
        // A witness has never read the files of the other agents. Its list would be incomplete and look complete.
        let why = "this agent is a witness and has no tasks; query an agent that has the task configuration";
        return drop(reply.send(Err(ChangeError::Failed(why.to_owned()))));
    };
    let (replica, (current, began)) = (replica.committed(), until);
    runtime::spawn(async move {
        let known = last_known(&replica, task_registry, current, began).await;
        drop(reply.send(known.map_err(|why| ChangeError::Failed(why.to_string()))));
    });
}

/// Loads the tasks from local data. `last_leader_at` is the last time that a leader was known, or `None` if there has
/// been none since the process started at `started_at`.
async fn last_known(
    replica: &Replica,
    task_registry: TaskRegistry,
    current: Option<DateTime<Utc>>,
    began: DateTime<Utc>,
) -> Result<LastKnown, Unreadable> {
    let values = replica
        .values(&[history::REGISTERS, tasks::REGISTERS, &[RUN.register, PAUSE.register, HOLDS.register]].concat())
        .await?;
    let RecoveredData { tasks: stored, histories: kept, journal, holds, .. } = RecoveredData::decode(&values);
    let task_registry = stored.registry(&task_registry);
    let revisions = task_registry.stored_tasks().clone();
    let since = current.unwrap_or_else(|| latest_run_end(&kept).map_or(began, |newest| newest.min(began)));
    let active_runs = active_runs(journal);
    let specs = task_registry.expected_tasks();
    let reports = Tasks::last_known_reports(specs.clone(), kept, &holds);
    let reports =
        reports.iter().map(|report| Arc::new(leaderless_report(TaskReport::clone(report), &active_runs))).collect();
    let specs = specs.into_iter().map(Arc::new).collect();
    let pause = PAUSE.get(&values, "").map(Arc::new);
    Ok(LastKnown {
        tasks: TasksSnapshot { tasks: reports, specs, revisions, pause, ..TasksSnapshot::default() },
        since,
    })
}

/// Returns when the latest known run finished. The local replica was up to date at that time.
fn latest_run_end(stored: &BTreeMap<TaskName, SavedHistory>) -> Option<DateTime<Utc>> {
    stored.values().filter_map(|stored| stored.events.front()).map(|event| event.end_time.to_utc()).max()
}

/// Returns the agent ID of each unfinished run in the journal, by task.
fn active_runs(journal: Journal) -> BTreeMap<TaskName, String> {
    let active = journal.0.into_iter().filter(|(_, run)| !run.finished);
    active.map(|(task, run)| (task, run.agent.to_string())).collect_map()
}

/// Returns the report of a task while there is no leader. Nothing runs then.
fn leaderless_report(report: TaskReport, active_runs: &BTreeMap<TaskName, String>) -> TaskReport {
    let activity = match active_runs.get(&report.name) {
        Some(agent) => {
            Activity::Waiting { why: format!("for a leader; a run on {agent} was in progress"), until: None }
        }
        None if report.enabled => Activity::Waiting { why: "for a leader".to_owned(), until: None },
        None => Activity::Idle,
    };
    TaskReport { activity, obstacles: Vec::new(), ..report }
}
