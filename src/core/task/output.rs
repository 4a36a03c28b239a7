//! The outputs of this module, and their types.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{Epoch, MemberId};
use serde_json::Value;

use super::document::{Field, InputsDocument};
use super::manual::ManualRun;
use super::report::{RunEvent, RunResult};
use super::sync::OutOfSync;
use crate::definition::fingerprint::Fingerprint;
use crate::definition::provider_addresses::RetiredAddress;
use crate::definition::run_data::{InputBlock, InputData, input_blocks, variables};
use crate::definition::spec::TaskSpec;
use crate::definition::{Data, Query};
use crate::rollout::{InstanceChanges, Outputs, OutputsByTask};
use crate::rules::{Rule, Rules};
use crate::task::{RunId, RunKind, TaskName};
use crate::workspace::Workspace;

/// An action for the coordinator. Actions must be handled in order.
#[derive(Debug, Clone, PartialEq)]
pub enum TaskOutput {
    /// Start this attempt now, under the lease of its epoch, and report its result once to `handle_run_finished`.
    Start(StartAttempt),
    /// Stop this drift check or stalled repeat, because it delays another run.
    Preempt(RunId),
    /// The secrets on which this task's latest run failed can be read again, so retry a revision that it rejected.
    SecretsReadable(TaskName),
    /// Find out whether the Terraform state of this module task may have resources.
    CheckState(Arc<TaskSpec>),
    /// The result of `reports` has changed.
    ReportsChanged,
    /// The stored history of this task has changed.
    HistoryChanged(TaskName),
    /// The task's [`SyncState`](super::sync::SyncState) or last success changed.
    SyncChanged(TaskName),
    /// Notify operators that this task is out of sync.
    OutOfSync(TaskName, OutOfSync),
    /// A task that was reported as out of sync is in sync again.
    InSync(TaskName),
    /// The run for the request with this ticket finished, including all retries. `HistoryChanged` follows immediately.
    RequestCompleted {
        /// The request's ticket.
        ticket: u64,
        /// The task that ran.
        task: TaskName,
        /// The error message, if the run did not succeed.
        error: Option<String>,
    },
    /// A one-off run from [`super::Tasks::begin_one_off`] finished.
    OneOffFinished {
        /// The run ID.
        run: RunId,
        /// The run's result.
        outcome: Outcome,
    },
    /// A manual Terraform command finished on this task. The event is not part of the task's history.
    TerraformFinished(TaskName, RunEvent),
    /// Write a log entry.
    Log(Log),
}

/// One attempt of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct StartAttempt {
    /// Name of the task.
    pub task: TaskName,
    /// The name under which the attempt runs: the task name, or a placeholder name for a
    /// [speculative](super::speculative) plan.
    pub run_name: TaskName,
    /// The run ID, shared by all attempts of the run. Attempts never overlap.
    pub run: RunId,
    /// The epoch in which the attempt was scheduled. It must be rejected if the current lease has a different epoch.
    pub epoch: Epoch,
    /// What triggered the run.
    pub trigger: Trigger,
    /// The instances, keys and members that changed since the previous run, as text for the log.
    pub causes: Option<String>,
    /// The kind of run.
    pub kind: RunKind,
    /// The manual action that replaces the task's normal work, if any.
    pub manual: Option<ManualRun>,
    /// The scheduled time that the run is for. An interrupted run is repeated with the same time.
    pub tick: Option<Timestamp>,
    /// The retry number, or 0 for the first attempt.
    pub attempt: u32,
    /// The task definition at the start of the attempt.
    pub spec: Arc<TaskSpec>,
    /// The inputs for the attempt.
    pub inputs: Inputs,
    /// The instances to add and remove, for a task with `changes`. They are not part of the fingerprint.
    pub instance_changes: Option<Arc<InstanceChanges>>,
    /// Whether Terraform plans from its state, without reading the resources.
    pub skips_refresh: bool,
    /// Whether the command of the task's `template` blocks runs even if no file differs.
    pub forces_command: bool,
    /// Whether the run stops if Consul denies its search for an existing Terraform state.
    pub stops_if_search_denied: bool,
    /// When the attempt counts as failed for the checks of its targets, unless it has finished. `None` for a one-off run.
    pub suspect_targets_after: Option<Duration>,
    /// If the run has exactly this fingerprint, skip it and return [`Outcome::Unchanged`]. For a drift check, this is
    /// the latest run's fingerprint, so that input changes are not mistaken for drift.
    pub skip_if_fingerprint: Option<Fingerprint>,
    /// The location of the Terraform state, or `None` if the cluster does not store it.
    pub workspace: Option<Arc<Workspace>>,
    /// The executor, or `None` to run locally.
    pub executor: Option<MemberId>,
    /// The decisions that are left to the executor.
    pub executor_options: ExecutorOptions,
    /// When the run was triggered, or `None` for a retry or one-off run.
    pub trigger_times: Option<TriggerTimes>,
    /// The tickets of the requests for this run.
    pub tickets: Vec<u64>,
}

/// The decisions that the leader leaves to a run's executor.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ExecutorOptions {
    /// Whether the executor may reject the run for a missing prerequisite, because another member could execute it.
    #[serde(rename = "may_refuse")]
    pub may_reject: bool,
    /// The per-agent overrides: hashes of the arguments and variable names that the executor takes from its own
    /// configuration files, if defined there.
    #[serde(rename = "variants")]
    pub overrides: Vec<[u8; 16]>,
    /// The executor rejects the run if it has one of these addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired_addresses: Vec<RetiredAddress>,
}

/// When a run was triggered, on the `Now::mono` clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TriggerTimes {
    /// The time of the first trigger.
    pub first_fired_at: Duration,
    /// When the buffer period expired, or `first_fired_at` if there was none.
    pub buffer_expired_at: Duration,
}

impl StartAttempt {
    /// Returns the input for a command: a JSON object with `task`, `epoch`, `run_id`, `trigger`, `scheduled_time` for a
    /// scheduled run, `weights` if a block sets it, the fields of [`Inputs::document`], and `added` and `removed` for a task with `changes`.
    pub fn document(&self) -> InputsDocument<'_> {
        self.document_with(self.inputs.document(&self.spec))
    }

    /// Returns [`Self::document`], for a caller that already has the document of the inputs.
    pub fn document_with<'a>(&'a self, inputs: InputsDocument<'a>) -> InputsDocument<'a> {
        let mut fields = vec![
            ("task", Field::Text(self.task.to_string())),
            ("epoch", Field::Number(self.epoch.0)),
            ("run_id", Field::Text(self.run.to_string())),
            ("trigger", Field::Text(self.trigger.as_str().to_owned())),
        ];
        fields.extend(self.scheduled_time().map(|time| ("scheduled_time", Field::Text(time))));
        let has_weights = |block: &InputBlock<'_>| {
            block.rendered && matches!(block.data, InputData::Services(it) if it.has_weights())
        };
        fields.extend(input_blocks(&self.spec).iter().any(has_weights).then_some(("weights", Field::Flag(true))));
        fields.extend(inputs.0);
        InputsDocument(fields).with_changes(self.instance_changes.as_deref())
    }

    /// Whether the run executes alongside its task, and so must not modify the task's directory, Terraform state or
    /// records.
    pub fn is_speculative(&self) -> bool {
        self.run_name != self.task
    }

    /// Whether the run may write the task's Terraform state.
    pub fn writes_state(&self) -> bool {
        self.kind.applies() || self.manual.as_ref().is_some_and(ManualRun::writes_state)
    }

    /// Formats [`StartAttempt::tick`] as it is passed to a command.
    pub fn scheduled_time(&self) -> Option<String> {
        self.tick.map(|tick| format!("{tick:.0}"))
    }

    /// Whether a command that was signaled to stop, and exited with this status within its grace period, is considered
    /// successful.
    pub fn is_success_after_stop(&self, status: i32, rules: Rules) -> bool {
        status == 0 && self.trusts_status_after_stop() && rules.is_enabled(Rule::SuccessWithinGrace)
    }

    /// Returns the run's start time: `now`, but no earlier than the run's scheduled time.
    pub fn start_time(&self, now: Timestamp) -> Timestamp {
        self.tick.map_or(now, |tick| now.max(tick))
    }

    /// Whether the agent notifies the voters that this run succeeded if it cannot write the result to the store.
    pub fn reports_late_success(&self, rules: Rules) -> bool {
        self.kind.applies() && self.trusts_status_after_stop() && rules.is_enabled(Rule::LateSuccess)
    }

    /// Only a scheduled command's status is trusted after a signal. Others run again, because repeating them with the
    /// latest inputs is harmless. So does one with `changes`, because a shell trap would otherwise lose its removals.
    fn trusts_status_after_stop(&self) -> bool {
        self.spec.runs_only_on_schedule() && !self.spec.run.lists_changes
    }
}

/// A task's latest inputs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inputs {
    /// The members as returned by [`super::members::render`], or `None` if the task does not use them.
    pub members: Option<Value>,
    /// The source responses, one per query of the task.
    pub data: BTreeMap<Query, Arc<Data>>,
    /// The outputs consumed from other tasks. Some may be sensitive, so use [`Self::redacted`] for display.
    pub outputs: OutputsByTask,
    /// Whether the run exports its module's outputs.
    pub exports_outputs: bool,
    /// The task's own outputs, so that sensitive ones can be redacted from what a manual Terraform command prints.
    pub own_outputs: Option<Arc<Outputs>>,
}

impl Inputs {
    /// Returns a copy with sensitive outputs redacted.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let outputs = self.outputs.iter().map(|(task, outputs)| (task.clone(), Arc::new(outputs.redacted())));
        Self { outputs: outputs.collect_map(), own_outputs: None, ..self.clone() }
    }

    /// Returns the inputs for a command, with the same names and shapes as a module's variables: `services`,
    /// `catalog_services`, `consul_kv` and `members`.
    pub fn document<'a>(&'a self, task: &'a TaskSpec) -> InputsDocument<'a> {
        InputsDocument(
            variables(task)
                .iter()
                .filter_map(|it| Some((it.first_block.variable(), Field::merged(self, it)?)))
                .collect(),
        )
    }

    /// Returns the data that only triggers the task, from conditions with `use_as_module_input = false`.
    pub fn trigger_only_data(&self, task: &TaskSpec) -> Option<Value> {
        let value = |input_data| match (input_data, Field::from_input_data(self, input_data)?.to_value()) {
            // Only service names trigger the task, not their tags.
            (InputData::Catalog(_), Value::Object(names)) => Some(names.into_iter().map(|(name, _)| name).collect()),
            (_, value) => Some(value),
        };
        let trigger_only_parts = input_blocks(task).into_iter().filter(|part| !part.rendered);
        let mut values: Vec<Value> = trigger_only_parts.filter_map(|part| value(part.data)).collect();
        if values.len() > 1 { Some(values.into()) } else { values.pop() }
    }

    /// A hash of these inputs alone.
    pub fn data_hash(&self, task: &TaskSpec) -> Fingerprint {
        hash_json(&(self.document(task), self.trigger_only_data(task)))
    }

    /// A hash of these inputs and of the task's definition. Unlike the fingerprint of a run, it is the same on every
    /// agent and reads no files.
    pub fn hash(&self, task: &TaskSpec) -> Fingerprint {
        let mut portable = TaskSpec { enabled: true, working_dir: std::path::PathBuf::new(), ..task.clone() };
        portable.run.rollout.outputs = self.exports_outputs;
        portable.run.has_written_buffer = false;
        hash_json(&(portable, self.document(task), self.trigger_only_data(task)))
    }
}

/// Hashes a value's JSON text without holding it in memory. A value that cannot be serialized counts as empty.
fn hash_json(value: &impl serde::Serialize) -> Fingerprint {
    let mut writer = std::io::BufWriter::new(blake3::Hasher::new());
    let hasher = serde_json::to_writer(&mut writer, value).ok().and_then(|()| writer.into_inner().ok());
    *hasher.unwrap_or_default().finalize().as_bytes()
}

/// The trigger of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trigger {
    /// This agent became the leader.
    Failover,
    /// A scheduled run is due.
    Schedule,
    /// The members changed.
    Members,
    /// The watched services changed.
    Services,
    /// The set of service names changed.
    CatalogServices,
    /// A key changed.
    ConsulKv,
    /// The task's configuration changed.
    Reload,
    /// A client requested the run.
    Request,
    /// A drift check is due. It changes nothing.
    DriftCheck,
    /// The task is correcting drift that a check detected, or is a command that [repeats](TaskSpec::repeats).
    Drift,
    /// An operator is running a manual Terraform command.
    Terraform,
    /// An operator is destroying the resources.
    Destroy,
    /// The last run failed, and its retry delay elapsed.
    Retry,
    /// A task in the chain succeeded, or unblocked the addition or removal of an instance.
    After,
}

impl Trigger {
    /// Whether the trigger is a change in the data that the condition watches.
    pub fn is_condition_change(self) -> bool {
        matches!(self, Self::Members | Self::Services | Self::CatalogServices | Self::ConsulKv)
    }

    /// Returns the name used in events, inputs and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failover => "take-over",
            Self::Schedule => "schedule",
            Self::Members => "members",
            Self::Services => "services",
            Self::CatalogServices => "catalog-services",
            Self::ConsulKv => "consul-kv",
            Self::Reload => "reload",
            Self::Request => "request",
            Self::DriftCheck => "drift-check",
            Self::Drift => "drift",
            Self::Terraform => "terraform",
            Self::Destroy => "destroy",
            Self::Retry => "retry",
            Self::After => "after",
        }
    }

    /// Parses a name returned by [`Trigger::as_str`].
    pub fn parse(name: &str) -> Option<Self> {
        let all = [
            Self::Failover,
            Self::Schedule,
            Self::Members,
            Self::Services,
            Self::CatalogServices,
            Self::ConsulKv,
            Self::Reload,
            Self::Request,
            Self::DriftCheck,
            Self::Drift,
            Self::Terraform,
            Self::Destroy,
            Self::Retry,
            Self::After,
        ];
        all.into_iter().find(|trigger| trigger.as_str() == name)
    }
}

/// Why the leader stops an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum CancelReason {
    /// The run is no longer wanted. The message identifies the caller or the cause.
    Requested(String),
    /// The run is a drift check or repeat that yields to another run, so it is only interrupted.
    Preempted,
}

impl CancelReason {
    /// Returns the human-readable message.
    pub fn message(&self) -> &str {
        match self {
            Self::Requested(message) => message,
            Self::Preempted => "another run is due",
        }
    }
}

impl From<CancelReason> for Outcome {
    fn from(reason: CancelReason) -> Self {
        match reason {
            CancelReason::Requested(message) => Self::Cancelled(message),
            CancelReason::Preempted => Self::Interrupted(reason.message().to_owned()),
        }
    }
}

/// The outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The attempt succeeded.
    Success,
    /// The attempt was skipped, because nothing that it depends on changed since the last success.
    Unchanged,
    /// The attempt created a plan that needs approval. Contains a summary of the planned changes.
    Planned(String),
    /// A drift check detected drift. Contains a description.
    Drifted(String),
    /// The attempt ran and failed. Contains the error message.
    Failure(String),
    /// The attempt lost its permission to run, so it was stopped or never started. This is not a task failure. Contains
    /// the reason.
    Interrupted(String),
    /// The attempt was canceled before or after it started. The message identifies the caller.
    Cancelled(String),
    /// The attempt was stopped because it exceeded its `timeout`. Contains the error message.
    TimedOut(String),
}

impl Outcome {
    /// Returns the result and error of a run whose last attempt had this outcome.
    pub fn result(&self) -> (RunResult, Option<String>) {
        match self.clone() {
            Self::Success | Self::Unchanged | Self::Drifted(_) => (RunResult::Success, None),
            Self::Planned(_) => (RunResult::Planned, None),
            Self::Failure(reason) => (RunResult::Failure, Some(reason)),
            Self::Interrupted(reason) => (RunResult::Interrupted, Some(reason)),
            Self::Cancelled(message) => (RunResult::Cancelled, Some(message)),
            Self::TimedOut(reason) => (RunResult::TimedOut, Some(reason)),
        }
    }
}

/// A log entry about a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// The severity.
    pub level: Level,
    /// The task that the entry refers to.
    pub task: TaskName,
    /// The run that the entry refers to, if any.
    pub run: Option<RunId>,
    /// The message.
    pub text: String,
}

/// Level of a [`Log`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// A normal event.
    Info,
    /// A problem that is not urgent.
    Warn,
    /// A task failed.
    Error,
}

#[cfg(test)]
mod tests {
    use super::super::tests::command;
    use super::*;
    use crate::definition::spec::ModuleInput;

    #[test]
    fn the_input_document_includes_members_only_when_they_are_an_input() {
        let mut start = StartAttempt {
            task: "render".into(),
            run_name: "render".into(),
            run: RunId::from_u128(0),
            epoch: Epoch(7),
            trigger: Trigger::Failover,
            causes: None,
            kind: RunKind::Apply,
            manual: None,
            tick: None,
            workspace: None,
            attempt: 0,
            spec: Arc::new(TaskSpec { inputs: vec![ModuleInput::Members], ..command("render") }),
            inputs: Inputs::default(),
            instance_changes: None,
            skips_refresh: false,
            forces_command: false,
            stops_if_search_denied: false,
            skip_if_fingerprint: None,
            executor: None,
            executor_options: ExecutorOptions::default(),
            suspect_targets_after: None,
            trigger_times: None,
            tickets: Vec::new(),
        };
        let bare =
            r#"{"task":"render","epoch":7,"run_id":"00000000-0000-0000-0000-000000000000","trigger":"take-over""#;
        assert_eq!(start.document().to_bytes(), format!("{bare}}}").as_bytes());
        start.inputs.members = Some(Value::Object(serde_json::Map::new()));
        assert_eq!(start.document().to_bytes(), format!("{bare},\"members\":{{}}}}").as_bytes());
    }
}
