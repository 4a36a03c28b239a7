//! One fault strikes at a chosen step of an apply, whose state is below or above the size that a register has inline. No
//! operator acts.
//!
//! - "disk fault": a full or hung disk loses no state, and leaves neither a hold nor a warning.
//! - "no operator": after a lost machine or a partition, the task is not held and applies the next change.
//! - "unsaved": a warning covers every resource that the state does not have.

use quorate_core::definition::TaskSpec;

use super::scenario::{MODULE, MS, RETRY_LATER, SECOND, module, on_consul};
use super::terraform::Step;
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// Outlasts an idle disk's probe, the detection of a hung disk, and the grace period.
const FAULT: SimTime = 50 * SECOND;
const LIMIT: SimTime = 30 * SECOND;

pub(super) fn tasks() -> Vec<TaskSpec> {
    let mut task = TaskSpec { grace: std::time::Duration::from_secs(5), ..module(MODULE, on_consul()) };
    task.run.retry_later = RETRY_LATER;
    vec![task]
}

impl World {
    pub(super) fn play_apply_faults(&mut self) -> Result<(), Violation> {
        self.unsaved.has_small_states = self.rng.percent(50);
        self.stats.count(if self.unsaved.has_small_states { "inline states" } else { "blob states" });
        self.run_until(15 * SECOND)?;
        let step = [Step::Lock, Step::Get, Step::Put, Step::Unlock][self.rng.index(4)];
        let host = self.run_to_step(step)?;
        let host = if self.rng.percent(50) { host } else { self.leader().map_or(host, |leader| leader.host) };
        let fault = self.rng.index(4);
        self.trace(|| format!("fault {fault} on n{} before {step:?}", host + 1));
        match fault {
            0 => self.fill_disk(host, FAULT),
            1 => self.hosts[host].disk.busy_until = self.now + FAULT,
            2 => {
                self.hosts[host].down_until = self.now + FAULT;
                self.kill(host, true);
                self.after(FAULT, move |world| world.start(host));
            }
            _ => {
                self.unsaved.is_partitioned = true;
                self.isolate(host, FAULT, false);
            }
        }
        self.run_until(self.now + FAULT + LIMIT)?;
        self.unsaved.is_partitioned = false;
        self.change_source();
        let is_applied = self.becomes(LIMIT, |world| world.has_applied(MODULE) && world.children.is_empty())?;
        self.run_until(self.now + SECOND)?;
        let holds = self.leader().map_or_default(|leader| self.published_holds(leader));
        self.expect("disk fault", fault > 1 || holds.is_empty(), || format!("{holds:?}"))?;
        self.expect("no operator", is_applied && holds.iter().all(|hold| !hold.blocks), || format!("{holds:?}"))?;
        self.stats.add("lost applies", holds.len() as u64);
        self.check_outcome().map_err(|(invariant, text)| Violation { invariant, text, at: self.now })
    }

    /// Changes the source, and runs until its apply is about to take this step. Returns the apply's machine.
    fn run_to_step(&mut self, step: Step) -> Result<usize, Violation> {
        self.change_source();
        let end = self.now + LIMIT;
        while self.now < end {
            self.run_until(self.now + MS / 4)?;
            let mut children = self.children.values();
            if let Some(child) = children.find(|child| child.apply.as_ref().is_some_and(|apply| apply.step >= step)) {
                return Ok(child.life.host);
            }
        }
        Err(Violation { invariant: "no operator", text: format!("no apply reaches {step:?}"), at: self.now })
    }
}
