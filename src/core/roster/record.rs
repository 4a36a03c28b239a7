//! The stored record of one task.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::task::TaskSpec;
use crate::task::spec::{Condition, Work};

/// Names one definition of a task: 16 bytes of a hash, as hexadecimal text.
pub type Hash = String;

/// The stored record of one task: JSON in the register `task/<name>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The origin of its definition.
    pub origin: Origin,
    /// The flag set at run time, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// When that was, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled_at: Option<i64>,
    /// Its schedule, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// Deleted at run time; kept so that the files do not bring it back.
    #[serde(default)]
    pub deleted: bool,
    /// The last change at run time. Older agents ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<Changed>,
    /// The module of a task of the files; empty for a command. Older agents leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<String>,
}

/// The schedule of a task, and since when the task has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The times.
    pub cron: String,
    /// Their time zone, if one is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// In seconds since 1970.
    pub since: i64,
}

impl Schedule {
    pub(super) fn of(spec: &TaskSpec, at: i64) -> Option<Self> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        Some(Self { cron: cron.clone(), timezone: timezone.clone(), since: at })
    }
}

/// The last change of a task at run time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// `created`, `enabled`, `disabled` or `deleted`.
    pub what: String,
    /// The author of the change.
    pub by: String,
    /// When, in seconds since 1970.
    pub at: i64,
}

/// The origin of a task's definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// The configuration files of the leader.
    Files {
        /// The hash of the definition.
        hash: Hash,
        /// The value of `enabled` in it.
        enabled: bool,
    },
    /// The API.
    Api {
        /// Grows with each task that is made.
        order: u64,
        /// The whole definition.
        spec: Box<TaskSpec>,
        /// The definition of the files that was deleted before, if there was one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shadow: Option<Hash>,
    },
}

impl Record {
    /// The record of an unchanged task of the files. `at`: seconds since 1970.
    pub(super) fn of_files(spec: &TaskSpec, at: i64) -> Self {
        Self {
            origin: Origin::Files { hash: hash(spec), enabled: spec.enabled },
            enabled: None,
            enabled_at: None,
            schedule: Schedule::of(spec, at),
            deleted: false,
            changed: None,
            module: Some(spec.module().unwrap_or_default().to_owned()),
        }
    }

    /// Whether a change at run time hides the task that the files define under this name. The definition does not
    /// matter: that of another agent may differ a little, and a new leader must not undo a deletion.
    pub(super) fn hides(&self) -> bool {
        match &self.origin {
            Origin::Files { .. } => self.deleted,
            Origin::Api { shadow, .. } => shadow.is_some(),
        }
    }

    /// The enabled flag that applies.
    pub(super) fn enabled_of(&self, spec: &TaskSpec) -> bool {
        match (&self.origin, self.enabled) {
            (Origin::Files { enabled: said, .. }, Some(_)) if *said != spec.enabled => spec.enabled,
            (_, Some(enabled)) => enabled,
            (_, None) => spec.enabled,
        }
    }

    /// Scheduled runs that were missed before this time are not made up for: the task had another schedule or was
    /// disabled. In seconds since 1970.
    pub fn due_since(&self) -> Option<i64> {
        self.enabled_at.max(self.schedule.as_ref().map(|schedule| schedule.since))
    }

    /// The next record when the files have this definition now.
    pub(super) fn followed_by(&self, spec: &TaskSpec, at: i64) -> Self {
        let stands = matches!(&self.origin, Origin::Files { enabled, .. } if *enabled == spec.enabled);
        let (enabled, enabled_at) = if stands { (self.enabled, self.enabled_at) } else { (None, None) };
        let changed = self.changed.clone().filter(|_| enabled.is_some());
        let next = Self::of_files(spec, at);
        let is_same = |now: &Schedule| {
            stands
                && self
                    .schedule
                    .as_ref()
                    .is_some_and(|before| before.cron == now.cron && before.timezone == now.timezone)
        };
        let schedule = if next.schedule.as_ref().is_some_and(is_same) { self.schedule.clone() } else { next.schedule };
        // Agents of the release that wrote this hash know no other one.
        let origin = match &self.origin {
            Origin::Files { hash, .. } if is_hash_of(hash, spec) => self.origin.clone(),
            Origin::Files { .. } | Origin::Api { .. } => next.origin,
        };
        Self { origin, enabled, enabled_at, schedule, changed, deleted: false, module: next.module }
    }

    pub(super) fn order(&self) -> Option<u64> {
        match &self.origin {
            Origin::Api { order, .. } => Some(*order),
            Origin::Files { .. } => None,
        }
    }
}

/// The hash of a definition. A working directory with the name of the task does not count, because agents may keep
/// their working directories in different places.
///
/// Agents of different releases compare it. So a new field of [`TaskSpec`] must not be serialised while it has its default.
pub fn hash(spec: &TaskSpec) -> Hash {
    let by_name = spec.working_dir.file_name().is_some_and(|name| name == spec.name.as_str());
    let working_dir = if by_name { PathBuf::new() } else { spec.working_dir.clone() };
    // Serialising plain data to memory cannot fail.
    let text = serde_json::to_vec(&TaskSpec { working_dir, ..spec.clone() }).unwrap_or_default();
    let mut hex = String::with_capacity(32);
    for byte in &blake3::hash(&text).as_bytes()[..16] {
        // Writing to a String cannot fail.
        let _written = write!(hex, "{byte:02x}");
    }
    hex
}

/// Whether some release gives this hash to the definition. The first one had no timeout where today's default applies.
pub fn is_hash_of(known: &str, spec: &TaskSpec) -> bool {
    let default = match spec.work {
        Work::Command { .. } => Duration::from_mins(10),
        Work::Terraform(_) => Duration::from_hours(1),
    };
    known == hash(spec) || spec.timeout == Some(default) && known == hash(&TaskSpec { timeout: None, ..spec.clone() })
}
