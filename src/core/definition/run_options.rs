//! Options of a task's runs: environment, user, limits, allowed members, and reviews of plans.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::drift::Drift;
use super::inherited::InheritedDefaults;
use super::retry_later::RetryLater;
use super::review::ReviewSettings;
use super::run_on::RunOn;
use crate::definition::Rollout;

/// Shown to people in place of a secret.
pub const HIDDEN: &str = "(sensitive value)";

/// Options of a task's runs. The default is that of a task without options, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunOptions {
    /// Which variables of the environment its runs get; `None`: as configured for all tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<RunEnv>,
    /// The user of its runs; `None`: that of the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_as: Option<RunAs>,
    /// Its runs can gain no rights: set-user-id programs, sudo and file capabilities have no effect.
    #[serde(skip_serializing_if = "is_false")]
    pub no_new_privs: bool,
    /// The limits of its runs.
    #[serde(skip_serializing_if = "Limits::is_none")]
    pub limits: Limits,
    /// Names of variables whose values are never shown.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sensitive: BTreeSet<String>,
    /// The dynamic secrets in its variables are revoked after an apply too.
    #[serde(skip_serializing_if = "is_false")]
    pub revokes_secrets: bool,
    /// The review of its plans before they are applied.
    #[serde(skip_serializing_if = "ReviewSettings::is_off")]
    pub review: ReviewSettings,
    /// The settings of its drift checks; `None`: there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift: Option<Drift>,
    /// After an apply that was killed or ended with its machine, the task is held and not only marked.
    #[serde(skip_serializing_if = "is_false")]
    pub holds_lost_apply: bool,
    /// Its targets, its windows and its place among other tasks.
    #[serde(flatten)]
    pub rollout: Rollout,
    /// Which members may execute its runs.
    #[serde(skip_serializing_if = "RunOn::is_default")]
    pub run_on: RunOn,
    /// When it runs again after a failed run.
    #[serde(skip_serializing_if = "RetryLater::is_default")]
    pub retry_later: RetryLater,
    /// For how long it may be behind before a notice says so; `None`: [`WARN_BEHIND`](crate::task::sync::WARN_BEHIND).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warn_behind: Option<std::time::Duration>,
    /// The global defaults that its block leaves in force. Known only for a task of this agent's configuration.
    #[serde(skip)]
    pub inherited: InheritedDefaults,
    /// Each trigger of its condition applies, also with unchanged inputs, as in CTS.
    #[serde(skip_serializing_if = "is_false")]
    pub applies_unchanged: bool,
    /// Unchanged inputs are skipped also if the module has a data source that asks a server.
    #[serde(skip_serializing_if = "is_false")]
    pub ignores_data_sources: bool,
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

/// Which variables of the agent's environment a run inherits, and which others it gets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunEnv {
    /// `None`: as for all tasks, or else all variables for a module and the listed ones for a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherit: Option<Inherit>,
    /// Inherited variables, `NAME` or `PREFIX*`. Needed only with [`Inherit::Listed`] and for those that the agent
    /// withholds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Variables with values of their own; a value may be a template, which is filled in when a run starts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
}

impl fmt::Debug for RunEnv {
    /// Without values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set: Vec<&String> = self.set.keys().collect();
        let mut shown = f.debug_struct("RunEnv");
        shown.field("inherit", &self.inherit).field("names", &self.names).field("set", &set).finish()
    }
}

impl RunEnv {
    /// The settings that apply to a task with these settings, when `global` is configured for all tasks.
    #[must_use]
    pub fn under(&self, global: &Self) -> Self {
        let mut names = global.names.clone();
        names.extend(self.names.iter().filter(|name| !global.names.contains(name)).cloned());
        let mut set = global.set.clone();
        set.extend(self.set.clone());
        Self { inherit: self.inherit.or(global.inherit), names, set }
    }
}

/// Which variables of the environment are inherited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Inherit {
    /// All except those that the agent withholds, as in CTS.
    All,
    /// PATH, HOME, the locale and the like, and the named ones.
    Listed,
}

/// Another user, as it is configured: names or numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunAs {
    /// The user.
    pub user: String,
    /// The group; `None`: the user's own.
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

/// The limits for all processes of one run together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Bytes of memory. The kernel kills processes that exceed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Percent of one core.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
    /// Processes and threads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
}

impl Limits {
    /// Whether nothing is limited.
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
        assert_eq!(task.under(&global), both);
        assert_eq!(env(Some(Inherit::All), &[], &[]).under(&global).inherit, Some(Inherit::All));
    }

    #[test]
    fn values_are_not_printed() {
        let set = BTreeMap::from([("DB".to_owned(), "hunter2".to_owned())]);
        let shown = format!("{:?}", RunEnv { set, ..RunEnv::default() });
        assert!(shown.contains("DB") && !shown.contains("hunter2"), "{shown}");
    }
}
