//! Runs on other members: who can take one, and those that a former leader has started.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, Local};
use quorate_proto::{Epoch, MemberId};

use super::Tasks;
use crate::definition::Fingerprint;
use crate::definition::spec::Executor;
use crate::task::applied::Basis;
use crate::task::slot::{Attempt, BufferState, Moment, PendingTrigger, Run, RunRequest};
use crate::task::{Assigner, Level, RunId, TaskName, Trigger};

/// A run of a former leader that goes on under this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedRun {
    /// The task.
    pub task: TaskName,
    /// The id of the run.
    pub run: RunId,
    /// Its executor.
    pub executor: MemberId,
    /// Its trigger.
    pub trigger: Trigger,
    /// When it was decided.
    pub began: DateTime<Local>,
    /// 0, or the number of the retry.
    pub attempt: u32,
    /// The promises that this run fulfils. Requests after its start have another run.
    pub tickets: Vec<u64>,
    /// [`Inputs::hash`](crate::task::Inputs::hash) at its start. `None`: its leader did not store it.
    pub inputs: Option<Fingerprint>,
    /// The hashed names of its instances, if its leader has stored them.
    pub instances: Option<BTreeSet<u64>>,
}

impl Tasks {
    /// Lets this assigner choose a member for each run from now on.
    pub fn delegate_with(&mut self, assigner: Assigner) {
        self.scheduler.assigner = Some(assigner);
        self.slots.touch_all();
    }

    /// A new leadership begins. `homes`: the last executor of each task. `alive`: the members. `here`: the members that
    /// have already reported that they execute runs; they do not report again. Call this before
    /// [`Tasks::handle_lease`].
    pub fn begin_delegation(
        &mut self,
        homes: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        alive: BTreeSet<MemberId>,
        here: BTreeMap<MemberId, Executor>,
        at: Moment,
    ) {
        let Some(assigner) = &mut self.scheduler.assigner else { return };
        for slot in self.slots.iter_mut() {
            slot.last_run.home = homes.get(slot.name()).cloned();
        }
        assigner.begin(homes, drained, alive, at.mono);
        assigner.handle_members(here);
    }

    /// Takes over a run of a former leader, until its end is reported. False: the task is gone or has another run.
    pub fn adopt(&mut self, adopted: AdoptedRun, epoch: Epoch, at: Moment) -> bool {
        let AdoptedRun { task, run, executor, trigger, began, attempt, tickets, inputs, instances } = adopted;
        let Some(id) = self.slots.named_if(&task, |slot| slot.run.is_none()) else { return false };
        let slot = &mut self.slots[id];
        slot.former_run = None;
        let (own, others) = std::mem::take(&mut slot.requests.tickets).into_iter().partition(|it| tickets.contains(it));
        slot.requests.tickets = others;
        let is_promised = slot.definition.enabled && !slot.requests.tickets.is_empty();
        let asked_by = if is_promised { slot.requests.asked_by.clone() } else { slot.requests.asked_by.take() };
        let basis = Basis {
            instances: instances.or_else(|| slot.history.kept().last_success.instances.clone()),
            ..Basis::default()
        };
        slot.run = Some(Run {
            attempt: Attempt { number: attempt, basis, ..Attempt::default() },
            request: RunRequest { tickets: own, asked_by },
            ..Run::new(run, trigger, epoch, began)
        });
        if trigger != Trigger::DriftCheck {
            slot.skip_ticks();
            slot.last_run.adopted_inputs = inputs;
        }
        if is_promised {
            slot.pending = Some(PendingTrigger {
                trigger: Trigger::Request,
                first: at.mono,
                buffer_state: BufferState::Due(at.mono),
            });
        }
        slot.last_run.home = Some(executor.clone());
        let text = format!("continues on {executor} under epoch {epoch}");
        self.outbox.log(Level::Info, &task, Some(run), text);
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.assign(&task, run, executor);
        }
        self.slots.reindex(id);
        self.slots.request_review();
        true
    }
}
