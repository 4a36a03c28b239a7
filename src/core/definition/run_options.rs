//! Per-task run options: environment, user, resource limits, placement and plan review.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::drift::Drift;
use super::inherited::InheritedDefaults;
use super::retry_later::RetryLater;
use super::review::ReviewSettings;
use super::run_on::RunOn;
use crate::definition::{FileTemplate, Rollout};

/// The placeholder for a redacted secret.
pub const REDACTED: &str = "(sensitive value)";

/// A task's run options. The default has no options set, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunOptions {
    /// The environment for runs. `None` uses the global setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<RunEnv>,
    /// The user that runs execute as. `None` uses the agent's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_as: Option<RunAs>,
    /// Whether to prevent privilege escalation through setuid binaries, sudo and file capabilities.
    #[serde(skip_serializing_if = "is_false")]
    pub no_new_privs: bool,
    /// Resource limits per run.
    #[serde(skip_serializing_if = "Limits::is_none")]
    pub limits: Limits,
    /// Names of variables whose values are always redacted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sensitive: BTreeSet<String>,
    /// Whether dynamic secrets in the task's variables are also revoked after an apply.
    #[serde(skip_serializing_if = "is_false")]
    pub revokes_secrets: bool,
    /// How plans are reviewed before they are applied.
    #[serde(skip_serializing_if = "ReviewSettings::is_off")]
    pub review: ReviewSettings,
    /// Drift check settings. `None` disables drift checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift: Option<Drift>,
    /// Whether an apply that was killed or lost in a machine failure puts the task on hold, instead of only adding a
    /// warning.
    #[serde(skip_serializing_if = "is_false")]
    pub holds_lost_apply: bool,
    /// The task's targets, windows and ordering relative to other tasks.
    #[serde(flatten)]
    pub rollout: Rollout,
    /// Which members may execute the task's runs.
    #[serde(skip_serializing_if = "RunOn::is_default")]
    pub run_on: RunOn,
    /// When the task is rerun after a failed run.
    #[serde(skip_serializing_if = "RetryLater::is_default")]
    pub retry_later: RetryLater,
    /// How long the task may be out of sync before a notification is sent. Defaults to
    /// [`DEFAULT_WARN_BEHIND`](crate::task::sync::DEFAULT_WARN_BEHIND).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warn_behind: Option<std::time::Duration>,
    /// The global defaults that the task block does not override. Only set for tasks in this agent's configuration.
    #[serde(skip)]
    pub inherited: InheritedDefaults,
    /// Whether the task's own `buffer_period` has the values of the default, so that the task does not run early.
    ///
    /// Revisions below cluster version 14 cannot say this, so the hashes that compare files with revisions omit it.
    #[serde(skip_serializing_if = "is_false")]
    pub has_written_buffer: bool,
    /// Whether every condition trigger causes an apply, even with unchanged inputs, as in CTS.
    #[serde(skip_serializing_if = "is_false")]
    pub applies_unchanged: bool,
    /// Whether runs with unchanged inputs are skipped even if the module has a remote data source.
    #[serde(skip_serializing_if = "is_false")]
    pub ignores_data_sources: bool,
    /// Whether a command's input also lists the instances to add and to remove.
    #[serde(skip_serializing_if = "is_false")]
    pub lists_changes: bool,
    /// Whether a module applies an ordinary change without reading its resources first.
    #[serde(skip_serializing_if = "is_false")]
    pub skips_refresh: bool,
    /// Whether a guard withholds only the removal of missing instances, instead of blocking the task.
    #[serde(skip_serializing_if = "is_false")]
    pub keeps_instances: bool,
    /// Whether a broken check or a failed apply of one service leaves the task's other services alone. The task's
    /// instance queries then have `includes_failing`.
    #[serde(skip_serializing_if = "is_false")]
    pub per_service: bool,
    /// The files that a run renders before it starts the command.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templates: Vec<FileTemplate>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires it")]
fn is_false(value: &bool) -> bool {
    !value
}

impl RunOptions {
    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The environment variables that a run inherits from the agent, and additional ones to set.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunEnv {
    /// The inheritance mode. `None` uses the global setting, which defaults to all variables for a module and listed
    /// ones for a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherit: Option<Inherit>,
    /// Inherited variables, `NAME` or `PREFIX*`. Needed only with [`Inherit::Listed`] and for those that the agent
    /// withholds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Variables to set explicitly. A value may be a template, which is rendered when a run starts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
}

impl fmt::Debug for RunEnv {
    /// Omits the variable values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set: Vec<&String> = self.set.keys().collect();
        let mut builder = f.debug_struct("RunEnv");
        builder.field("inherit", &self.inherit).field("names", &self.names).field("set", &set).finish()
    }
}

impl RunEnv {
    /// Merges these task settings over the `global` ones.
    #[must_use]
    pub fn merged_over(&self, global: &Self) -> Self {
        let mut names = global.names.clone();
        names.extend(self.names.iter().filter(|name| !global.names.contains(name)).cloned());
        let mut set = global.set.clone();
        set.extend(self.set.clone());
        Self { inherit: self.inherit.or(global.inherit), names, set }
    }
}

/// Which environment variables a run inherits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Inherit {
    /// All except those that the agent withholds, as in CTS.
    All,
    /// Basic variables such as PATH, HOME and the locale, plus those listed by name.
    Listed,
}

/// The user and group that a run executes as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunAs {
    /// The username or numeric ID.
    pub user: String,
    /// The group name or numeric ID. Defaults to the user's primary group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl fmt::Display for RunAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.group {
            Some(group) => write!(f, "{}:{group}", self.user),
            None => f.write_str(&self.user),
        }
    }
}

/// Resource limits shared by all processes of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum memory in bytes. The kernel kills processes that exceed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Maximum CPU usage, as a percentage of one core.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
    /// Maximum number of processes and threads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
}

impl Limits {
    /// Whether no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_settings_are_not_stored() {
        assert_eq!(serde_json::to_string(&RunOptions::default()).unwrap(), "{}");
        assert_eq!(serde_json::from_str::<RunOptions>("{}").unwrap(), RunOptions::default());
    }

    #[test]
    fn task_options_extend_and_override_those_of_the_agent() {
        let env = |inherit, names: &[&str], set: &[(&str, &str)]| RunEnv {
            inherit,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            set: set.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        };
        let global = env(Some(Inherit::Listed), &["A", "B"], &[("X", "1"), ("Y", "1")]);
        let task = env(None, &["B", "C"], &[("Y", "2")]);
        let both = env(Some(Inherit::Listed), &["A", "B", "C"], &[("X", "1"), ("Y", "2")]);
        assert_eq!(task.merged_over(&global), both);
        assert_eq!(env(Some(Inherit::All), &[], &[]).merged_over(&global).inherit, Some(Inherit::All));
    }

    #[test]
    fn values_are_not_printed() {
        let set = BTreeMap::from([("DB".to_owned(), "hunter2".to_owned())]);
        let shown = format!("{:?}", RunEnv { set, ..RunEnv::default() });
        assert!(shown.contains("DB") && !shown.contains("hunter2"), "{shown}");
    }
}
