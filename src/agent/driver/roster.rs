//! The list of tasks. It is read when this agent becomes leader, changed through the leadership, and compared between
//! agents.
//!
//! Changes apply in memory at once and are answered when a majority has stored them. If the leadership ends before
//! that, the next leader reads the stored data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use tokio::sync::oneshot;
use tracing::{debug, error, info, warn};
use uuid::Uuid;

use super::cancel::cancelled;
use super::changes::INSPECTED;
use super::drain::drained;
use super::hand_back::{SteppedDown, stepped_down};
use super::interrupted::stored_inputs;
use super::requested_runs::requested;
use super::writer::WriteReply;
use super::{Internal, Loop};
use crate::agent::request::ReloadReport;
use crate::agent::settings::{Mode, Reloaded};
use crate::clock;
use crate::journal;
use crate::journal::Journal;
use crate::peer::api_request::ApiRequest;
use crate::peer::at_rest::Unreadable;
use crate::peer::caller::Caller;
use crate::peer::gossip::command::ProposeError;
use crate::peer::replica::{Replica, keep_sealed};
use crate::roster::{Difference, Differs, Record, Write};
use crate::run::history;
use crate::run::plans::{self, PlanView};
use crate::task::{CancelledRun, SavedHistory};

/// Register prefix of the records of tasks.
pub(super) const TASK: &str = "task/";
/// Timeout for reporting differences to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Path on which an agent tells the leader how its files differ. Only over the control connection.
pub const DIFFERENCES_PATH: &str = "/v1/cluster/files";

/// The data that a new leader has read.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) epoch: Epoch,
    pub(super) unfinished: Vec<journal::Unfinished>,
    pub(super) records: BTreeMap<String, Record>,
    pub(super) kept: BTreeMap<String, SavedHistory>,
    pub(super) interrupted: BTreeSet<String>,
    /// Tasks with a requested run that is not over: the ticket, and who requested it.
    pub(super) requested: BTreeMap<String, (u64, Option<String>)>,
    /// Tasks whose newest run was cancelled.
    pub(super) cancelled: BTreeMap<String, CancelledRun>,
    /// Plans that wait for a person.
    pub(super) plans: BTreeMap<String, PlanView>,
    /// The last executor of each task, the drained members, and the inputs of delegated runs.
    pub(super) delegation: (BTreeMap<String, MemberId>, BTreeSet<MemberId>, BTreeMap<String, journal::InputsHash>),
    /// The last request to a leader to step down.
    pub(super) stepped_down: Option<SteppedDown>,
}

/// The records of tasks among these registers. Unreadable ones are logged and left out; another version may have
/// written them.
pub(super) fn records(found: Vec<(String, Vec<u8>)>) -> BTreeMap<String, Record> {
    let mut records = BTreeMap::new();
    for (key, value) in found {
        let Some(task) = key.strip_prefix(TASK) else { continue };
        match serde_json::from_slice(&value) {
            Ok(record) => drop(records.insert(task.to_owned(), record)),
            Err(error) => warn!(key, %error, "a record of a task cannot be read; a newer version may have written it"),
        }
    }
    records
}

/// Reads the stored data about tasks for a new leader. It is an error if any part cannot be read.
async fn found(
    replica: &Replica,
    newest: &BTreeMap<String, Uuid>,
) -> Result<(BTreeMap<String, Record>, BTreeMap<String, SavedHistory>, BTreeMap<String, CancelledRun>), Unreadable> {
    let records = records(replica.list(TASK).await?);
    Ok((records, history::all(replica).await?, cancelled(replica, newest).await?))
}

fn entry(write: &Write) -> Entry {
    let value = write.record.as_ref().and_then(|record| serde_json::to_vec(record).ok());
    Entry { key: format!("{TASK}{}", write.task), value }
}

impl Loop {
    /// Reads the stored data about the tasks for this new leader, without blocking this loop. Nothing starts before
    /// that is done (R8).
    pub(super) fn recover(&mut self, epoch: Epoch, unfinished: Vec<journal::Unfinished>, journal: &Journal) {
        let (interrupted, newest) = (journal::interrupted(journal), journal::newest(journal));
        let homes = journal::homes(journal);
        let (replica, internal) = (self.cluster.replica.clone(), self.internal.clone());
        let authorizer = self.cluster.authorizer.clone();
        tokio::spawn(async move {
            // This leader must not accept tokens that were revoked under the previous leader.
            authorizer.refresh().await;
            let recovered = async {
                let (requested, (records, kept, cancelled)) =
                    (requested(&replica).await?, found(&replica, &newest).await?);
                let plans = plans::all(&replica).await?;
                let drained = drained(&replica).await?;
                let delegation = (homes, drained, stored_inputs(&replica).await?);
                let stepped_down = stepped_down(&replica).await?;
                Ok(Box::new(Recovered {
                    epoch,
                    unfinished,
                    records,
                    kept,
                    interrupted,
                    requested,
                    cancelled,
                    plans,
                    delegation,
                    stepped_down,
                }))
            };
            let recovered: Result<_, Unreadable> = recovered.await;
            drop(internal.send(match recovered {
                Ok(recovered) => Internal::Recovered(recovered),
                Err(why) => Internal::Unreadable(epoch, why),
            }));
        });
    }

    /// The new leader has read the stored data. Its tasks are now those of this agent's files, changed by the stored
    /// records.
    pub(super) fn recovered(&mut self, mut found: Recovered) {
        if self.leadership.current != Some(found.epoch) || self.leadership.hand_over.is_some() {
            return;
        }
        self.leadership.set_read();
        self.note_stepped_down(found.epoch, found.stepped_down.take());
        self.sources.roster.set_records(found.records);
        self.runs.runner.plans.restore(found.plans);
        let (homes, drained, inputs) = found.delegation;
        self.runs.former.inputs = inputs;
        let writes = self.sources.roster.adopt(clock::wall().timestamp());
        if let Some(conflict) = self.auto_commit_conflict(&self.sources.roster) {
            error!("the files of this agent conflict with a task of the API: {conflict}");
        }
        for (task, record) in self.sources.roster.records() {
            found.kept.entry(task.clone()).or_default().due_since = record.due_since();
        }
        self.tasks.replace(self.sources.roster.tasks());
        let here = self.runs.runner.leader.members();
        self.tasks.begin_delegation(homes, drained, self.cluster.alive(), here, clock::now());
        for (task, run) in found.cancelled {
            // The run was cancelled, so it is not repeated as an interrupted run.
            found.interrupted.remove(&task);
            found.kept.entry(task).or_default().cancelled = Some(run);
        }
        // Requested runs start even if nothing has changed, like runs whose end nobody saw.
        found.interrupted.extend(found.requested.keys().cloned());
        self.tasks.restore(found.kept, &found.interrupted);
        self.runs.requested.clear_open();
        for (task, (ticket, by)) in found.requested {
            self.tasks.note_promise(&task, ticket, by);
            self.runs.requested.add(&task, ticket);
        }
        self.keep(found.epoch, &writes, None);
        self.published.differences.clear();
        if self.settings.mode == Mode::Daemon {
            tokio::spawn(keep_sealed(self.cluster.replica.clone(), found.epoch));
            self.watch();
            self.prepare_disabled();
        }
        let unfinished = found.unfinished.into_iter().filter(|it| !self.runs.former.is_over(&it.task)).collect();
        self.take_over(found.epoch, unfinished);
    }

    /// New tasks wait for older runs under their names: the trial run of `task create`, and the run of a deleted task whose
    /// leader has died.
    pub(super) fn hold_new(&mut self, tasks: &[String]) {
        for task in tasks {
            if let Some(it) = self.runs.former.interrupted.get(task).filter(|_| !self.runs.former.is_over(task)) {
                self.tasks.hold_until(task, &it.entered.agent, it.until, clock::now(), clock::wall());
            }
            if self.runs.current.trial_of(task).is_some()
                && let Err(error) = self.tasks.hold_back(task, INSPECTED)
            {
                warn!(task, %error, "cannot hold back the task while its trial run is active");
            }
        }
    }

    /// Writes the directories of disabled tasks, off this loop.
    fn prepare_disabled(&self) {
        let (runner, tasks) = (self.runs.runner.clone(), self.sources.roster.tasks());
        if tasks.iter().any(|task| !task.enabled) {
            tokio::spawn(async move { runner.prepare_disabled(tasks).await });
        }
    }

    /// Stores records on a majority. `then` is answered when that is done.
    pub(super) fn keep(&mut self, epoch: Epoch, writes: &[Write], then: Option<WriteReply>) {
        if writes.is_empty() {
            if let Some(then) = then {
                drop(then.send(Ok(())));
            }
            return;
        }
        let mut entries: Vec<Entry> = writes.iter().map(entry).collect();
        // The events of a deleted task are deleted too.
        for write in writes.iter().filter(|write| write.record.as_ref().is_none_or(|record| record.deleted)) {
            self.runs.runner.observers.logs.forget(epoch, &write.task);
            entries.extend(history::forget(&write.task));
            // The end of a current run is still written to the journal. That entry is deleted afterwards.
            let ends = self.tasks.being_removed().any(|removed| removed.name == write.task);
            if !ends && !self.runs.former.interrupted.contains_key(&write.task) {
                entries.extend(journal::forget(&write.task));
            }
        }
        self.recording.writer.write(epoch, entries, then);
    }

    // Reload.

    /// Reads the files again, without blocking this loop.
    pub(super) fn begin_reload(&mut self, reply: Option<oneshot::Sender<Result<ReloadReport, String>>>) {
        let Some(reload) = self.settings.reload.clone() else {
            if let Some(reply) = reply {
                drop(reply.send(Err("this agent has no configuration files to reload".to_owned())));
            }
            return;
        };
        let internal = self.internal.clone();
        tokio::spawn(async move {
            let loaded = tokio::task::spawn_blocking(move || reload.load()).await;
            let loaded = loaded.unwrap_or_else(|error| Err(error.to_string()));
            drop(internal.send(Internal::Reloaded(loaded, reply)));
        });
    }

    /// The files were read. On the leader they apply at once, through replication. On a follower they apply when it
    /// leads.
    pub(super) fn reloaded(
        &mut self,
        loaded: Result<Reloaded, String>,
        reply: Option<oneshot::Sender<Result<ReloadReport, String>>>,
    ) {
        let loaded = loaded.and_then(|loaded| self.check_reloaded_auto_commit(&loaded.tasks).map(|()| loaded));
        let Reloaded { tasks, needs_restart } = match loaded {
            Ok(loaded) => loaded,
            Err(report) => {
                error!("the configuration cannot be read, nothing changed:\n{report}");
                if let Some(reply) = reply {
                    drop(reply.send(Err(report)));
                }
                return;
            }
        };
        for setting in &needs_restart {
            warn!(setting, "this change of the configuration needs a restart of the agent");
        }
        if self.settings.is_witness {
            info!("configuration reloaded; a witness has no tasks");
            let report = ReloadReport { needs_restart, ..ReloadReport::default() };
            if let Some(reply) = reply {
                drop(reply.send(Ok(report)));
            }
            return;
        }
        let Ok(epoch) = self.leadership.may_change() else {
            self.sources.roster.set_files(tasks);
            info!("configuration reloaded; the tasks come from the leader's files");
            self.compare_files(Some((reply, needs_restart)));
            return;
        };
        let (difference, writes) = self.sources.roster.reload(tasks, clock::wall().timestamp());
        log_reload(&difference);
        self.tasks.replace(self.sources.roster.tasks());
        self.hold_new(&difference.added);
        let changed = difference.added.iter().chain(&difference.changed);
        self.tasks.handle_reload(changed, clock::now(), clock::wall());
        self.watch();
        self.prepare_disabled();
        self.publish();
        let (acknowledged, answer) = oneshot::channel();
        self.keep(epoch, &writes, Some(acknowledged));
        let report = ReloadReport { leading: true, difference, differs: BTreeMap::new(), needs_restart };
        tokio::spawn(async move {
            let outcome = answer.await.unwrap_or(Err(ProposeError::Unknown));
            if let Some(reply) = reply {
                drop(reply.send(outcome.map(|()| report).map_err(|error| error.to_string())));
            }
        });
    }

    // Comparison of the files with those of the leader.

    /// Compares this agent's files with those of the leader. Tells the leader, and the caller that asked for a reload.
    pub(super) fn compare_files(&mut self, requested: Option<ReloadRequest>) {
        let view = self.cluster.view();
        let leader = view.members.iter().find(|member| member.leader && member.id != self.settings.me);
        let leader = leader.map(|leader| leader.gossip_addr);
        let (replica, control, me) =
            (self.cluster.replica.clone(), self.cluster.control.clone(), self.settings.me.clone());
        let mut roster = self.sources.roster.clone();
        tokio::spawn(async move {
            let kept = match replica.list(TASK).await {
                Ok(kept) => kept,
                Err(why) => {
                    // The leader's tasks are unknown here. The next comparison reports the differences.
                    debug!(reason = %why, "the configuration files could not be compared with the leader's");
                    if let Some((Some(reply), _)) = requested {
                        drop(reply.send(Err(format!("the configuration is read again, but {why}"))));
                    }
                    return;
                }
            };
            roster.set_records(records(kept));
            let differs = roster.differences();
            if let Some((Some(reply), needs_restart)) = requested {
                let report = ReloadReport {
                    leading: false,
                    difference: Difference::default(),
                    differs: differs.clone(),
                    needs_restart,
                };
                drop(reply.send(Ok(report)));
            }
            let Some(leader) = leader else { return };
            let body = serde_json::to_vec(&differs).unwrap_or_default();
            let request = ApiRequest {
                method: "PUT".to_owned(),
                target: format!("{DIFFERENCES_PATH}?agent={me}"),
                body,
                request_id: String::new(),
                caller: Caller::member(&me),
            };
            // If the report is lost, the next comparison repeats it.
            drop(control.ask(leader, request, REPORT_TIMEOUT).await);
        });
    }

    /// A follower compares its files with the leader's regularly, because either may have changed.
    pub(super) fn check_files(&mut self) {
        if !self.leadership.has_lease() && self.cluster.views.borrow().leader.is_some() && !self.settings.is_witness {
            self.compare_files(None);
        }
    }

    /// Notes a report of another agent about how its files differ from this leader's.
    pub(super) fn note_differences(&mut self, agent: MemberId, differs: BTreeMap<String, Differs>) {
        if !self.leadership.has_lease() {
            return;
        }
        if self.published.differences.get(&agent).cloned().unwrap_or_default() == differs {
            return;
        }
        if differs.is_empty() {
            info!(member = %agent, "the files of a member define the same tasks as the leader's again");
            self.published.differences.remove(&agent);
        } else {
            let tasks: Vec<&str> = differs.keys().map(String::as_str).collect();
            warn!(member = %agent, tasks = tasks.join(","), "the files of a member define tasks differently from the leader's");
            self.published.differences.insert(agent, differs);
        }
        self.publish();
    }
}

/// The caller of a reload, and the changes that need a restart.
pub(super) type ReloadRequest = (Option<oneshot::Sender<Result<ReloadReport, String>>>, Vec<String>);

fn log_reload(difference: &Difference) {
    let list = |names: &[String]| names.join(",");
    if difference.is_empty() {
        info!("configuration reloaded: no task changed");
    } else {
        info!(
            added = list(&difference.added),
            changed = list(&difference.changed),
            removed = list(&difference.removed),
            "configuration reloaded"
        );
    }
    if !difference.still_deleted.is_empty() {
        info!(
            tasks = list(&difference.still_deleted),
            "the files define tasks that the API deleted: they stay deleted"
        );
    }
}
