//! A module with its state in Consul, under a path that each start of an agent may change.
//!
//! The promise: no apply begins with a state that lacks a resource.

use std::collections::BTreeMap;

use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::task::{Outcome, Start};
use quorate_core::workspace::{Access, Location, Search};

use super::world::{Life, World};

/// The name of the module.
pub(super) const EXTERNAL: &str = "external";

#[derive(Debug, Default)]
pub(super) struct Backends {
    /// Each apply creates one resource.
    resources: u64,
    /// The number of resources in the state at each location, which is also its serial.
    states: BTreeMap<String, u64>,
    /// The backend of the last `init` on each machine.
    directories: BTreeMap<usize, Access>,
}

fn backend_of(life: Life) -> Access {
    let key = BTreeMap::from([("path".to_owned(), ((life.host + life.number as usize) % 3).to_string())]);
    Access { location: Location::Backend { kind: "consul".to_owned(), key }, address: String::new() }
}

impl World {
    /// As `run::runner::state_location`: moves the state, stores its location, and then starts the process.
    pub(super) fn spawn_with_moved_state(&mut self, life: Life, start: &Start) {
        let (run, own) = (start.run, backend_of(life));
        let mut workspace = start.workspace.as_deref().cloned().unwrap_or_default();
        let last = self.backends.directories.insert(life.host, own.clone());
        let from = match workspace.search(&own, last.as_ref()) {
            Search::Directory => last.map(|last| last.location),
            Search::Move(from) => Some(from.clone()),
            Search::Own | Search::Verify => None,
        };
        let found = from.and_then(|from| self.backends.states.get(&from.to_string()).copied()).unwrap_or_default();
        let state = self.backends.states.entry(own.location.to_string()).or_default();
        self.stats.add("states copied", (found > *state).into());
        *state = found.max(*state);
        if start.workspace.is_none() || workspace.is_at(&own) {
            return self.spawn_process(life, run);
        }
        workspace.note_used(&own);
        let call = Call::KeepWorkspace { from: self.me(life), run, workspace: serde_json::to_vec(&workspace).unwrap() };
        let then = move |world: &mut Self, reply| match reply {
            Some(Reply::Done) => world.spawn_process(life, run),
            _ => world.end(life, run, Outcome::Interrupted("the location is not stored".to_owned())),
        };
        self.call_for_run(life, run, call, Box::new(then));
    }

    /// The process of an apply begins.
    pub(super) fn apply_external(&mut self, life: Life) {
        let (location, resources) = (backend_of(life).location.to_string(), self.backends.resources);
        self.backends.resources += 1;
        let known = self.backends.states.insert(location.clone(), resources + 1);
        if known != Some(resources) {
            self.fail("state location", format!("{location} has {known:?} of the {resources} resources"));
        }
    }
}
