//! Finds the keys for which two `condition` blocks of a task supply different values. The first block takes precedence.

use std::collections::BTreeMap;
use std::fmt;

use super::Inputs;
use super::document::entries;
use crate::definition::TaskSpec;
use crate::definition::run_data::variables;

/// Two blocks that disagree about some keys of one variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyConflict {
    variable: &'static str,
    /// The 1-based positions of the effective block and the ignored block.
    blocks: (usize, usize),
    count: usize,
    /// The first conflicting key. It is only logged, because the `read` role may not see inputs.
    pub(super) example: String,
}

impl fmt::Display for KeyConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { variable, blocks: (first, second), count, .. } = self;
        let keys = if *count == 1 { "the same key".to_owned() } else { format!("the same {count} keys") };
        write!(
            f,
            "condition blocks {first} and {second} conflict: they have different values for {keys} of \
             `{variable}`, and the first block takes precedence"
        )
    }
}

/// The conflicts in the inputs of one run.
pub(super) fn find(task: &TaskSpec, inputs: &Inputs) -> Vec<KeyConflict> {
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
                    let conflict = KeyConflict { variable: input_data.variable(), blocks, count: 0, example: key };
                    conflicts.entry(blocks).or_insert(conflict).count += 1;
                }
            }
        }
    }
    conflicts.into_values().collect()
}
