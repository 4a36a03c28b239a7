//! The last known tasks: the definitions in this agent's files and the registers on its disk. Without a leader nobody
//! confirms them, so they are shown with the time at which they were last known to be current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chrono::{DateTime, Utc};
use quorate_proto::codec;
use tokio::sync::oneshot;

use super::Loop;
use super::roster::{TASK, records};
use crate::agent::request::LastKnown;
use crate::agent::tasks_snapshot::TasksSnapshot;
use crate::journal::Entered;
use crate::peer::at_rest::Unreadable;
use crate::peer::replica::Replica;
use crate::roster::Roster;
use crate::run::history;
use crate::task::report::{Activity, TaskReport};
use crate::task::{self, SavedHistory, Tasks};

impl Loop {
    /// Reads the registers without blocking this loop.
    pub(super) fn answer_last_known(&self, reply: oneshot::Sender<Result<LastKnown, String>>) {
        if self.settings.is_witness {
            // A witness has never read the files of the other agents. Its list would be incomplete and look complete.
            let why = "this agent is a witness: it has no tasks, and only agents with the files know them";
            drop(reply.send(Err(why.to_owned())));
            return;
        }
        let (replica, roster) = (self.cluster.replica.clone(), self.sources.roster.clone());
        let (current, began) = self.published.history.current_until();
        tokio::spawn(async move {
            let known = last_known(&replica, roster, current, began).await;
            drop(reply.send(known.map_err(|why| why.to_string())));
        });
    }
}

/// `current`: the last moment at which a leader was known; `None`: none since this process `began`.
async fn last_known(
    replica: &Replica,
    mut roster: Roster,
    current: Option<DateTime<Utc>>,
    began: DateTime<Utc>,
) -> Result<LastKnown, Unreadable> {
    roster.set_records(records(replica.list(TASK).await?));
    let kept = history::all(replica).await?;
    let since = current.unwrap_or_else(|| newest(&kept).map_or(began, |newest| newest.min(began)));
    let active_runs = active_runs(replica.list("run/").await?);
    let (specs, changed) = (roster.tasks(), Arc::new(roster.last_changes().clone()));
    // No run starts here, so the seed is never used.
    let mut tasks = Tasks::new(specs.clone(), task::Settings::default(), [0; 32]);
    tasks.restore(kept, &BTreeSet::new());
    let reports = tasks.reports(|_| None).into_iter();
    let reports = reports.map(|report| Arc::new(waiting(Arc::unwrap_or_clone(report), &active_runs))).collect();
    let specs = specs.into_iter().map(Arc::new).collect();
    Ok(LastKnown { tasks: TasksSnapshot { tasks: reports, specs, changed, ..TasksSnapshot::default() }, since })
}

/// The end of the newest known run. At that time the registers were current.
fn newest(kept: &BTreeMap<String, SavedHistory>) -> Option<DateTime<Utc>> {
    kept.values().filter_map(|kept| kept.events.front()).map(|event| event.end_time.to_utc()).max()
}

/// The last known runs, by task.
fn active_runs(journal: Vec<(String, Vec<u8>)>) -> BTreeMap<String, String> {
    let entered = journal.into_iter().filter_map(|(key, value)| {
        let entered = codec::decode_frame::<Entered>(&value).ok().filter(|entered| !entered.finished)?;
        Some((key.strip_prefix("run/")?.to_owned(), entered.agent.to_string()))
    });
    entered.collect()
}

/// The report of a task while there is no leader. Nothing runs then.
fn waiting(report: TaskReport, active_runs: &BTreeMap<String, String>) -> TaskReport {
    let activity = match active_runs.get(&report.name) {
        Some(agent) => Activity::Waiting(format!("for a leader; a run on {agent} was under way")),
        None if report.enabled => Activity::Waiting("for a leader".to_owned()),
        None => Activity::Idle,
    };
    TaskReport { activity, ..report }
}
