//! Tells the values that a task's block sets from those that it inherits from the top level of the configuration.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use super::spec::{Condition, TaskSpec};
use crate::revision::Digest;

/// A setting of the top level that is the default for all tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum GlobalDefault {
    /// The whole `buffer_period`.
    BufferPeriod,
    /// Only its `min`.
    BufferMin,
    /// `timezone`.
    Timezone,
    /// `warn_behind`.
    WarnBehind,
}

/// The global defaults that a task of the configuration uses.
///
/// Like a position in a file, this says where values come from and is no part of the definition. It is not stored, and
/// all values of this type are equal.
#[derive(Debug, Clone, Default, Eq)]
pub struct Inherited(pub BTreeSet<GlobalDefault>);

impl PartialEq for Inherited {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl TaskSpec {
    /// Hashes what the task's block and its variable files say. A change of a global default does not change the hash.
    pub fn block_digest(&self) -> Digest {
        let mut block = Self { working_dir: PathBuf::new(), ..self.clone() };
        for default in &self.run.inherited.0 {
            match default {
                GlobalDefault::BufferPeriod => block.buffer = None,
                GlobalDefault::BufferMin => {
                    if let Some(buffer) = &mut block.buffer {
                        buffer.min = Duration::ZERO;
                    }
                }
                GlobalDefault::Timezone => {
                    if let Condition::Schedule { timezone, .. } = &mut block.condition {
                        *timezone = None;
                    }
                }
                GlobalDefault::WarnBehind => block.run.warn_behind = None,
            }
        }
        Digest::of(&(block, &self.run.inherited.0))
    }
}
