//! A fake Terraform that creates a new resource in every apply.

use std::collections::BTreeSet;

use quorate_core::state::{StateCall, StateCaller, StateRequest, StateResponse, Token};
use serde_json::{Value, json};

use super::scenario::{MS, SECOND};
use super::world::World;
use crate::leadership::clock::SimTime;

/// The timeout after which a caller retries a request, and the original request's handler is dropped.
pub(super) const REQUEST_TIMEOUT: SimTime = 300 * MS;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    #[default]
    Lock,
    Get,
    Put,
    Unlock,
    Finished(bool),
}

/// One `terraform apply`.
#[derive(Debug, Default)]
pub(super) struct Apply {
    pub(super) step: Step,
    next_request_at: SimTime,
    state: State,
    /// Whether the apply left its Terraform state in a local file.
    has_failed: bool,
}

impl Apply {
    /// Whether the apply succeeded, or `None` while it is in progress.
    pub(super) fn result(&self) -> Option<bool> {
        if let Step::Finished(succeeded) = self.step { Some(succeeded) } else { None }
    }
}

/// The contents of a Terraform state.
#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) serial: u64,
    pub(super) resources: BTreeSet<u64>,
    /// Whether the state fits in a register. Otherwise it is a blob, which needs the disk and TCP.
    pub(super) is_small: bool,
}

impl State {
    pub(super) fn decode(content: &[u8]) -> Self {
        let state: Value = serde_json::from_slice(content).unwrap();
        let id = |resource: &Value| resource["instances"][0]["attributes"]["id"].as_u64().unwrap();
        let resources = state["resources"].as_array().unwrap().iter().map(id).collect();
        Self { serial: state["serial"].as_u64().unwrap(), resources, is_small: state["more"] == "" }
    }

    pub(super) fn encode(&self, task: &str) -> Vec<u8> {
        let resource = |id| {
            let (module, instances) = (format!("module.{task}"), json!([{"attributes": {"id": id}}]));
            json!({"module": module, "mode": "managed", "type": "t", "name": format!("r{id}"), "instances": instances})
        };
        let resources: Vec<_> = self.resources.iter().map(resource).collect();
        let more = " ".repeat(if self.is_small { 0 } else { 2_100 });
        let state = json!({"lineage": "l", "serial": self.serial, "resources": resources, "more": more});
        state.to_string().into_bytes()
    }
}

impl World {
    /// Sends an apply's next request, or retries the last one.
    pub(super) fn step_terraform(&mut self, number: u64) {
        let (now, leader) = (self.now, self.leader());
        let is_due = |apply: &&Apply| apply.next_request_at <= now;
        let Some(step) = self.children[&number].apply.as_ref().filter(is_due).map(|apply| apply.step) else { return };
        // Only first attempts fail spontaneously, so that each trigger leads to a success.
        let child = &self.children[&number];
        let may_fail = if self.scenario.has_blips() || self.unsaved.is_partitioned {
            child.kill_at.is_some()
        } else {
            self.scenario.loses_states() && child.start.attempt == 0 && !self.is_calm()
        };
        if step == Step::Put && may_fail && self.rng.percent(30) {
            return self.write_errored_state(number);
        }
        let (child, Some(leader)) = (self.children.get_mut(&number).unwrap(), leader) else { return };
        let apply = child.apply.as_mut().unwrap();
        apply.next_request_at = now + REQUEST_TIMEOUT;
        let info = json!({"ID": number.to_string(), "Operation": "OperationTypeApply"}).to_string().into_bytes();
        let request = match step {
            Step::Lock => StateRequest::Lock { info },
            Step::Get => StateRequest::Get { version: None },
            Step::Put => {
                StateRequest::Put { lock_id: Some(number.to_string()), content: apply.state.encode(&child.start.task) }
            }
            Step::Unlock | Step::Finished(_) => StateRequest::Unlock { info },
        };
        let (host, token) = (child.life.host, Token { epoch: child.start.epoch, run: child.start.run });
        let caller = StateCaller::Run { token, agent: self.hosts[host].id.clone() };
        let call = StateCall { task: child.start.task.clone(), caller, request };
        let then = move |world: &mut Self, response| world.handle_state_response(number, step, response);
        self.send(host, leader, move |world| world.serve_state(leader, call, Box::new(then)));
    }

    /// Abandons a write and leaves the state in a file. Each failed write incremented the serial.
    fn write_errored_state(&mut self, number: u64) {
        let child = self.children.get_mut(&number).unwrap();
        let apply = child.apply.as_mut().unwrap();
        apply.state.serial += self.rng.range(0, 3);
        (apply.step, apply.has_failed) =
            (if self.rng.percent(50) { Step::Unlock } else { Step::Finished(false) }, true);
        let (host, state) = (child.life.host, apply.state.clone());
        let token = Token { epoch: child.start.epoch, run: child.start.run };
        self.trace(|| format!("terraform {number} leaves {state:?} on n{}", host + 1));
        self.unsaved.write_file(host, state, token);
    }

    fn handle_state_response(&mut self, number: u64, step: Step, answer: StateResponse) {
        self.trace(|| format!("terraform {number}: {step:?}: {answer:?}"));
        let (resource, loses_states) = (self.number(), self.scenario.loses_states());
        let Some(child) = self.children.get_mut(&number).filter(|it| self.blips.paused != Some(it.life.host)) else {
            return;
        };
        let Some(apply) = child.apply.as_mut().filter(|apply| apply.step == step) else { return };
        apply.next_request_at = 0;
        apply.step = match (step, answer) {
            (_, StateResponse::NoLeader(_) | StateResponse::Unknown(_)) => step,
            (Step::Put, StateResponse::Fenced { .. }) if loses_states => return self.write_errored_state(number),
            (_, StateResponse::Fenced { .. }) => Step::Finished(false),
            (Step::Lock, StateResponse::Done) => Step::Get,
            (Step::Get, answer @ (StateResponse::Content { .. } | StateResponse::Nothing)) => {
                if let StateResponse::Content { content, .. } = answer {
                    apply.state = State::decode(&content);
                }
                // A stale run can wake up to a response from before its pause. Its write is fenced.
                if let Some(lacking) = self.checks.resources.difference(&apply.state.resources).next().copied()
                    && !self.blips.stale.contains_key(&child.start.run)
                {
                    return self.fail("state", format!("an apply begins without the resource {lacking}"));
                }
                apply.state.serial += 1;
                apply.state.is_small = self.unsaved.has_small_states;
                apply.state.resources.insert(resource);
                if loses_states {
                    self.unsaved.created_resources.insert(resource, child.start.run);
                    apply.next_request_at = self.now + self.rng.range(0, SECOND);
                }
                Step::Put
            }
            (Step::Put, StateResponse::Done) => {
                self.checks.resources.extend(&apply.state.resources);
                self.stats.count("states stored");
                Step::Unlock
            }
            (Step::Unlock, StateResponse::Done) => Step::Finished(!apply.has_failed),
            (_, answer) => return self.fail("state", format!("{step:?} is answered with {answer:?}")),
        };
    }
}
