//! Connects the coordinator to the components that read revision files for runs.

use std::sync::Arc;

use quorate_base::runtime;
use quorate_core::coordinator::{Coordinator, RequiredReads, Time};
use quorate_core::delegation::calls::{Call, ExecutorProcess, Reply};
use quorate_core::registry::{ModuleScan, ModuleScans, TaskRevision};
use quorate_core::revision::{ModuleSnapshot, RevisionContent};
use quorate_core::task::{RunId, TaskName};
use quorate_peer::replica::Replica;
use quorate_proto::codec;
use quorate_run::revisions::{LocalFilesReport, RevisionFileLoader, StateWriters};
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
    ForRun { from: ExecutorProcess, run: RunId, scan: Option<ModuleScan>, reply: oneshot::Sender<Reply> },
}

/// Serves revisions to runs, reading files as needed.
pub(super) struct Revisions {
    pub(super) file_loader: Arc<RevisionFileLoader>,
    replica: Replica,
    pub(super) health_report: watch::Sender<LocalFilesReport>,
    /// Held while the health report is refreshed.
    refresh_lock: Arc<Mutex<StateWriters>>,
    runner: Arc<Runner>,
    pub(super) read_sender: mpsc::UnboundedSender<ModuleRead>,
    pub(super) read_results: mpsc::UnboundedReceiver<ModuleRead>,
}

impl Revisions {
    pub(super) fn new(
        file_loader: Arc<RevisionFileLoader>,
        replica: Replica,
        runner: Arc<Runner>,
        health_report: watch::Sender<LocalFilesReport>,
    ) -> Self {
        let (read_sender, read_results) = mpsc::unbounded_channel();
        Self { file_loader, replica, health_report, refresh_lock: Arc::default(), runner, read_sender, read_results }
    }

    /// Serves a run's request for its revision or the revision's content.
    pub(super) fn respond(&self, coordinator: &Coordinator, call: &Call, reply: oneshot::Sender<Reply>) {
        let (Call::Revision { from, run, .. } | Call::RevisionContent { from, run, .. }) = call.clone() else { return };
        let accepts_edits = matches!(call, Call::Revision { picks_up_edits: true, .. });
        let Some(RequiredReads { module, last_run }) = coordinator.required_reads(&from, run, accepts_edits) else {
            return drop(reply.send(Reply::NotLeader));
        };
        if let Call::RevisionContent { id, .. } = call {
            return match coordinator.revision_for_run(run).filter(|revision| revision.id() == Some(*id)) {
                Some(revision) => self.send_content(None, revision.clone(), reply),
                None => {
                    drop(reply.send(Reply::Rejected("the task's revision changed during the run".to_owned())));
                }
            };
        }
        let (file_loader, read_sender) = (self.file_loader.clone(), self.read_sender.clone());
        let pack_contents = !coordinator.uses_local_config();
        runtime::spawn(async move {
            if let Some((spec, agent)) = last_run {
                let task = spec.name.clone();
                match file_loader.last_used(spec, &agent).await {
                    Ok(snapshot) => drop(
                        snapshot.map(|snapshot| read_sender.send(ModuleRead::LastUsed(task, snapshot.into())).is_ok()),
                    ),
                    Err(error) => warn!(task = task.as_str(), %agent, "{error}: using this agent's module"),
                }
            }
            let scan = match module {
                Some(module) => file_loader.module_reader.read_for_run(module, pack_contents).await,
                None => None,
            };
            drop(read_sender.send(ModuleRead::ForRun { from, run, scan, reply }));
        });
    }

    /// Passes a read result to the coordinator, and sends a waiting run its revision.
    pub(super) fn handle_read(&self, module_read: ModuleRead, coordinator: &mut Coordinator, time: Time) {
        match module_read {
            ModuleRead::Modules(scans) => coordinator.handle_modules_read(&scans, time),
            ModuleRead::LastUsed(task, last_used) => {
                coordinator.handle_last_used_module(&task, last_used.0, last_used.1, time);
            }
            ModuleRead::ForRun { from, run, scan, reply } => {
                match coordinator.assign_revision(&from, run, scan, time) {
                    Ok((assignment, revision)) if assignment.draft.is_some() => {
                        self.send_content(serde_json::to_vec(&assignment).ok(), revision, reply);
                    }
                    Ok((assignment, _)) => {
                        drop(reply.send(Reply::Revision(serde_json::to_vec(&assignment).ok(), None)));
                    }
                    Err(rejection) => drop(reply.send(rejection)),
                }
            }
        }
    }

    fn send_content(&self, assignment: Option<Vec<u8>>, revision: Arc<TaskRevision>, reply: oneshot::Sender<Reply>) {
        let file_loader = self.file_loader.clone();
        runtime::spawn(async move {
            drop(reply.send(match file_loader.load(&revision).await {
                Ok(content) => Reply::Revision(assignment, codec::encode(&content).ok()),
                Err(error) => Reply::Rejected(error.to_string()),
            }));
        });
    }

    /// Finds states that the local Terraform is too old for and, on the leader, looks for missing task modules. Set
    /// `force` after a leader change or reload to scan even if a scan is in progress.
    pub(super) fn refresh_health_report(&self, coordinator: &Coordinator, force: bool) {
        if coordinator.uses_local_config() || !force && self.refresh_lock.try_lock().is_err() {
            return;
        }
        let (file_loader, replica, read_sender) =
            (self.file_loader.clone(), self.replica.committed(), self.read_sender.clone());
        let (refresh_lock, binary) = (self.refresh_lock.clone(), self.runner.terraform.cached_binary());
        let (health_report, missing_modules) = (self.health_report.clone(), coordinator.missing_modules());
        runtime::spawn(async move {
            let mut writers = refresh_lock.lock().await;
            for (spec, agent) in missing_modules {
                let task = spec.name.clone();
                if let Ok(Some(snapshot)) = file_loader.last_used(spec, &agent).await {
                    drop(read_sender.send(ModuleRead::LastUsed(task, snapshot.into())));
                }
            }
            if let Some(Binary { kind, version, .. }) = binary {
                let version_check = (Some(format!("{kind} {version}")), writers.newer_than(&version, &replica).await);
                health_report
                    .send_modify(|health_report| (health_report.terraform, health_report.too_old_for) = version_check);
            }
        });
    }
}
