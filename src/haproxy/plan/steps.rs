//! The commands that turn the servers of a running backend into its pool.
//!
//! Servers are added and weights are raised before any is lowered or removed, so that some server always takes the traffic.

use std::collections::BTreeMap;

use super::input::{Pool, is_managed};
use super::responses::{Check, ServerState, Servers};

/// A command, and the line that the call prints if it succeeds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) command: String,
    pub(crate) change: Option<String>,
}

/// The weights that differ from those of the running servers.
#[derive(Debug, Default)]
pub(crate) struct WeightChanges<'a> {
    /// The raised weights, and those of servers that are still disabled.
    pub(crate) early: BTreeMap<&'a str, u64>,
    pub(crate) late: BTreeMap<&'a str, u64>,
}

/// Whether a running backend needs no command.
pub(crate) fn is_current(servers: &Servers, pool: &Pool) -> bool {
    let is_ready = |state: &ServerState, weight: Option<u64>| {
        !state.is_disabled
            && ![state.health, state.agent].contains(&Check::Stopped)
            && weight.is_none_or(|weight| weight == state.weight)
    };
    pool.iter().all(|(name, weight)| servers.get(name).is_some_and(|state| is_ready(state, *weight)))
        && servers.keys().all(|name| pool.contains_key(name) || !is_managed(name))
}

pub(crate) fn weight_changes<'a>(servers: &'a Servers, pool: &Pool) -> WeightChanges<'a> {
    let mut changes = WeightChanges::default();
    for (name, state) in servers {
        match pool.get(name).copied().flatten().filter(|weight| *weight != state.weight) {
            Some(weight) if weight > state.weight || state.is_disabled => changes.early.insert(name, weight),
            Some(weight) => changes.late.insert(name, weight),
            None => None,
        };
    }
    changes
}

/// Also completes a server that an interrupted call added, and restores one that awaits deletion.
pub(crate) fn enable(backend: &str, server: &str, state: ServerState) -> Vec<Step> {
    let mut steps = Vec::new();
    for (check, name) in [(state.health, "health"), (state.agent, "agent")] {
        if check == Check::Stopped {
            steps.push(Step { command: format!("enable {name} {backend}/{server}"), change: None });
        }
    }
    if state.is_disabled {
        // An added server starts as down for its agent, which may never say `up`.
        if state.agent != Check::None {
            steps.push(Step { command: format!("set server {backend}/{server} agent up"), change: None });
        }
        steps.push(Step {
            command: format!("enable server {backend}/{server}"),
            change: Some(format!("added {server}")),
        });
    }
    steps
}

/// Keeps new requests away from a server.
pub(crate) fn disable(backend: &str, server: &str, state: ServerState) -> Vec<Step> {
    let mut steps = Vec::new();
    // An agent check could enable the server again.
    if state.agent == Check::Running {
        steps.push(Step { command: format!("disable agent {backend}/{server}"), change: None });
    }
    if !state.is_disabled {
        let change = Some(format!("removed {server}"));
        steps.push(Step { command: format!("disable server {backend}/{server}"), change });
    }
    steps
}

/// Returns the first server that is enabled without being in the pool, or the reverse.
pub(crate) fn first_difference<'a>(servers: &'a Servers, pool: &'a Pool) -> Option<&'a String> {
    let is_enabled = |name: &String| servers.get(name).is_some_and(|state| !state.is_disabled) && is_managed(name);
    servers.keys().chain(pool.keys()).filter(|name| is_enabled(name) != pool.contains_key(*name)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVING: ServerState =
        ServerState { backend_id: 3, id: 1, weight: 5, is_disabled: false, health: Check::Running, agent: Check::None };

    fn by_port<T: Copy>(values: &[T]) -> BTreeMap<String, T> {
        (1..).zip(values).map(|(port, value)| (format!("::1:{port}"), *value)).collect()
    }

    #[test]
    fn only_lowered_weights_of_enabled_servers_are_set_late() {
        let servers = by_port(&[SERVING, SERVING, ServerState { is_disabled: true, ..SERVING }, SERVING, SERVING]);
        let changes = weight_changes(&servers, &by_port(&[Some(9), Some(0), Some(1), Some(5), None]));
        assert_eq!((changes.early, changes.late), ([("::1:1", 9), ("::1:3", 1)].into(), [("::1:2", 0)].into()));
    }

    #[test]
    fn a_backend_is_current_with_exactly_its_pool_and_any_of_the_operators_servers() {
        let mut servers = by_port(&[SERVING]);
        servers.insert("sorry".to_owned(), SERVING);
        assert!(is_current(&servers, &by_port(&[None])) && is_current(&servers, &by_port(&[Some(5)])));
        assert!([&[Some(6)][..], &[], &[None, None]].iter().all(|pool| !is_current(&servers, &by_port(pool))));
        assert!(!is_current(&by_port(&[ServerState { health: Check::Stopped, ..SERVING }]), &by_port(&[None])));
    }

    #[test]
    fn the_checks_of_a_server_start_before_it_is_enabled() {
        let added = ServerState { is_disabled: true, health: Check::Stopped, agent: Check::Stopped, ..SERVING };
        let commands: Vec<_> = enable("web", "a", added).into_iter().map(|step| step.command).collect();
        assert_eq!(
            commands,
            ["enable health web/a", "enable agent web/a", "set server web/a agent up", "enable server web/a"]
        );
        assert_eq!(enable("web", "a", SERVING), []);
    }
}
