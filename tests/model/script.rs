//! Scripted steps that run before a model starts, so that the checker need not search for deep states.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_proto::message::Body;

use crate::config::Clocks;
use crate::input::{Envelope, Input, Step};
use crate::world::{State, World};

/// One part of a prefix.
#[derive(Debug, Clone)]
pub(crate) enum ScriptStep {
    /// Delivers every message once, in order, and persists every write, until nothing is pending. Messages to and from
    /// the agents in the `but` bitmask are lost.
    Settle { but: u8 },
    /// Delivers all in-flight messages from one agent to another, without persisting any write.
    Deliver { from: usize, to: usize },
    /// Delivers the previously lost writes from one agent to another.
    LateWrites { from: usize, to: usize },
    /// Consul executes all pending requests.
    Consul,
    /// Applies one input to an agent.
    Do(usize, Input),
    /// All clocks advance by a step.
    Pass,
}

/// Executes the oldest Consul request and delivers the response.
fn serve_consul_request(world: &World, state: &mut State, sent: &mut VecDeque<Arc<Envelope>>) -> bool {
    if !state.consul.requests.is_empty() {
        state.set_consul(state.consul.serve(0));
    }
    let mut consul = (*state.consul).clone();
    let Some((agent, boot, id, answer)) = consul.responses.pop() else { return false };
    state.set_consul(consul);
    if let Some(step) = world.memo.step(&state.hosts[agent], &Input::Answer { boot, id, answer }, &world.config) {
        sent.extend(step.sent.iter().cloned());
        world.apply_step(state, agent, &step);
    }
    true
}

/// Runs `script`, starting from `state` and its sent messages.
pub(crate) fn play(world: &World, mut state: State, script: &[ScriptStep]) -> State {
    let mut sent: VecDeque<Arc<Envelope>> = state.net.iter().cloned().collect();
    let mut lost: Vec<Arc<Envelope>> = Vec::new();
    let apply_step = |state: &mut State, sent: &mut VecDeque<Arc<Envelope>>, agent: usize, step: Option<Arc<Step>>| {
        let Some(step) = step else { return false };
        sent.extend(step.sent.iter().cloned());
        world.apply_step(state, agent, &step);
        true
    };
    for part in script {
        match part {
            ScriptStep::Do(agent, input) => {
                let step = world.memo.step(&state.hosts[*agent], input, &world.config);
                assert!(apply_step(&mut state, &mut sent, *agent, step), "{part:?} does nothing");
            }
            ScriptStep::Consul => while serve_consul_request(world, &mut state, &mut sent) {},
            ScriptStep::Pass => {
                let lazy = match world.config.clocks {
                    Clocks::Bound { lazy } => lazy,
                    Clocks::Free { .. } => 0,
                };
                for agent in 0..state.hosts.len() {
                    let wakes = lazy >> agent & 1 == 0;
                    let step = world.memo.step(&state.hosts[agent], &Input::Pass { wakes }, &world.config);
                    apply_step(&mut state, &mut sent, agent, step);
                }
            }
            ScriptStep::Deliver { from, to } | ScriptStep::LateWrites { from, to } => {
                let late = matches!(part, ScriptStep::LateWrites { .. });
                let is_on_route = |e: &Arc<Envelope>| {
                    let fits = !late || matches!(e.message.body, Body::Write { .. });
                    fits && e.to == *to && e.from == crate::config::address(*from)
                };
                let due: Vec<_> = if late {
                    lost.iter().filter(|e| is_on_route(e)).cloned().collect()
                } else {
                    sent.iter().filter(|e| is_on_route(e)).cloned().collect()
                };
                sent.retain(|e| late || !is_on_route(e));
                for envelope in due {
                    let step = world.memo.step(&state.hosts[*to], &Input::Message(envelope), &world.config);
                    apply_step(&mut state, &mut sent, *to, step);
                }
            }
            ScriptStep::Settle { but } => loop {
                let busy = (0..state.hosts.len()).find(|agent| !state.hosts[*agent].pending.is_empty());
                if let Some(agent) = busy {
                    let step = world.memo.step(&state.hosts[agent], &Input::Persisted, &world.config);
                    apply_step(&mut state, &mut sent, agent, step);
                    continue;
                }
                let Some(envelope) = sent.pop_front() else {
                    if serve_consul_request(world, &mut state, &mut sent) {
                        continue;
                    }
                    break;
                };
                let from = crate::config::agent_at(envelope.from).unwrap();
                if but >> envelope.to & 1 == 1 || but >> from & 1 == 1 {
                    lost.push(envelope);
                    continue;
                }
                let agent = envelope.to;
                let step = world.memo.step(&state.hosts[agent], &Input::Message(envelope), &world.config);
                apply_step(&mut state, &mut sent, agent, step);
            },
        }
    }
    if !world.config.keeps_prefix_messages {
        let mut net: Vec<_> = sent.into_iter().collect();
        net.sort_unstable_by_key(|envelope| envelope.hash);
        net.dedup_by_key(|envelope| envelope.hash);
        state.net = Arc::new(net);
    }
    state.event_counts = Default::default();
    state
}
