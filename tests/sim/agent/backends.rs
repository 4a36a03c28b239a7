//! A module with its Terraform state in Consul, under a path that may change whenever an agent starts.
//!
//! Invariant: no apply starts from a state that is missing a resource.

use std::collections::BTreeMap;

use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::state::StateFile;
use quorate_core::task::{Outcome, StartAttempt};
use quorate_core::workspace::search::{
    self, BackendDifference, ClusterStorage, LastInit, LocationContents, SearchDecision, SearchInputs, SearchLocation,
};
use quorate_core::workspace::{BackendAccess, Location};

use super::terraform::State;
use super::world::{ProcessId, World};

/// The name of the module.
pub(super) const EXTERNAL: &str = "external";

#[derive(Debug, Default)]
pub(super) struct Backends {
    /// Each apply creates one resource.
    resources: u64,
    /// The number of resources in the state at each location, which is also its serial.
    states: BTreeMap<String, u64>,
    /// The backend of the last `init` on each machine.
    directories: BTreeMap<usize, BackendAccess>,
}

impl Backends {
    fn serial_at(&self, access: &BackendAccess) -> Option<u64> {
        self.states.get(&access.location.to_string()).copied()
    }

    fn read(&self, access: &BackendAccess) -> LocationContents {
        let Some(serial) = self.serial_at(access) else { return LocationContents::Empty };
        let file = State { serial, resources: (0..serial).collect(), is_small: false }.encode(EXTERNAL);
        LocationContents::State(StateFile::read(&file).outline())
    }
}

fn access_to<'a>(inputs: &'a SearchInputs<'_>, place: SearchLocation) -> &'a BackendAccess {
    match place {
        SearchLocation::RunBackend => &inputs.run_backend,
        SearchLocation::Recorded => inputs.recorded.as_ref().unwrap(),
        SearchLocation::Directory => &inputs.last_init.as_ref().unwrap().access,
        SearchLocation::Cluster
        | SearchLocation::Consul
        | SearchLocation::LegacyConsulPath
        | SearchLocation::ConsulKey => {
            panic!("{place:?} was not offered")
        }
    }
}

fn backend_of(life: ProcessId) -> BackendAccess {
    let key = BTreeMap::from([("path".to_owned(), ((life.host + life.number as usize) % 3).to_string())]);
    BackendAccess { location: Location::Backend { kind: "consul".to_owned(), key }, address: String::new(), url: None }
}

impl World {
    /// Reads and copies state as the state search directs, stores the location, and starts the process. Some reads
    /// fail.
    pub(super) fn spawn_with_moved_state(&mut self, life: ProcessId, start: &StartAttempt) {
        let run = start.run;
        let run_backend = backend_of(life);
        let record = start.workspace.as_deref().cloned().unwrap_or_default();
        let last = self.backends.directories.get(&life.host).cloned();
        let difference =
            if last.as_ref() == Some(&run_backend) { BackendDifference::None } else { BackendDifference::Other };
        let inputs = SearchInputs {
            task: EXTERNAL,
            record: &record,
            run_backend: run_backend.clone(),
            cluster: ClusterStorage::NeverStored,
            last_init: last.map(|access| LastInit { access, difference }),
            recorded: record.location().cloned().map(|location| BackendAccess { location, ..run_backend.clone() }),
            legacy_locations: Vec::new(),
            is_initialized: difference == BackendDifference::None,
            is_clustered: true,
            was_applied_in_other_cluster: false,
            creates_plan: true,
            stops_if_denied: start.stops_if_search_denied,
        };
        let mut read = BTreeMap::new();
        let (from, mut workspace) = loop {
            match search::decide(&inputs, &read) {
                (SearchDecision::Read(place), _) => {
                    let fails = start.attempt == 0 && !self.is_calm() && self.rng.percent(10);
                    let found = if fails {
                        LocationContents::Unreadable
                    } else {
                        self.backends.read(access_to(&inputs, place))
                    };
                    assert!(read.insert(place, found).is_none(), "{place:?} is read twice");
                }
                (SearchDecision::Use | SearchDecision::UseAfterReset, record) => {
                    break (SearchLocation::RunBackend, record);
                }
                (SearchDecision::Copy(from), record) => break (from, record),
                (SearchDecision::Fail(reason), _) => {
                    return self.end_attempt(life, run, Outcome::Failure(format!("{reason:?}")));
                }
                (SearchDecision::Hold(reason), _) => {
                    return self.fail("state location", format!("held without need: {reason:?}"));
                }
            }
        };
        self.backends.directories.insert(life.host, run_backend.clone());
        let found = self.backends.serial_at(access_to(&inputs, from)).unwrap_or_default();
        let state = self.backends.states.entry(run_backend.location.to_string()).or_default();
        self.stats.add("states copied", (found > *state).into());
        *state = found.max(*state);
        if start.workspace.is_none() || workspace.is_located_at(&run_backend) {
            return self.spawn_process(life, run);
        }
        workspace.record_used(&run_backend);
        let call = Call::StoreWorkspace {
            from: self.executor_process(life),
            run,
            workspace: serde_json::to_vec(&workspace).unwrap(),
        };
        let on_reply = move |world: &mut Self, reply| match reply {
            Some(Reply::Done) => world.spawn_process(life, run),
            _ => world.end_attempt(life, run, Outcome::Interrupted("the location is not stored".to_owned())),
        };
        self.call_for_run(life, run, call, Box::new(on_reply));
    }

    /// Handles the start of an apply process.
    pub(super) fn apply_external(&mut self, life: ProcessId) {
        let (location, resources) = (backend_of(life).location.to_string(), self.backends.resources);
        self.backends.resources += 1;
        let stored_count = self.backends.states.insert(location.clone(), resources + 1);
        if stored_count != Some(resources) {
            self.fail("state location", format!("{location} has {stored_count:?} of the {resources} resources"));
        }
    }
}
