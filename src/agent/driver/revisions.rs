//! Connects the coordinator to the components that read revision files for runs.

use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::coordinator::{Coordinator, RunReads, Time};
use quorate_core::delegation::calls::{Call, ExecutorProcess, Reply};
use quorate_core::revision::{ModuleSnapshot, RevisionContent};
use quorate_core::roster::{ModuleScan, ModuleScans, TaskRevision};
use quorate_core::task::{RunId, TaskName};
use quorate_peer::replica::Replica;
use quorate_proto::codec;
use quorate_run::revisions::{HealthReport, RevisionFileLoader, StateWriters};
use quorate_run::runner::Runner;
use quorate_terraform::Binary;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tracing::warn;

/// The result of a file read for the coordinator.
#[derive(Debug)]
pub(super) enum ModuleRead {
    /// The module and providers that a task last ran with, if that run predates storing modules in the cluster.
    LastUsed(TaskName, Box<(ModuleSnapshot, RevisionContent)>),
    /// All local modules of the leader.
    Modules(ModuleScans),
    /// The leader's local module files, read for a run that is waiting for its revision.
    Copy { from: ExecutorProcess, run: RunId, copy: Option<ModuleScan>, reply: oneshot::Sender<Reply> },
}

/// Serves revisions to runs, reading files as needed.
pub(super) struct Revisions {
    pub(super) contents: Arc<RevisionFileLoader>,
    replica: Replica,
    pub(super) health_report: watch::Sender<HealthReport>,
    /// Held while the health report is refreshed.
    refresh_lock: Arc<Mutex<StateWriters>>,
    runner: Arc<Runner>,
    pub(super) read_sender: mpsc::UnboundedSender<ModuleRead>,
    pub(super) read_results: mpsc::UnboundedReceiver<ModuleRead>,
}

impl Revisions {
    pub(super) fn new(
        contents: Arc<RevisionFileLoader>,
        replica: Replica,
        runner: Arc<Runner>,
        survey: watch::Sender<HealthReport>,
    ) -> Self {
        let (finder, found) = mpsc::unbounded_channel();
        Self {
            contents,
            replica,
            health_report: survey,
            refresh_lock: Arc::default(),
            runner,
            read_sender: finder,
            read_results: found,
        }
    }

    /// Serves a run's request for its revision or the revision's content.
    pub(super) fn respond(&self, coordinator: &Coordinator, call: &Call, reply: oneshot::Sender<Reply>) {
        let (Call::Revision { from, run, .. } | Call::RevisionContent { from, run, .. }) = call.clone() else { return };
        let takes_edits = matches!(call, Call::Revision { takes_edits: true, .. });
        let Some(RunReads { module, last_used }) = coordinator.reads_for(&from, run, takes_edits) else {
            return drop(reply.send(Reply::NotLeading));
        };
        if let Call::RevisionContent { id, .. } = call {
            return match coordinator.revision_of(run).filter(|revision| revision.id() == Some(*id)) {
                Some(revision) => self.send_content(None, revision.clone(), reply),
                None => {
                    drop(reply.send(Reply::Refused("the task's revision changed during the run".to_owned())));
                }
            };
        }
        let (contents, finder) = (self.contents.clone(), self.read_sender.clone());
        let packs = !coordinator.uses_local_config();
        runtime::spawn(async move {
            if let Some((spec, agent)) = last_used {
                let task = spec.name.clone();
                match contents.last_used(spec, &agent).await {
                    Ok(found) => drop(found.map(|found| finder.send(ModuleRead::LastUsed(task, found.into())).is_ok())),
                    Err(why) => warn!(task = task.as_str(), %agent, "{why}: using this agent's module"),
                }
            }
            let copy = match module {
                Some(module) => contents.copies.read_for_run(module, packs).await,
                None => None,
            };
            drop(finder.send(ModuleRead::Copy { from, run, copy, reply }));
        });
    }

    /// Passes a read result to the coordinator, and sends a waiting run its revision.
    pub(super) fn handle_read(&self, found: ModuleRead, coordinator: &mut Coordinator, time: Time) {
        match found {
            ModuleRead::Modules(copies) => coordinator.handle_modules_read(&copies, time),
            ModuleRead::LastUsed(task, used) => coordinator.handle_last_used_module(&task, used.0, used.1, time),
            ModuleRead::Copy { from, run, copy, reply } => match coordinator.assign_revision(&from, run, copy, time) {
                Ok((order, revision)) if order.draft.is_some() => {
                    self.send_content(serde_json::to_vec(&order).ok(), revision, reply);
                }
                Ok((order, _)) => drop(reply.send(Reply::Revision(serde_json::to_vec(&order).ok(), None))),
                Err(other) => drop(reply.send(other)),
            },
        }
    }

    fn send_content(&self, order: Option<Vec<u8>>, revision: Arc<TaskRevision>, reply: oneshot::Sender<Reply>) {
        let contents = self.contents.clone();
        runtime::spawn(async move {
            drop(reply.send(match contents.load(&revision).await {
                Ok(content) => Reply::Revision(order, codec::encode(&content).ok()),
                Err(why) => Reply::Refused(why.to_string()),
            }));
        });
    }

    /// Finds states that the local Terraform is too old for and, on the leader, looks for missing task modules. Set
    /// `force` after a leader change or reload to scan even if a scan is in progress.
    pub(super) fn refresh_health_report(&self, coordinator: &Coordinator, is_due: bool) {
        if coordinator.uses_local_config() || !is_due && self.refresh_lock.try_lock().is_err() {
            return;
        }
        let (contents, replica, finder) = (self.contents.clone(), self.replica.committed(), self.read_sender.clone());
        let (surveying, binary) = (self.refresh_lock.clone(), self.runner.terraform.cached_binary());
        let (health_report, missing) = (self.health_report.clone(), coordinator.missing_modules());
        runtime::spawn(async move {
            let mut writers = surveying.lock().await;
            for (spec, agent) in missing {
                let task = spec.name.clone();
                if let Ok(Some(found)) = contents.last_used(spec, &agent).await {
                    drop(finder.send(ModuleRead::LastUsed(task, found.into())));
                }
            }
            if let Some(Binary { kind, version, .. }) = binary {
                let found = (Some(format!("{kind} {version}")), writers.newer_than(&version, &replica).await);
                health_report.send_modify(|health_report| (health_report.terraform, health_report.too_old_for) = found);
            }
        });
    }
}
