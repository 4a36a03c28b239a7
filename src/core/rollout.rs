//! How changes reach a real network: one at a time, in the right order, at the allowed hours. Pure.
//!
//! | module | decides |
//! |---|---|
//! | `target` | whether a device can take another run |
//! | `window` | when a task may apply |
//! | [`chain`] | which tasks depend on which, and whether that is valid |
//! | `progress` | what a task of a chain has applied, as the cluster stores it |
//! | `order` | which instances and outputs such a task gets, and when another task makes it due |
//! | [`wait`] | when a caller that waits for tasks may go on |
//!
//! # Not here
//!
//! Starting runs. `task` asks these machines, and turns each wait into an obstacle.

pub mod chain;
mod instances;
mod order;
mod outputs;
mod progress;
mod target;
pub mod wait;
mod window;

use std::collections::{BTreeMap, BTreeSet};

pub use self::order::{ChangedInputs, HeldBack, Order};
pub use self::outputs::{OUTPUTS_MAX, Outputs, OutputsByTask};
pub use self::progress::{ChainProgress, Effect};
pub use self::target::{Target, TargetWait, Targets, WaitingSince};
pub use self::window::{Closed, Hours, Window};
use crate::definition::Rollout;

/// The `target` and `window` blocks of an agent. Those of the leader count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocks {
    /// By name.
    pub targets: BTreeMap<String, Target>,
    /// By name.
    pub windows: BTreeMap<String, Window>,
}

impl Blocks {
    /// The blocks that a task names and that are missing here, each as `target "fw-1"`.
    pub fn missing(&self, task: &Rollout) -> Vec<String> {
        let targets = task.targets.iter().filter(|name| !self.targets.contains_key(*name));
        let windows = task.windows().filter(|name| !self.windows.contains_key(*name));
        targets.map(|name| format!("target {name:?}")).chain(windows.map(|name| format!("window {name:?}"))).collect()
    }

    /// The hours at which a task may apply, as far as its windows are defined.
    pub fn hours(&self, task: &Rollout) -> Hours<'_> {
        let named = |names: &BTreeSet<String>| names.iter().filter_map(|it| self.windows.get_key_value(it)).collect();
        Hours { only_in: named(&task.only_in), never_in: named(&task.never_in) }
    }
}
