//! Finds the keys for which two `condition` blocks of a task supply different values. The first block takes precedence.
//!
//! If the values are instances with different addresses or ports, the device is missing one, so the task is out of sync.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::document::entries;
use super::outbox::Outbox;
use super::sources::Sources;
use super::{Inputs, Level, Obstacle, ObstacleKind};
use crate::definition::TaskSpec;
use crate::definition::run_data::variables;

/// Two blocks that disagree about some keys of one variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyConflict {
    variable: &'static str,
    /// The 1-based positions of the effective block and the ignored block.
    blocks: (usize, usize),
    /// Whether the blocks disagree about addresses or ports.
    loses_instances: bool,
    count: usize,
    /// The first conflicting key. It is only logged, because the `read` role may not see inputs.
    example: String,
}

impl fmt::Display for KeyConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { variable, blocks: (first, second), count, .. } = self;
        let keys = if *count == 1 { "the same key".to_owned() } else { format!("the same {count} keys") };
        let values = if self.loses_instances { "addresses or ports" } else { "values" };
        write!(
            f,
            "condition blocks {first} and {second} conflict: they have different {values} for {keys} of \
             `{variable}`, and the first block takes precedence"
        )
    }
}

/// The conflicts in a task's current inputs.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// The definition and the hash of the data that were compared.
    basis: Option<(Arc<TaskSpec>, u64)>,
    all: Vec<KeyConflict>,
}

impl Conflicts {
    /// Compares the blocks again if they or their data changed, and logs new conflicts. Returns whether the conflicts
    /// changed.
    pub(super) fn update(&mut self, spec: &Arc<TaskSpec>, sources: &Sources, outbox: &mut Outbox) -> bool {
        let basis = spec.condition.has_multiple_blocks().then(|| (Arc::clone(spec), sources.digest(spec)));
        if basis == self.basis {
            return false;
        }
        self.basis = basis;
        let previous = std::mem::replace(&mut self.all, find(spec, &sources.inputs_for(spec)));
        for conflict in self.all.iter().filter(|conflict| !previous.contains(conflict)) {
            outbox.log(Level::Warn, &spec.name, None, format!("{conflict} (first key: {:?})", conflict.example));
        }
        previous != self.all
    }

    pub(super) fn all(&self) -> &[KeyConflict] {
        &self.all
    }

    /// Returns the obstacle for the first conflict that keeps instances from the device.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let conflict = self.all.iter().find(|conflict| conflict.loses_instances)?;
        let advice = "To apply the instances of both, give them distinct IDs or a `node_datacenter`";
        Some(ObstacleKind::KeyConflict.self_clearing(format!("{conflict}. {advice}")))
    }
}

fn find(task: &TaskSpec, inputs: &Inputs) -> Vec<KeyConflict> {
    let mut conflicts = BTreeMap::new();
    for variable in variables(task).into_iter().filter(|it| it.blocks.len() > 1) {
        let mut winners = BTreeMap::new();
        for (block, input_data) in variable.blocks {
            for (key, value) in entries(inputs, input_data).unwrap_or_default() {
                let Some((first, winner)) = winners.get(&key) else {
                    winners.insert(key, (block, value));
                    continue;
                };
                if *winner != value {
                    let blocks = (first + 1, block + 1);
                    let loses_instances = winner.endpoint() != value.endpoint();
                    let variable = input_data.variable();
                    let conflict = KeyConflict { variable, blocks, loses_instances, count: 0, example: key };
                    conflicts.entry((blocks, loses_instances)).or_insert(conflict).count += 1;
                }
            }
        }
    }
    conflicts.into_values().collect()
}
