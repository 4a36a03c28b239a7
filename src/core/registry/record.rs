//! The stored record of one task.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Absence, Ownership, RetiredAddress, RevisionOutcome, Secrets, TaskDirectory};
use crate::definition::TaskSpec;
use crate::definition::spec::{Condition, Work};
use crate::extensible::{UnknownFields, is_default};

/// Identifies a task definition: 16 bytes of a hash, hex-encoded.
pub type Hash = String;

/// Distinguishes a task from earlier and later tasks with the same name. Tasks from before cluster version 7 have the
/// default value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskId(pub(super) u64, pub(super) u64);

impl std::fmt::Display for TaskId {
    /// Formats the epoch in which the task was created, and a number that is unique within that epoch.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// The stored record of one task: JSON in the register `task/<name>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    /// Where the task's definition came from.
    pub origin: TaskOrigin,
    /// The enabled flag, if it was set at runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// When `enabled` was set, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled_at: Option<i64>,
    /// The task's schedule, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<StoredSchedule>,
    /// Whether the task does not exist. The record is retained so that unchanged files do not recreate it.
    #[serde(default)]
    pub deleted: bool,
    /// The last change at run time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "changed")]
    pub last_change: Option<RuntimeChange>,
    /// The module source of a file-defined task; empty for a command. Earlier releases omitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<String>,
    /// The ID that distinguishes this task from others that had the same name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: TaskId,
    /// The current revision number, or 0 if the cluster stores no revision.
    #[serde(default, skip_serializing_if = "is_default")]
    pub current: u64,
    /// The outcome of each revision, by its number.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outcomes: BTreeMap<u64, RevisionOutcome>,
    /// The files in effect, and whether they own the task.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "offers")]
    pub(crate) ownership: Ownership,
    /// The secrets supplied through the API. They are not versioned, so a rollback never restores an old password.
    #[serde(default, skip_serializing_if = "is_default")]
    pub secrets: Secrets,
    /// The task directory that the task was last deployed from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<TaskDirectory>,
    /// The revision whose files were redeployed after a rollback, which cleared that rollback. 0 if there is none.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "redeployed")]
    pub redeployed_revision: u64,
    /// The provider addresses that the task has moved away from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retired_addresses: Vec<RetiredAddress>,
    /// What the name had when it left the configuration files, if it can still return.
    #[serde(default, skip_serializing_if = "is_default")]
    pub absence: Option<Arc<Absence>>,
    /// Fields added by later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl Default for TaskRecord {
    /// Returns the record for a task that does not exist.
    fn default() -> Self {
        Self {
            origin: TaskOrigin::Files { hash: Hash::new(), enabled: true },
            enabled: None,
            enabled_at: None,
            schedule: None,
            deleted: true,
            last_change: None,
            module: None,
            id: TaskId::default(),
            current: 0,
            outcomes: BTreeMap::new(),
            ownership: Ownership::default(),
            secrets: Secrets::default(),
            directory: None,
            redeployed_revision: 0,
            retired_addresses: Vec::new(),
            absence: None,
            unknown: UnknownFields::default(),
        }
    }
}

/// A task's schedule, and when it took effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchedule {
    /// The cron expression.
    pub cron: String,
    /// The schedule's time zone, if specified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// When the schedule took effect, in Unix seconds.
    pub since: i64,
}

impl StoredSchedule {
    pub(super) fn from_spec(spec: &TaskSpec, at: i64) -> Option<Self> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        Some(Self { cron: cron.clone(), timezone: timezone.clone(), since: at })
    }
}

/// The last change of a task at run time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeChange {
    /// `created`, `enabled`, `disabled` or `deleted`.
    #[serde(rename = "what")]
    pub action: String,
    /// The author of the change.
    #[serde(rename = "by")]
    pub author: String,
    /// The time of the change, in Unix seconds.
    pub at: i64,
}

/// The origin of a task's definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskOrigin {
    /// The configuration files.
    Files {
        /// The hash of the definition.
        hash: Hash,
        /// The configured value of `enabled`.
        enabled: bool,
    },
    /// The API.
    Api {
        /// A sequence number that increases with each created task.
        order: u64,
        /// The definition that was sent last.
        spec: Box<TaskSpec>,
        /// The hash of the deleted file-defined task that had this name, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shadow: Option<Hash>,
    },
}

impl TaskRecord {
    /// Returns the effective enabled flag.
    pub fn is_enabled(&self) -> bool {
        self.enabled.unwrap_or(match &self.origin {
            TaskOrigin::Files { enabled, .. } => *enabled,
            TaskOrigin::Api { spec, .. } => spec.enabled,
        })
    }

    /// Returns the time, in Unix seconds, before which missed scheduled runs are not caught up, because the task was
    /// disabled or had a different schedule.
    pub fn due_since(&self) -> Option<i64> {
        self.enabled_at.max(self.schedule.as_ref().map(|schedule| schedule.since))
    }

    /// Whether this definition from the configuration files has another `enabled` than the last one.
    pub(crate) fn changes_enabled(&self, spec: &TaskSpec) -> bool {
        !matches!(&self.origin, TaskOrigin::Files { enabled, .. } if *enabled == spec.enabled)
    }

    /// Records that the task uses this definition from the configuration files. If the configured `enabled` changed, it
    /// overrides the flag that was set at runtime.
    pub(crate) fn update_from_config(&mut self, spec: &TaskSpec) {
        if self.changes_enabled(spec) {
            self.enabled = None;
            self.enabled_at = None;
            self.schedule = None;
            self.last_change = None;
        }
        // Keep a matching hash, because agents on the release that wrote it recognize no other.
        if !matches!(&self.origin, TaskOrigin::Files { hash, .. } if is_hash_of(hash, spec)) {
            self.origin = TaskOrigin::Files { hash: hash(spec), enabled: spec.enabled };
        }
        self.module = Some(spec.module().unwrap_or_default().to_owned());
    }

    /// Records the schedule of this definition with `at` as its start, unless the task has that schedule already.
    pub(super) fn update_schedule(&mut self, spec: &TaskSpec, at: i64) {
        if !self.matches_schedule(spec) {
            self.schedule = StoredSchedule::from_spec(spec, at);
        }
    }

    /// Whether the recorded schedule is the one in this definition.
    pub(super) fn matches_schedule(&self, spec: &TaskSpec) -> bool {
        StoredSchedule::from_spec(spec, self.schedule.as_ref().map_or(0, |schedule| schedule.since)) == self.schedule
    }

    /// Returns the task's position among API-created tasks.
    pub(super) fn order(&self) -> Option<u64> {
        match &self.origin {
            TaskOrigin::Api { order, .. } => Some(*order),
            TaskOrigin::Files { .. } => None,
        }
    }
}

/// Hashes a definition. A working directory that is named after the task is excluded, because agents may keep their
/// working directories in different locations.
///
/// Agents on different releases compare this hash, so a new [`TaskSpec`] field must not be serialized when it has its
/// default value.
pub fn hash(spec: &TaskSpec) -> Hash {
    let is_named_after_task = spec.working_dir.file_name().is_some_and(|name| name == spec.name.as_str());
    let working_dir = if is_named_after_task { PathBuf::new() } else { spec.working_dir.clone() };
    let mut spec = TaskSpec { working_dir, ..spec.clone() };
    spec.run.has_written_buffer = false;
    // Serializing plain data to memory cannot fail.
    let json = serde_json::to_vec(&spec).unwrap_or_default();
    quorate_proto::hex(&blake3::hash(&json).as_bytes()[..16])
}

/// Whether any release computes this hash for the definition. The first release had no timeout where the default now
/// applies.
pub fn is_hash_of(stored_hash: &str, spec: &TaskSpec) -> bool {
    let default_timeout = match spec.work {
        Work::Command { .. } => Duration::from_mins(10),
        Work::Terraform(_) => Duration::from_hours(1),
    };
    stored_hash == hash(spec)
        || spec.timeout == Some(default_timeout) && stored_hash == hash(&TaskSpec { timeout: None, ..spec.clone() })
}
