//! Pure logic that controls how changes reach the network: one at a time, in dependency order, and within change
//! windows.
//!
//! | module | decides |
//! |---|---|
//! | `target` | whether a device can accept another run |
//! | `window` | when a task may apply |
//! | [`chain`] | how tasks depend on each other, and whether those dependencies are valid |
//! | `progress` | what a chained task has applied, as stored by the cluster |
//! | `order` | which instances and outputs a chained task receives, and when another task triggers it |
//! | `failing` | which failing instances a task keeps |
//! | `pool_size` | how large a service recently was |
//! | [`device`] | which instances a task's device has |
//! | [`preview`] | how a plan describes the instances that a run would add and remove |
//! | [`wait`] | when a caller that waits for tasks may proceed |
//!
//! The `task` module starts the runs. It queries these state machines and reports each wait as an obstacle.

pub mod chain;
pub mod device;
pub(crate) mod failing;
mod instances;
mod order;
mod outputs;
pub(crate) mod pool_size;
pub mod preview;
mod progress;
mod target;
pub mod wait;
mod window;

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;

pub(crate) use self::order::KeptInstances;
pub use self::order::{ChangedInputs, ChangedInstance, DeferredChanges, InstanceChanges, RolloutOrder};
pub use self::outputs::{OUTPUTS_MAX, Outputs, OutputsByTask};
pub(crate) use self::progress::KeepHashes;
pub use self::progress::{DependencyProgress, Effect};
pub use self::target::{Target, TargetWait, Targets, WaitingSince};
pub use self::window::{ClosedWindow, TaskWindows, Window};
use crate::definition::Rollout;
use crate::revision::Digest;

/// An agent's top-level blocks that pace runs. Only the leader's blocks take effect, but each agent uses its own `checks`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RolloutBlocks {
    /// The `target` blocks, by name.
    pub targets: BTreeMap<String, Target>,
    /// The `host:port` of each target that has a `check`.
    pub checks: BTreeMap<String, String>,
    /// The `window` blocks, by name.
    pub windows: BTreeMap<String, Window>,
    /// Whether there is a `buffer_period` block, so that no task runs early.
    pub has_buffer_period: bool,
}

impl RolloutBlocks {
    /// Returns the undefined blocks that a task references, each formatted like `target "fw-1"`.
    pub fn undefined_blocks(&self, rollout: &Rollout) -> Vec<String> {
        let targets = rollout.targets.iter().filter(|name| !self.targets.contains_key(*name));
        let windows = rollout.windows().filter(|name| !self.windows.contains_key(*name));
        targets.map(|name| label("target", name)).chain(windows.map(|name| label("window", name))).collect()
    }

    /// Hashes the resolved values of each block, so that agents can compare them. The keys are formatted like
    /// `target "fw-1"`. A target's `check` is left out, because each agent has its own.
    pub fn digests(&self) -> BTreeMap<String, Digest> {
        let targets = self.targets.iter().map(|(name, Target { max_parallel, min_interval })| {
            (label("target", name), Digest::of(&(max_parallel, min_interval)))
        });
        let windows = self
            .windows
            .iter()
            .map(|(name, Window { cron, duration })| (label("window", name), Digest::of(&(cron.resolved(), duration))));
        targets.chain(windows).collect_map()
    }

    /// Returns the hours during which a task may apply. Undefined windows are ignored.
    pub fn task_windows(&self, rollout: &Rollout) -> TaskWindows<'_> {
        let lookup = |names: &BTreeSet<String>| names.iter().filter_map(|it| self.windows.get_key_value(it)).collect();
        TaskWindows { only_in: lookup(&rollout.only_in), never_in: lookup(&rollout.never_in) }
    }
}

fn label(kind: &str, name: &str) -> String {
    format!("{kind} {name:?}")
}
