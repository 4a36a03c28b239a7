//! The last known tasks, from the local configuration files and registers. Without a leader they may be stale, so they
//! include the time at which they were last known to be current.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::RecoveredData;
use quorate_core::journal::Journal;
use quorate_core::records::{HOLDS, PAUSE, RUN, history, tasks};
use quorate_core::registry::TaskRegistry;
use quorate_core::task::report::{Activity, TaskReport};
use quorate_core::task::{SavedHistory, TaskName, Tasks};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;
use quorate_report::tasks_snapshot::TasksSnapshot;

use crate::request::{ChangeError, LastKnownTasks, ReplyTo};

/// Responds without blocking the loop. `task_registry` is `None` on a witness. See [`last_known`] for the timestamps.
pub(super) fn respond(
    replica: &Replica,
    task_registry: Option<TaskRegistry>,
    freshness: (Option<Timestamp>, Timestamp),
    reply: ReplyTo<LastKnownTasks>,
) {
    let Some(task_registry) = task_registry else {
        // A witness has never read the files of the other agents. Its list would be incomplete and look complete.
        let message = "this agent is a witness and has no tasks; query an agent that has the task configuration";
        return drop(reply.send(Err(ChangeError::Failed(message.to_owned()))));
    };
    let (replica, (last_leader_at, started_at)) = (replica.committed(), freshness);
    runtime::spawn(async move {
        let result = last_known(&replica, task_registry, last_leader_at, started_at).await;
        drop(reply.send(result.map_err(|error| ChangeError::Failed(error.to_string()))));
    });
}

/// Loads the tasks from local data. `last_leader_at` is the last time that a leader was known, or `None` if there has
/// been none since the process started at `started_at`.
async fn last_known(
    replica: &Replica,
    task_registry: TaskRegistry,
    last_leader_at: Option<Timestamp>,
    started_at: Timestamp,
) -> Result<LastKnownTasks, UnreadableValue> {
    let values = replica
        .values(&[history::REGISTERS, tasks::REGISTERS, &[RUN.register, PAUSE.register, HOLDS.register]].concat())
        .await?;
    let RecoveredData { tasks: stored, histories, journal, holds, .. } = RecoveredData::decode(&values);
    let task_registry = stored.registry(&task_registry);
    let revisions = task_registry.stored_tasks().clone();
    let stale_since = last_leader_at
        .unwrap_or_else(|| latest_run_end(&histories).map_or(started_at, |newest| newest.min(started_at)));
    let active_runs = active_runs(journal);
    let specs = task_registry.expected_tasks();
    let reports = Tasks::last_known_reports(specs.clone(), histories, &holds);
    let reports =
        reports.iter().map(|report| Arc::new(leaderless_report(TaskReport::clone(report), &active_runs))).collect();
    let specs = specs.into_iter().map(Arc::new).collect();
    let pause = PAUSE.get(&values, "").map(Arc::new);
    Ok(LastKnownTasks {
        tasks: TasksSnapshot { tasks: reports, specs, revisions, pause, ..TasksSnapshot::default() },
        stale_since,
    })
}

/// Returns when the latest known run finished. The local replica was up to date at that time.
fn latest_run_end(histories: &BTreeMap<TaskName, SavedHistory>) -> Option<Timestamp> {
    histories.values().filter_map(|history| history.events.front()).map(|event| event.end_time).max()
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
            Activity::Waiting { reason: format!("there is no leader; a run on {agent} was in progress"), until: None }
        }
        None if report.enabled => Activity::Waiting { reason: "there is no leader".to_owned(), until: None },
        None => Activity::Idle,
    };
    TaskReport { activity, obstacles: Vec::new(), ..report }
}
