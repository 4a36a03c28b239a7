//! The per-agent overrides that release 0.9 and earlier inferred: command arguments, and the names in `run_env { set }`.
//!
//! An agent whose configuration has a stored override uses it instead of the revision's value, and is still considered
//! up to date. No override is added, and they end when all voters have the same definition. Reports keep their hashes,
//! because a leader on release 0.9 reads them.

use serde::{Deserialize, Serialize};

use super::local_settings::{portable_command, portable_spec};
use crate::definition::TaskSpec;
use crate::definition::spec::{RunEnv, Work};
use crate::extensible::is_default;
use crate::revision::Digest;

/// A setting that agents can override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    Command,
    EnvNames,
}

impl Setting {
    pub(super) const ALL: [Self; 2] = [Self::Command, Self::EnvNames];

    /// Hashes this setting's value in a definition.
    fn digest(self, spec: &TaskSpec) -> Digest {
        match self {
            Self::Command => Digest::of(&portable_command(spec)),
            Self::EnvNames => Digest::of(&spec.run.env.iter().flat_map(|env| env.set.keys()).collect::<Vec<_>>()),
        }
    }

    /// Copies this setting's value from one definition to another.
    fn copy(self, from: &TaskSpec, to: &mut TaskSpec) {
        match self {
            Self::Command => to.work.clone_from(&from.work),
            Self::EnvNames => {
                let set = from.run.env.clone().unwrap_or_default().set;
                let env = RunEnv { set, ..to.run.env.take().unwrap_or_default() };
                to.run.env = (env != RunEnv::default()).then_some(env);
            }
        }
    }
}

/// A definition split into separate hashes, to detect whether two agents differ only in overridable settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDigests {
    command: Digest,
    env_names: Digest,
    /// The hash of the command's program name. `None` for a module task.
    program: Option<Digest>,
    /// The hash of the rest of the definition.
    #[serde(rename = "rest")]
    other_settings: Digest,
}

impl SettingDigests {
    pub(super) fn from_spec(spec: &TaskSpec) -> Self {
        let mut other_settings = portable_spec(spec);
        if let Work::Command { argv } = &mut other_settings.work {
            argv.clear();
        }
        other_settings.run.env.get_or_insert_default().set.clear();
        Self {
            command: Setting::Command.digest(spec),
            env_names: Setting::EnvNames.digest(spec),
            program: portable_command(spec).first().map(Digest::of),
            other_settings: Digest::of(&other_settings),
        }
    }

    fn get(&self, setting: Setting) -> Digest {
        match setting {
            Setting::Command => self.command,
            Setting::EnvNames => self.env_names,
        }
    }
}

/// The hashes of a task's per-agent overrides. The values in each list are interchangeable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AgentOverrides {
    #[serde(skip_serializing_if = "is_default")]
    command: Vec<Digest>,
    #[serde(skip_serializing_if = "is_default")]
    env_names: Vec<Digest>,
}

/// Applies per-agent overrides to `spec`. Copies each setting from `local_spec`, the task in this agent's
/// configuration, if the hashes of both values are in `overrides`.
pub fn apply_agent_overrides(spec: &mut TaskSpec, local_spec: &TaskSpec, overrides: &[[u8; 16]]) {
    if overrides.is_empty() {
        return;
    }
    for setting in Setting::ALL {
        let values = [setting.digest(spec), setting.digest(local_spec)];
        if values[0] != values[1] && values.iter().all(|value| overrides.contains(&value.0)) {
            setting.copy(local_spec, spec);
        }
    }
}

impl AgentOverrides {
    /// Returns the override hashes for these settings, for [`apply_agent_overrides`].
    pub(super) fn hashes(&self, settings: &[Setting]) -> Vec<[u8; 16]> {
        settings.iter().flat_map(|setting| self.for_setting(*setting)).map(|digest| digest.0).collect()
    }

    /// Whether two definitions differ only in overrides.
    pub(super) fn cover_differences(&self, one: &SettingDigests, other: &SettingDigests) -> bool {
        let is_covered = |setting| {
            one.get(setting) == other.get(setting) || [one, other].iter().all(|it| self.has(setting, it.get(setting)))
        };
        !is_default(self) && one.other_settings == other.other_settings && Setting::ALL.into_iter().all(is_covered)
    }

    fn for_setting(&self, setting: Setting) -> &[Digest] {
        match setting {
            Setting::Command => &self.command,
            Setting::EnvNames => &self.env_names,
        }
    }

    fn has(&self, setting: Setting, value: Digest) -> bool {
        self.for_setting(setting).contains(&value)
    }
}
