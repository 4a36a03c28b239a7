//! Distinguishes values set in a task block from those inherited from the top level of the configuration.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use super::spec::{Condition, TaskSpec};
use crate::revision::Digest;

/// A top-level setting that provides a default for all tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum GlobalDefault {
    /// The whole `buffer_period`.
    BufferPeriod,
    /// Only the `min` of `buffer_period`.
    BufferMin {
        /// The `max` in the task's block. A larger `min` raises it.
        own_max: Duration,
    },
    /// `timezone`.
    Timezone,
    /// `warn_behind`.
    WarnBehind,
}

/// The global defaults that a task in the configuration files inherits.
///
/// Like a source position, this records where values come from and is not part of the definition. It is not persisted,
/// and all values of this type compare equal.
#[derive(Debug, Clone, Default, Eq)]
pub struct InheritedDefaults(pub BTreeSet<GlobalDefault>);

impl PartialEq for InheritedDefaults {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl TaskSpec {
    /// Hashes the contents of the task block and its variable files. Changing a global default does not change the
    /// hash.
    pub fn block_digest(&self) -> Digest {
        let mut block = Self { working_dir: PathBuf::new(), ..self.clone() };
        for default in &self.run.inherited.0 {
            match default {
                GlobalDefault::BufferPeriod => block.buffer = None,
                GlobalDefault::BufferMin { own_max } => {
                    if let Some(buffer) = &mut block.buffer {
                        if buffer.max == buffer.min {
                            buffer.max = *own_max;
                        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::spec::{Buffer, Work};

    #[test]
    fn a_global_buffer_min_above_the_task_max_does_not_change_the_block_digest() {
        let digest = |global_min, own_max| {
            let [min, own_max] = [global_min, own_max].map(Duration::from_secs);
            let mut spec = TaskSpec::new("t", Work::Command { argv: Vec::new() });
            spec.buffer = Some(Buffer { min, max: own_max.max(min) });
            spec.run.inherited.0.insert(GlobalDefault::BufferMin { own_max });
            spec.block_digest()
        };
        assert_eq!(digest(1, 6), digest(7, 6));
        assert_ne!(digest(1, 6), digest(1, 7));
    }
}
