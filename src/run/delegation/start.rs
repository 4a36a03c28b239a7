//! The data of a run that is sent to its executor, without the secrets that the executor reads itself.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::definition::{Data, Fingerprint, Query};
use quorate_core::extensible::is_default;
use quorate_core::registry::Providers;
use quorate_core::rollout::{InstanceChanges, OutputsByTask};
use quorate_core::task::{ExecutorOptions, Inputs, RunId, RunKind, StartAttempt, TaskName, Trigger};
use quorate_core::workspace::Workspace;
use quorate_proto::Epoch;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The trigger value for an inspection. An executor that does not support inspections rejects it instead of applying.
const INSPECTION: &str = "inspection";

/// A run as the leader sends it to an executor. Encoded as JSON so that the executor tolerates task properties added by
/// a newer leader.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StartRecord {
    run: RunId,
    /// The separate name under which a speculative plan runs alongside its task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slot: Option<TaskName>,
    epoch: u64,
    trigger: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    causes: Option<String>,
    /// [`StartAttempt::tick`], as Unix time in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tick: Option<i64>,
    attempt: u32,
    spec: TaskSpec,
    members: Option<Value>,
    data: Vec<(Query, Data)>,
    #[serde(default, skip_serializing_if = "is_default")]
    outputs: OutputsByTask,
    #[serde(default, skip_serializing_if = "is_default")]
    exports: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changes: Option<Arc<InstanceChanges>>,
    #[serde(default, skip_serializing_if = "is_default")]
    skips_refresh: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    forces_command: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    stops_if_search_denied: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    suspect_targets_after: Option<Duration>,
    #[serde(rename = "unless")]
    skip_if_fingerprint: Option<Fingerprint>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    workspace: Option<Arc<Workspace>>,
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "leeway")]
    executor_options: ExecutorOptions,
    /// The IDs of the run requests that this run fulfills.
    pub(super) tickets: Vec<u64>,
    /// Whether the task directory is named after the task, in which case the executor uses its own parent directory.
    #[serde(rename = "by_name")]
    uses_default_dir: bool,
    /// When the run was scheduled, as Unix time in microseconds.
    #[serde(rename = "began")]
    pub(super) scheduled_at: i64,
}

impl StartRecord {
    /// Creates the record to send to the executor.
    pub(super) fn new(start: &StartAttempt, scheduled_at: i64) -> Self {
        let data = start.inputs.data.iter().map(|(query, data)| (query.clone(), Data::clone(data))).collect();
        let spec = TaskSpec::clone(&start.spec);
        Self {
            run: start.run,
            slot: start.is_speculative().then(|| start.run_name.clone()),
            epoch: start.epoch.0,
            trigger: if start.kind == RunKind::Inspect { INSPECTION } else { start.trigger.as_str() }.to_owned(),
            causes: start.causes.clone(),
            tick: start.tick.map(jiff::Timestamp::as_second),
            attempt: start.attempt,
            uses_default_dir: spec.working_dir.file_name().is_some_and(|name| name == spec.name.as_str()),
            spec,
            members: start.inputs.members.clone(),
            data,
            outputs: start.inputs.outputs.clone(),
            exports: start.inputs.exports_outputs,
            changes: start.instance_changes.clone(),
            skips_refresh: start.skips_refresh,
            forces_command: start.forces_command,
            stops_if_search_denied: start.stops_if_search_denied,
            suspect_targets_after: start.suspect_targets_after,
            skip_if_fingerprint: start.skip_if_fingerprint,
            workspace: start.workspace.clone(),
            executor_options: start.executor_options.clone(),
            tickets: start.tickets.clone(),
            scheduled_at,
        }
    }

    /// Converts the record into a local run, or returns why this executor cannot run it. `working_dir` is the parent of
    /// this agent's task directories.
    pub(super) fn into_start(
        self,
        working_dir: &Path,
        terraform: &quorate_terraform::Settings,
    ) -> Result<StartAttempt, String> {
        let mut spec = self.spec;
        if self.uses_default_dir {
            spec.working_dir = working_dir.join(spec.name.as_str());
        }
        if let Work::Terraform(work) = &spec.work {
            let has_provider = |id: &String| terraform.providers.iter().any(|provider| provider.id() == *id);
            if let Some(missing_provider) = work.providers.iter().find(|id| !has_provider(id)) {
                return Err(Providers::missing_block_reason(missing_provider));
            }
        }
        if let Some(address) = terraform.addresses().find_retired(&self.executor_options.retired_addresses, &spec) {
            return Err(address.reason());
        }
        let (trigger, kind) = match Trigger::parse(&self.trigger) {
            Some(trigger) => (trigger, RunKind::from_trigger(trigger)),
            None if self.trigger == INSPECTION => (Trigger::Request, RunKind::Inspect),
            None => return Err(format!("unknown trigger {:?}", self.trigger)),
        };
        let data: BTreeMap<Query, Arc<Data>> =
            self.data.into_iter().map(|(query, data)| (query, Arc::new(data))).collect_map();
        Ok(StartAttempt {
            task: spec.name.clone(),
            run_name: self.slot.unwrap_or_else(|| spec.name.clone()),
            run: self.run,
            epoch: Epoch(self.epoch),
            trigger,
            causes: self.causes,
            kind,
            manual: None,
            tick: self.tick.and_then(|tick| jiff::Timestamp::from_second(tick).ok()),
            attempt: self.attempt,
            spec: Arc::new(spec),
            inputs: Inputs {
                members: self.members,
                data,
                outputs: self.outputs,
                exports_outputs: self.exports,
                own_outputs: None,
            },
            instance_changes: self.changes,
            skips_refresh: self.skips_refresh,
            forces_command: self.forces_command,
            stops_if_search_denied: self.stops_if_search_denied,
            suspect_targets_after: self.suspect_targets_after,
            skip_if_fingerprint: self.skip_if_fingerprint,
            workspace: self.workspace,
            executor: None,
            executor_options: self.executor_options,
            trigger_times: None,
            tickets: self.tickets,
        })
    }
}
