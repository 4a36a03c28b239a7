//! A Terraform that creates a new resource in every apply, and the leader's handler of its state.

use std::time::Duration;

use quorate_core::commit::ProposeError;
use quorate_core::records::{RUN, STATE_CONTENT, Values};
use quorate_core::state::{self, Caller, Document, Fence, Leadership, Request, StateAnswer, StateCall, Token};
use serde_json::{Value, json};

use super::host::Then;
use super::scenario::MS;
use super::world::{Life, World};
use crate::leadership::clock::Real;

/// Terraform repeats a request after this time, and the handler of the first one is dropped.
const PATIENCE: Real = 300 * MS;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Lock,
    Get,
    Put,
    Unlock,
    Over(bool),
}

/// One `terraform apply`.
#[derive(Debug, Default)]
pub(super) struct Apply {
    step: Step,
    ask_at: Real,
    serial: u64,
    resources: Vec<u64>,
}

impl Apply {
    /// Whether it has succeeded, if it is over.
    pub(super) fn result(&self) -> Option<bool> {
        if let Step::Over(succeeded) = self.step { Some(succeeded) } else { None }
    }
}

/// The serial and the resources of a state.
fn parse(content: &[u8]) -> (u64, Vec<u64>) {
    let state: Value = serde_json::from_slice(content).unwrap();
    let resources = state["resources"].as_array().unwrap().iter().map(|it| it["id"].as_u64().unwrap());
    (state["serial"].as_u64().unwrap(), resources.collect())
}

/// The decision of the real state service about a call, from these registers.
fn decide(call: StateCall, values: &Values, leadership: &Leadership) -> state::Decision {
    let document = Document::decode(values.get(&state::index_key(&call.task)).map(Vec::as_slice)).unwrap();
    let content = state::needs(&call, &document).and_then(|key| values.get(&key).cloned());
    let fence = RUN
        .get(values, &call.task)
        .map(|it| Fence { token: Token { epoch: it.epoch, run: it.run }, finished: it.finished });
    state::decide(call, document, content, fence, leadership, 0)
}

impl World {
    /// Sends the next request of an apply, or repeats the last one.
    pub(super) fn step_terraform(&mut self, number: u64) {
        let (now, leader) = (self.now, self.leader());
        let child = self.children.get_mut(&number).unwrap();
        let (Some(apply), Some(leader)) = (child.apply.as_mut().filter(|apply| apply.ask_at <= now), leader) else {
            return;
        };
        apply.ask_at = now + PATIENCE;
        let (step, info) = (apply.step, json!({"ID": number.to_string()}).to_string().into_bytes());
        let request = match step {
            Step::Lock => Request::Lock { info },
            Step::Get => Request::Get { version: None },
            Step::Put => {
                let module = format!("module.{}", child.start.task);
                let resources: Vec<_> = apply.resources.iter().map(|id| json!({"module": module, "id": id})).collect();
                // It is too large for a register, so it needs TCP.
                let state =
                    json!({"lineage": "l", "serial": apply.serial, "resources": resources, "more": " ".repeat(2_100)});
                Request::Put { lock_id: Some(number.to_string()), content: state.to_string().into_bytes() }
            }
            Step::Unlock | Step::Over(_) => Request::Unlock { info },
        };
        let (host, token) = (child.life.host, Token { epoch: child.start.epoch, run: child.start.run });
        let caller = Caller::Run { token, agent: self.hosts[host].id.clone() };
        let call = StateCall { task: child.start.task.clone(), caller, request };
        let then = move |world: &mut Self, answer| world.handle_state_answer(number, step, answer);
        self.send(host, leader, move |world| world.serve_state(leader, call, Box::new(then)));
    }

    fn handle_state_answer(&mut self, number: u64, step: Step, answer: StateAnswer) {
        self.trace(|| format!("terraform {number}: {step:?}: {answer:?}"));
        let resource = self.number();
        let apply = self.children.get_mut(&number).and_then(|child| child.apply.as_mut());
        let Some(apply) = apply.filter(|apply| apply.step == step) else { return };
        apply.ask_at = 0;
        apply.step = match (step, answer) {
            (_, StateAnswer::NoLeader(_) | StateAnswer::Unknown(_)) => step,
            (_, StateAnswer::Fenced { .. }) => Step::Over(false),
            (Step::Lock, StateAnswer::Done) => Step::Get,
            (Step::Get, answer @ (StateAnswer::Content { .. } | StateAnswer::Nothing)) => {
                if let StateAnswer::Content { content, .. } = answer {
                    (apply.serial, apply.resources) = parse(&content);
                }
                if let Some(lacking) = self.checks.resources.iter().find(|it| !apply.resources.contains(it)) {
                    return self.fail("state", format!("an apply begins without the resource {lacking}"));
                }
                apply.serial += 1;
                apply.resources.push(resource);
                Step::Put
            }
            (Step::Put, StateAnswer::Done) => {
                self.checks.resources.extend(&apply.resources);
                self.stats.count("states stored");
                Step::Unlock
            }
            (Step::Unlock, StateAnswer::Done) => Step::Over(true),
            (_, answer) => return self.fail("state", format!("{step:?} is answered with {answer:?}")),
        };
    }

    fn leadership(&mut self, life: Life) -> Option<Leadership> {
        let now = self.time(life.host).now;
        let process = self.process(life)?;
        let (lease, view) = (process.lease.filter(|lease| lease.is_live(Duration::ZERO, now))?, process.cluster.view());
        let leader = view.leader.clone().filter(|leader| *leader == view.observer)?;
        Some(Leadership { leader, epoch: lease.epoch(), cluster: view.cluster? })
    }

    /// As `run::state`: reads the registers one after the other, decides, and writes. A later request of the task
    /// replaces one that is not answered, because its caller has given up.
    pub(super) fn serve_state(&mut self, life: Life, call: StateCall, then: Then<StateAnswer>) {
        let Some(leadership) = self.leadership(life) else { return };
        let request = self.number();
        self.process(life).unwrap().state_locks.insert(call.task.to_string(), request);
        let prefixes = vec![RUN.register.key(&call.task), STATE_CONTENT.key(&call.task), state::index_key(&call.task)];
        let serve = move |world: &mut Self, values: Values| {
            if world.process(life).unwrap().state_locks.get(call.task.as_str()) != Some(&request) {
                return;
            }
            let state::Decision { answer, writes } = decide(call, &values, &leadership);
            if !writes.is_empty() {
                let written = move |world: &mut Self, outcome: Result<(), ProposeError>| {
                    then(world, outcome.map_or_else(|error| StateAnswer::Unknown(error.to_string()), |()| answer));
                };
                world.propose(life, leadership.epoch, writes, Box::new(written));
            } else if world.leadership(life) == Some(leadership) {
                then(world, answer);
            }
        };
        self.read_each(life, prefixes, Values::new(), Box::new(serve));
    }

    /// Reads these prefixes, the last one first.
    fn read_each(&mut self, life: Life, mut prefixes: Vec<String>, mut values: Values, then: Then<Values>) {
        let Some(prefix) = prefixes.pop() else { return then(self, values) };
        let next = move |world: &mut Self, more| {
            values.extend(more);
            world.read_each(life, prefixes, values, then);
        };
        self.read(life, prefix, Box::new(next));
    }

    /// The resources in the state that this leader has. `Err`: it cannot be read.
    pub(super) fn stored_resources(&mut self, life: Life, task: &str, values: &Values) -> Result<Vec<u64>, String> {
        let call = StateCall { task: task.into(), caller: Caller::Operator, request: Request::Get { version: None } };
        match decide(call, values, &self.leadership(life).ok_or("nobody leads")?).answer {
            StateAnswer::Content { content, .. } => Ok(parse(&content).1),
            StateAnswer::Nothing => Ok(Vec::new()),
            other => Err(format!("{other:?}")),
        }
    }
}
