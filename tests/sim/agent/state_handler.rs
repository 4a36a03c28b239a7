//! Simulates the leader's Terraform state handler (`run::state`): the reads and writes around the core's decisions.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::commit::ProposeError;
use quorate_core::coordinator::{self, ChangeError, ChangeResponse};
use quorate_core::hold::HoldChange;
use quorate_core::records::{RUN, STATE_CONTENT, Values};
use quorate_core::state::holds::{HoldCause, HoldChanges};
use quorate_core::state::{
    self, Fence, Leadership, StateCall, StateCaller, StateDecision, StateIndex, StateRequest, StateResponse, Token,
};
use quorate_core::task::TaskName;

use super::host::Callback;
use super::terraform::State;
use super::world::{ProcessId, World};

/// A request in progress. A later request for the same task replaces it, because the caller has given up.
#[derive(Debug, Clone)]
struct ActiveRequest {
    life: ProcessId,
    leadership: Leadership,
    task: TaskName,
    number: u64,
}

/// Returns the real state service's decision for a call, given these registers.
fn decide(call: StateCall, values: &Values, leadership: &Leadership) -> (StateDecision, HoldChanges) {
    let (task, cause, index) = (call.task.clone(), HoldCause::from_call(&call), state::index_key(&call.task));
    let before = StateIndex::decode(values.get(&index).map(Vec::as_slice)).unwrap();
    let content = state::required_content_keys(&call, &before).and_then(|key| values.get(&key).cloned());
    let fence =
        RUN.get(values, &task).map(|it| Fence { token: Token { epoch: it.epoch, run: it.run }, finished: it.finished });
    let last_applied = before.left_by(quorate_core::records::applied::last_success(&task, values));
    let decision = state::decide(call, before.clone(), content, fence, last_applied, leadership, 0);
    let written = decision.writes.iter().find(|entry| entry.key == index);
    let after = written.map_or_else(|| before.clone(), |entry| StateIndex::decode(entry.value.as_deref()).unwrap());
    let limit = state::CONTENT_MAX as u64;
    let changes = cause.changes_for(&decision.response, &task, (&before, &after), limit, leadership.restore_epoch);
    (decision, changes)
}

impl World {
    fn leadership(&mut self, life: ProcessId) -> Option<Leadership> {
        let now = self.time(life.host).now;
        let process = self.process(life)?;
        let (lease, view) = (process.lease.filter(|lease| lease.is_live(Duration::ZERO, now))?, process.cluster.view());
        let leader = view.leader.clone().filter(|leader| *leader == view.observer)?;
        Some(Leadership { leader, epoch: lease.epoch(), cluster: view.cluster?, restore_epoch: view.restore_epoch })
    }

    fn is_active_request(&mut self, active: &ActiveRequest) -> bool {
        self.process(active.life).is_some_and(|it| it.state_locks.get(active.task.as_str()) == Some(&active.number))
    }

    /// Reads the registers one after the other, decides, places holds, writes, and releases holds.
    pub(super) fn serve_state(&mut self, life: ProcessId, call: StateCall, then: Callback<StateResponse>) {
        let Some(leadership) = self.leadership(life) else { return };
        let active = ActiveRequest { life, leadership, task: call.task.clone(), number: self.number() };
        self.process(life).unwrap().state_locks.insert(call.task.to_string(), active.number);
        let prefixes = vec![RUN.register.key(&call.task), STATE_CONTENT.key(&call.task), state::index_key(&call.task)];
        let serve = move |world: &mut Self, values: Values| {
            if !world.is_active_request(&active) {
                return;
            }
            let settles = call.request == StateRequest::RunExited;
            let (mut decision, HoldChanges { placed, released }) = decide(call, &values, &active.leadership);
            if placed.is_empty() && !(settles && decision.response == StateResponse::Done) {
                return world.write_state(active, decision, released, then);
            }
            let write = move |world: &mut Self, active, hold_reason: Option<String>| {
                decision.response = hold_reason.filter(|_| settles).map_or(decision.response, StateResponse::Conflict);
                world.write_state(active, decision, released, then);
            };
            world.change_state_holds(active, placed, write);
        };
        self.read_each(life, prefixes, Values::new(), Box::new(serve));
    }

    fn write_state(
        &mut self,
        active: ActiveRequest,
        decision: StateDecision,
        released: Vec<HoldChange>,
        then: Callback<StateResponse>,
    ) {
        let (StateDecision { response, writes }, life, epoch) = (decision, active.life, active.leadership.epoch);
        let has_writes = !writes.is_empty();
        let written = move |world: &mut Self, outcome: Result<(), ProposeError>| match outcome {
            Err(error) => then(world, StateResponse::Unknown(error.to_string())),
            Ok(()) if !released.is_empty() => {
                world.change_state_holds(active, released, move |world, _, _| then(world, response));
            }
            Ok(()) if has_writes || world.leadership(life) == Some(active.leadership) => then(world, response),
            Ok(()) => {}
        };
        if has_writes { self.propose(life, epoch, writes, Box::new(written)) } else { written(self, Ok(())) }
    }

    /// Changes the holds, then continues with the reason why the task is still held. If the change is rejected, the
    /// caller times out.
    fn change_state_holds(
        &mut self,
        active: ActiveRequest,
        changes: Vec<HoldChange>,
        next: impl FnOnce(&mut Self, ActiveRequest, Option<String>) + 'static,
    ) {
        if !self.is_active_request(&active) {
            return;
        }
        self.unsaved.record_hold_changes(&changes);
        let (life, request) = (active.life, coordinator::Request::ChangeHolds { task: active.task.clone(), changes });
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if let (Ok(ChangeResponse::Held(hold_reason)), true) = (result, world.is_active_request(&active)) {
                world.deliver(life, Box::new(move |world| next(world, active, hold_reason)));
            }
        };
        self.request(life, request, Box::new(then));
    }

    /// Reads these prefixes in reverse order.
    fn read_each(&mut self, life: ProcessId, mut prefixes: Vec<String>, mut values: Values, then: Callback<Values>) {
        let Some(prefix) = prefixes.pop() else { return then(self, values) };
        let next = move |world: &mut Self, more| {
            values.extend(more);
            world.read_each(life, prefixes, values, then);
        };
        self.read(life, prefix, Box::new(next));
    }

    /// Returns the resources in this leader's Terraform state, or `Err` if the state is unreadable.
    pub(super) fn stored_resources(
        &mut self,
        life: ProcessId,
        task: &str,
        values: &Values,
    ) -> Result<BTreeSet<u64>, String> {
        let call = StateCall {
            task: task.into(),
            caller: StateCaller::Operator,
            request: StateRequest::Get { version: None },
        };
        match decide(call, values, &self.leadership(life).ok_or("nobody leads")?).0.response {
            StateResponse::Content { content, .. } => Ok(State::decode(&content).resources),
            StateResponse::Nothing => Ok(BTreeSet::new()),
            other => Err(format!("{other:?}")),
        }
    }
}
