//! The two settings of a task in which agents may differ: the arguments of its command, and the names in `run_env { set }`.
//!
//! A *variant* is a value of such a setting that belongs to a machine. An agent whose files have a variant runs it in place
//! of the revision's value, and its files are up to date. The cluster stores only the hashes of variants.
//! `adoption::offers::variants` decides which values are variants, and which are edits.

use serde::{Deserialize, Serialize};

use super::supplied::{portable, portable_command};
use crate::definition::TaskSpec;
use crate::definition::spec::{RunEnv, Work};
use crate::extensible::is_default;
use crate::revision::Digest;

/// A setting that can have variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setting {
    Command,
    EnvNames,
}

impl Setting {
    pub(super) const ALL: [Self; 2] = [Self::Command, Self::EnvNames];

    /// The hash of its value in a definition.
    fn digest(self, spec: &TaskSpec) -> Digest {
        match self {
            Self::Command => Digest::of(&portable_command(spec)),
            Self::EnvNames => Digest::of(&spec.run.env.iter().flat_map(|env| env.set.keys()).collect::<Vec<_>>()),
        }
    }

    /// Copies its value from one definition to another.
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

/// A definition as separate hashes, which show whether two agents differ only in settings that can have variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingDigests {
    command: Digest,
    env_names: Digest,
    /// The name of the command's program. `None`: the task has a module.
    pub(super) program: Option<Digest>,
    /// Everything else.
    pub(super) rest: Digest,
}

impl SettingDigests {
    pub(super) fn of(spec: &TaskSpec) -> Self {
        let mut rest = portable(spec);
        if let Work::Command { argv } = &mut rest.work {
            argv.clear();
        }
        rest.run.env.get_or_insert_default().set.clear();
        Self {
            command: Setting::Command.digest(spec),
            env_names: Setting::EnvNames.digest(spec),
            program: portable_command(spec).first().map(Digest::of),
            rest: Digest::of(&rest),
        }
    }

    pub(super) fn get(&self, setting: Setting) -> Digest {
        match setting {
            Setting::Command => self.command,
            Setting::EnvNames => self.env_names,
        }
    }
}

/// The hashes of the variants of one task. The values in one list stand for each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Variants {
    #[serde(skip_serializing_if = "is_default")]
    command: Vec<Digest>,
    #[serde(skip_serializing_if = "is_default")]
    env_names: Vec<Digest>,
}

/// Gives a definition the settings of `own`, the task in this agent's files, where the values of both are among these
/// hashes of variants.
pub fn supply_variants(spec: &mut TaskSpec, own: &TaskSpec, variants: &[[u8; 16]]) {
    if variants.is_empty() {
        return;
    }
    for setting in Setting::ALL {
        let values = [setting.digest(spec), setting.digest(own)];
        if values[0] != values[1] && values.iter().all(|value| variants.contains(&value.0)) {
            setting.copy(own, spec);
        }
    }
}

impl Variants {
    /// Those of these settings, for [`supply_variants`].
    pub(super) fn hashes(&self, settings: &[Setting]) -> Vec<[u8; 16]> {
        settings.iter().flat_map(|setting| self.of(*setting)).map(|digest| digest.0).collect()
    }

    /// Whether two definitions differ in nothing but variants.
    pub(super) fn explain(&self, one: &SettingDigests, other: &SettingDigests) -> bool {
        let is_explained = |setting| {
            one.get(setting) == other.get(setting) || [one, other].iter().all(|it| self.has(setting, it.get(setting)))
        };
        !is_default(self) && one.rest == other.rest && Setting::ALL.into_iter().all(is_explained)
    }

    pub(super) fn of(&self, setting: Setting) -> &[Digest] {
        match setting {
            Setting::Command => &self.command,
            Setting::EnvNames => &self.env_names,
        }
    }

    pub(super) fn has(&self, setting: Setting, value: Digest) -> bool {
        self.of(setting).contains(&value)
    }

    pub(super) fn add(&mut self, setting: Setting, value: Digest) {
        if !self.has(setting, value) {
            self.list(setting).push(value);
        }
    }

    pub(super) fn retain(&mut self, setting: Setting, stays: impl FnMut(&Digest) -> bool) {
        self.list(setting).retain(stays);
    }

    fn list(&mut self, setting: Setting) -> &mut Vec<Digest> {
        match setting {
            Setting::Command => &mut self.command,
            Setting::EnvNames => &mut self.env_names,
        }
    }
}
