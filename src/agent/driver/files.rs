//! Reloads the configuration files, compares them with the stored tasks, and reports the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_base::runtime;
use quorate_core::access::Caller;
use quorate_core::coordinator::{ChangeResponse, Coordinator, RecoveredData, local_process};
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::records::REVISION_CONTENT;
use quorate_core::registry::{DefinitionDiff, FilesReport, ModuleScans, ReloadDiff, TaskRegistry};
use quorate_core::task::TaskName;
use quorate_peer::api_request::ApiRequest;
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;
use quorate_run::delegation::Transport;
use quorate_run::revisions::{LocalFilesReport, LocalModuleReader};
use tokio::sync::{Mutex, mpsc, watch};
use tracing::{debug, error, info};

use super::execution::Execution;
use super::peer_handle::PeerHandle;
use super::requests::Responder;
use super::revisions::ModuleRead;
use super::task_reader::TaskReader;
use crate::request::{ChangeError, ReloadReport, ReplyTo};
use crate::settings::{Reload, ReloadedConfig};

/// Retry count and delay for reporting to a leader that has not loaded the tasks yet.
const REPORT_ATTEMPTS: u32 = 20;
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for reporting differences to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Path for reporting configuration differences to the leader. Served only on the control connection.
pub const DIFFERENCES_PATH: &str = "/v1/cluster/files";

/// The reply channel of a reload. `None` if a signal triggered it.
pub(super) type ReloadReply = Option<ReplyTo<ReloadReport>>;

/// Reads this agent's configuration files for reloads, failovers and periodic comparisons. Cheap to clone.
#[derive(Clone)]
pub(super) struct Files {
    /// `None` if this agent has no configuration files.
    reload: Option<Arc<dyn Reload>>,
    /// A witness has no tasks, so it has nothing to compare.
    is_witness: bool,
    replica: Replica,
    reader: TaskReader,
    transport: Transport,
    module_reader: Arc<LocalModuleReader>,
    health_report: watch::Sender<LocalFilesReport>,
    module_reads: mpsc::UnboundedSender<ModuleRead>,
    /// The sequence number of the next report.
    next_report_seq: Arc<AtomicU64>,
    /// Held during a regular comparison.
    comparison_lock: Arc<Mutex<()>>,
}

impl Files {
    pub(super) fn new(
        reload: Option<Arc<dyn Reload>>,
        peer: &PeerHandle,
        execution: &Execution,
        is_witness: bool,
    ) -> Self {
        Self {
            reload,
            is_witness,
            replica: peer.replica.clone(),
            reader: peer.task_reader.clone(),
            transport: execution.transport.clone(),
            module_reader: execution.revisions.file_loader.module_reader.clone(),
            health_report: execution.revisions.health_report.clone(),
            module_reads: execution.revisions.read_sender.clone(),
            next_report_seq: Arc::default(),
            comparison_lock: Arc::default(),
        }
    }

    /// Reads the configuration and the local modules on another thread.
    pub(super) fn load(
        &self,
        coordinator: &Coordinator,
    ) -> impl Future<Output = Result<(ReloadedConfig, ModuleScans), String>> + use<> {
        let this = self.clone();
        let mut task_registry = coordinator.registry().clone();
        let reads_modules = coordinator.reads_modules();
        let pack_contents = !coordinator.uses_local_config();
        async move {
            let reload = this.reload.ok_or("this agent has no configuration files to reload")?;
            let loaded = runtime::spawn_blocking(move || reload.load()).await.map_err(|error| error.to_string())?;
            task_registry.set_local_specs(loaded.tasks.clone());
            Ok((
                loaded,
                this.module_reader
                    .read(if reads_modules { task_registry.scan_requests() } else { Vec::new() }, pack_contents)
                    .await,
            ))
        }
    }

    /// Returns the command that checks this agent's configuration files, if it has any.
    pub(super) fn check_command(&self) -> Option<String> {
        Some(self.reload.as_ref()?.check_command())
    }

    /// Loads the stored data and local modules that a new leader needs. Yields `None` if the agent is shutting down.
    pub(super) fn recover(
        &self,
        coordinator: &Coordinator,
    ) -> impl Future<Output = Result<Option<Box<RecoveredData>>, UnreadableValue>> + use<> {
        let this = self.clone();
        let task_registry = coordinator.registry().clone();
        let reads_modules = coordinator.reads_modules();
        let pack_contents = !coordinator.uses_local_config();
        async move {
            let Some(mut recovered) = this.reader.read_for_failover().await? else { return Ok(None) };
            for (name, task) in &mut recovered.tasks.local_tasks {
                if task.is_missing_variables(name, task_registry.local_config()) {
                    task.set_content(
                        &this.replica.get(&REVISION_CONTENT.register.key(name)).await?.unwrap_or_default(),
                    );
                }
            }
            let mut task_registry = recovered.tasks.registry(&task_registry);
            this.module_reader.set_registry(task_registry.clone());
            if reads_modules {
                recovered.module_scans = this.module_reader.read(task_registry.scan_requests(), pack_contents).await;
                task_registry.cache_module_scans(recovered.module_scans.clone());
                this.publish_differing_modules(&task_registry.differing_modules());
            }
            Ok(Some(recovered))
        }
    }

    /// Returns the callback for the coordinator's response to a reload, which the coordinator has already handled.
    pub(super) fn reload_responder(
        &self,
        report: ReloadReport,
        reply: ReloadReply,
        coordinator: &Coordinator,
    ) -> Responder {
        let this = self.clone();
        let task_registry = coordinator.registry().clone();
        Box::new(move |result| match result {
            Ok(ChangeResponse::Reloaded(reload_diff)) => {
                send_reply(reply, Ok(ReloadReport { is_leader: true, reload_diff, ..report }));
            }
            Ok(_) if this.is_witness => {
                info!("configuration reloaded; a witness has no tasks");
                send_reply(reply, Ok(report));
            }
            Ok(_) => {
                info!("configuration reloaded; reporting changed tasks to the leader");
                let report_seq = this.next_report_seq.fetch_add(1, Ordering::Relaxed);
                runtime::spawn(this.compare_as_follower(task_registry, report_seq, reply, report));
            }
            Err(ChangeError::Invalid(error)) => reject_reload(reply, error),
            Err(error) => send_reply(reply, Err(error)),
        })
    }

    /// Compares the local files with the stored tasks in the background, because a module may have changed. Set
    /// `force` after a leader change to start a comparison even if one is in progress.
    pub(super) fn check(&self, coordinator: &Coordinator, force: bool) {
        let task_registry = coordinator.registry().clone();
        let is_leader = coordinator.snapshot().is_some();
        if is_leader {
            self.module_reader.set_registry(task_registry.clone());
        }
        let lock_guard = self.comparison_lock.clone().try_lock_owned();
        if self.is_witness || !force && lock_guard.is_err() {
            return;
        }
        // A stopping leader must not report as a follower: after a restart, its files must still be treated as a
        // leader's.
        let leadership = coordinator.leadership();
        let has_other_leader = self.transport.views.borrow().leader.as_ref().is_some_and(|it| *it != self.transport.me);
        let is_follower = leadership.lease().is_none() && !leadership.is_stopping() && has_other_leader;
        if is_leader && coordinator.reads_modules() {
            let comparison = self.clone().compare_as_leader(task_registry);
            runtime::spawn(async move { (comparison.await, lock_guard) });
        } else if is_follower {
            let report_seq = self.next_report_seq.fetch_add(1, Ordering::Relaxed);
            let comparison = self.clone().compare_as_follower(task_registry, report_seq, None, ReloadReport::default());
            runtime::spawn(async move { (comparison.await, lock_guard) });
        }
    }

    /// Reads the leader's local modules, reports those that differ from the stored ones, and passes them to the
    /// coordinator.
    async fn compare_as_leader(self, mut task_registry: TaskRegistry) {
        let module_scans = self.module_reader.read(task_registry.scan_requests(), false).await;
        task_registry.cache_module_scans(module_scans.clone());
        self.publish_differing_modules(&task_registry.differing_modules());
        // The loop may have ended.
        drop(self.module_reads.send(ModuleRead::Modules(module_scans)));
    }

    /// Puts the differing modules into the health report of this agent.
    fn publish_differing_modules(&self, modules: &BTreeSet<TaskName>) {
        self.health_report.send_modify(|it| it.differing = modules.iter().map(ToString::to_string).collect());
    }

    /// Submits local configuration edits to the leader. Returns which took effect and which are
    /// still pending.
    async fn send_report(&self, report: FilesReport, report_seq: u64) -> Option<ReloadDiff> {
        let view = self.transport.views.borrow().clone();
        let leader = view.members.iter().find(|it| it.leader && it.id != view.observer)?;
        if !view.members.iter().any(|it| it.voter && it.id == view.observer) {
            return None;
        }
        let (instance, generation) = local_process(&view);
        let report = FilesReport { instance, sequence: (generation, report_seq), ..report };
        let call = Call::ReportFiles { report: serde_json::to_vec(&report).ok()? };
        for _ in 0..REPORT_ATTEMPTS {
            match self.transport.send(&leader.id, &call, REPORT_TIMEOUT).await? {
                Reply::Revision(reload_diff, _) => return serde_json::from_slice(&reload_diff?).ok(),
                _ => tokio::time::sleep(REPORT_RETRY_DELAY).await,
            }
        }
        None
    }

    /// Compares the local configuration with the leader's, and reports the result to the leader and the reload caller.
    async fn compare_as_follower(
        self,
        task_registry: TaskRegistry,
        report_seq: u64,
        reply: ReloadReply,
        report: ReloadReport,
    ) {
        let has_current_data = self.transport.views.borrow().has_current_data();
        let stored = match self.reader.tasks().await {
            Ok(stored) => stored,
            Err(error) => {
                // The leader's tasks are unknown here. The next comparison reports the differences.
                debug!(reason = %error, "failed to compare the configuration files with the leader's");
                return send_reply(
                    reply,
                    Err(ChangeError::Failed(format!("the configuration was reloaded, but {error}"))),
                );
            }
        };
        let mut task_registry = stored.registry(&task_registry);
        self.module_reader.set_registry(task_registry.clone());
        task_registry.cache_module_scans(self.module_reader.read(task_registry.scan_requests(), false).await);
        let comparison = stored.compare_files(&task_registry, self.transport.me.as_str());
        self.publish_differing_modules(&comparison.modules);
        let mut reload_diff = self.send_report(comparison.report, report_seq).await.unwrap_or_default();
        reload_diff.needs_provider = task_registry.tasks_awaiting_blocks();
        if stored.is_empty() && reply.is_none() {
            return;
        }
        let mut definition_diffs = comparison.definitions;
        definition_diffs
            .retain(|task, _| !reload_diff.revisions.contains_key(task) && !reload_diff.removed.contains(task));
        send_reply(reply, Ok(ReloadReport { reload_diff, definition_diffs: definition_diffs.clone(), ..report }));
        if has_current_data {
            self.send_differences(&definition_diffs).await;
        }
    }

    /// Reports which tasks this agent defines differently, using the request that every release supports.
    async fn send_differences(&self, definition_diffs: &BTreeMap<TaskName, DefinitionDiff>) {
        let body = serde_json::to_vec(definition_diffs).unwrap_or_default();
        let view = self.transport.views.borrow().clone();
        let local_id = &view.observer;
        let Some(leader) = view.members.iter().find(|member| member.leader && member.id != *local_id) else { return };
        let request = ApiRequest {
            method: "PUT".to_owned(),
            target: format!("{DIFFERENCES_PATH}?agent={local_id}"),
            body,
            request_id: String::new(),
            caller: Caller::member(local_id),
        };
        // If the report is lost, the next comparison repeats it.
        drop(self.transport.control.request(leader.gossip_addr, request, REPORT_TIMEOUT).await);
    }
}

pub(super) fn reject_reload(reply: ReloadReply, message: String) {
    error!("failed to reload the configuration, nothing changed:");
    for line in message.lines().filter(|line| !line.trim().is_empty()) {
        error!("{line}");
    }
    send_reply(reply, Err(ChangeError::Invalid(message)));
}

fn send_reply(reply: ReloadReply, result: Result<ReloadReport, ChangeError>) {
    if let Some(reply) = reply {
        // The client may have disconnected.
        drop(reply.send(result));
    }
}
