//! Moves one name's state at random, with a failure possible between any two steps.
//!
//! No run may use a superseded copy, or start empty while the recorded state exists. Both come down to one check: a run
//! finds exactly the resources that the name manages.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::search::{
    BackendDifference, ClusterStorage, Finding, LastInit, LocationContents, SearchDecision, SearchInputs,
    SearchLocation, decide, findings,
};
use super::{BackendAccess, Location, SearchWarnings, Workspace};
use crate::state::{StateFile, StateVersion};

const SEEDS: u64 = 3000;
const MOVES: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Cluster,
    /// Consul, at the path of CTS.
    Cts,
    /// Consul, at another path.
    Consul,
    /// Reachable only with the configuration or a task directory that has its credentials.
    S3,
}

impl Place {
    const ALL: [Self; 4] = [Self::Cluster, Self::Cts, Self::Consul, Self::S3];

    fn access(self) -> BackendAccess {
        let kind = match self {
            Self::Cluster => return BackendAccess::CLUSTER,
            Self::Cts | Self::Consul => "consul",
            Self::S3 => "s3",
        };
        let key = BTreeMap::from([("path".to_owned(), format!("{self:?}"))]);
        BackendAccess { location: Location::Backend { kind: kind.to_owned(), key }, ..BackendAccess::CLUSTER }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Stored {
    version: StateVersion,
    resources: BTreeSet<u64>,
}

/// The resources that the next run must find.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Expected {
    Exactly(BTreeSet<u64>),
    /// Those in its backend, because an operator dismissed a hold.
    Configured,
    /// Any, because the first search was denied and said so.
    Warned,
}

#[derive(Debug)]
struct World {
    random: u64,
    /// Whether a deleted state leaves no record, which is the fault that the rule prevents.
    forgets_deleted_states: bool,
    is_clustered: bool,
    has_faults: bool,
    is_consul_denied: bool,
    configured: Place,
    states: BTreeMap<Place, Stored>,
    migrated_out: Option<StateVersion>,
    record: Workspace,
    /// The backend of the last `init` on each agent.
    directories: [Option<Place>; 2],
    expected: Expected,
    /// Whether a run failed between copying the state and recording that.
    has_unrecorded_copy: bool,
    /// Whether a copy may look newer than the record, as if an operator had moved the state there. The configured
    /// backend's version then wins.
    has_diverged: bool,
    is_held: bool,
    log: Vec<String>,
}

/// Why a move stopped early.
enum Stop {
    Failed,
    Violation(String),
}

impl World {
    fn new(seed: u64, forgets_deleted_states: bool) -> Self {
        let mut world = Self {
            random: seed,
            forgets_deleted_states,
            is_clustered: !seed.is_multiple_of(4),
            has_faults: true,
            is_consul_denied: false,
            configured: Place::Cluster,
            states: BTreeMap::new(),
            migrated_out: None,
            record: Workspace::default(),
            directories: [None; 2],
            expected: Expected::Exactly(BTreeSet::new()),
            has_unrecorded_copy: false,
            has_diverged: false,
            is_held: false,
            log: Vec::new(),
        };
        if world.one_in(3) {
            world.configured = Place::Cts;
        }
        if !world.one_in(4) {
            let state = world.new_state(1);
            world.expected = Expected::Exactly(state.resources.clone());
            world.states.insert(Place::Cts, state);
            world.directories[0] = Some(Place::Cts);
        }
        world
    }

    /// `SplitMix64`.
    fn next(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.next() >> 40).unwrap() % limit
    }

    fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    fn new_state(&mut self, resource_count: usize) -> Stored {
        let version = StateVersion { lineage: self.next().to_string(), serial: 1 };
        Stored { version, resources: (0..resource_count).map(|_| self.next()).collect() }
    }

    fn may_fail(&mut self, after: &str) -> Result<(), Stop> {
        if self.has_faults && self.one_in(10) {
            self.log.push(format!("failed after {after}"));
            return Err(Stop::Failed);
        }
        Ok(())
    }

    fn make_move(&mut self) -> Result<(), Stop> {
        let agent = self.below(2);
        match self.below(14) {
            0..=3 => return self.run(agent, false),
            4 => return self.run(agent, true),
            // Without a record, nothing leads from another backend to the state of CTS.
            5..=7 if self.record.location().is_some() => {
                self.configured = Place::ALL[self.below(4)];
                self.log.push(format!("configure {:?}", self.configured));
            }
            8 => self.directories[agent] = None,
            9 if self.one_in(2) => return self.push(),
            9 => self.is_consul_denied = !self.is_consul_denied && self.one_in(2),
            10 | 11 => return self.remove(),
            12 if std::mem::take(&mut self.is_held) => {
                self.log.push("dismiss".to_owned());
                self.record.record_dismissed();
                self.has_diverged = true;
                if !self.states.contains_key(&Place::Cluster) {
                    self.expected = Expected::Configured;
                }
            }
            13 if self.one_in(2) => self.record.retire_imported(),
            13 => self.run_cts_again(),
            _ => {}
        }
        Ok(())
    }

    fn run_cts_again(&mut self) {
        let is_left_behind = self.states.contains_key(&Place::Cluster)
            || self.record.location().is_some_and(|it| *it != Place::Cts.access().location);
        let resource = self.next();
        if let Some(state) = self.states.get_mut(&Place::Cts).filter(|it| is_left_behind && !it.resources.is_empty()) {
            state.version.serial += 1;
            state.resources.insert(resource);
            self.has_diverged = true;
            self.log.push("CTS runs again".to_owned());
        }
    }

    fn push(&mut self) -> Result<(), Stop> {
        self.log.push("push".to_owned());
        self.record.record_push();
        self.may_fail("the record")?;
        let state = self.new_state(1);
        self.expected = Expected::Exactly(state.resources.clone());
        self.states.insert(Place::Cluster, state);
        self.is_held = false;
        Ok(())
    }

    /// Deletes the state, or moves it to another name.
    fn remove(&mut self) -> Result<(), Stop> {
        if self.states.contains_key(&Place::Cluster) {
            self.log.push("remove from the cluster".to_owned());
            self.record.record_removal();
            self.may_fail("the record")?;
            self.states.remove(&Place::Cluster);
            self.expected = Expected::Exactly(BTreeSet::new());
        } else if self.record.is_in_backend() && self.record.is_located_at(&self.configured.access()) && self.one_in(2)
        {
            self.log.push("move within the backend".to_owned());
            self.states.remove(&self.configured);
            self.expected = Expected::Exactly(BTreeSet::new());
            self.may_fail("the move").inspect_err(|_| self.has_diverged |= self.has_unrecorded_copy)?;
            let mut successor = Workspace::default();
            successor.record_used(&self.configured.access());
            self.record.record_moved(&successor);
        } else if self.migrated_out.is_none() {
            return Ok(());
        }
        self.migrated_out = None;
        self.may_fail("the removal")?;
        self.record.record_deleted();
        if self.forgets_deleted_states {
            self.record = Workspace::default();
        }
        self.log.push(if self.record == Workspace::default() { "dropped" } else { "kept" }.to_owned());
        self.is_held = false;
        Ok(())
    }

    fn read(&mut self, place: Place, location: SearchLocation) -> LocationContents {
        if self.is_consul_denied && matches!(place, Place::Cts | Place::Consul) {
            return LocationContents::Denied;
        }
        if self.has_faults && location != SearchLocation::Cluster && self.one_in(15) {
            return LocationContents::Unreadable;
        }
        let Some(Stored { version, resources }) = self.states.get(&place) else { return LocationContents::Empty };
        let resources: Vec<_> = resources.iter().map(|_| json!({"module": "module.lb"})).collect();
        let file = json!({"lineage": version.lineage, "serial": version.serial, "resources": resources}).to_string();
        LocationContents::State(StateFile::read(file.as_bytes()).outline())
    }

    /// Returns the place to copy the state from, if any, and the run's record.
    fn search(&mut self, agent: usize) -> Result<(Option<Place>, Workspace), Stop> {
        let (record, configured, directory) = (self.record.clone(), self.configured, self.directories[agent]);
        let recorded = Place::ALL.into_iter().find(|it| record.location() == Some(&it.access().location));
        let is_reachable = |it: &Place| *it != Place::S3 || [Some(configured), directory].contains(&Some(*it));
        let difference = if directory == Some(configured) { BackendDifference::None } else { BackendDifference::Other };
        let inputs = SearchInputs {
            task: "lb",
            record: &record,
            run_backend: configured.access(),
            cluster: match &self.migrated_out {
                _ if self.states.contains_key(&Place::Cluster) => ClusterStorage::Current,
                Some(version) => ClusterStorage::MigratedOut(version.clone()),
                None => ClusterStorage::NeverStored,
            },
            last_init: directory.map(|it| LastInit { access: it.access(), difference }),
            recorded: recorded.filter(is_reachable).map(Place::access),
            legacy_locations: [SearchLocation::Consul]
                .into_iter()
                .chain((configured == Place::Cluster).then_some(SearchLocation::ConsulKey))
                .collect(),
            is_initialized: directory == Some(configured) && self.one_in(2),
            is_clustered: self.is_clustered,
            was_applied_in_other_cluster: false,
            creates_plan: true,
            stops_if_denied: false,
        };
        let place_of = |location| match location {
            SearchLocation::RunBackend => configured,
            SearchLocation::Cluster => Place::Cluster,
            SearchLocation::Recorded => recorded.unwrap(),
            SearchLocation::Directory => directory.unwrap(),
            SearchLocation::Consul | SearchLocation::ConsulKey => Place::Cts,
            SearchLocation::LegacyConsulPath => panic!("that path was not offered"),
        };
        let mut contents = BTreeMap::new();
        let (decision, mut updated) = loop {
            match decide(&inputs, &contents) {
                (SearchDecision::Read(location), _) => {
                    let found = self.read(place_of(location), location);
                    assert!(contents.insert(location, found).is_none(), "{location:?} is read twice");
                }
                outcome => break outcome,
            }
        };
        self.log.push(format!("{decision:?} on agent {agent}, whose directory has {directory:?}"));
        if findings(&inputs, &contents).iter().any(|it| matches!(it, Finding::Denied(_))) {
            updated.warnings.missing_permission = Some("key:read".to_owned());
            self.expected = Expected::Warned;
        }
        match decision {
            SearchDecision::Copy(source) => Ok((Some(place_of(source)), updated)),
            SearchDecision::Use | SearchDecision::UseAfterReset => Ok((None, updated)),
            _ => {
                self.is_held |= matches!(decision, SearchDecision::Hold(_));
                Err(Stop::Failed)
            }
        }
    }

    /// Copies a state to the configured backend, by the rules of `terraform state push`.
    fn copy(&mut self, source: Place) -> Result<(), Stop> {
        let mut state = self.states[&source].clone();
        match self.states.get(&self.configured).filter(|it| !it.resources.is_empty()) {
            Some(existing) if existing.version.lineage != state.version.lineage => return Err(Stop::Failed),
            Some(existing) if existing.version.serial > state.version.serial || *existing == state => return Ok(()),
            Some(existing) if existing.version.serial == state.version.serial => return Err(Stop::Failed),
            _ => {}
        }
        state.version.serial += u64::from(self.configured != Place::Cluster);
        self.states.insert(self.configured, state);
        Ok(())
    }

    fn run(&mut self, agent: usize, destroys: bool) -> Result<(), Stop> {
        let (place, access) = (self.configured, self.configured.access());
        let (source, mut record) = self.search(agent)?;
        if self.is_consul_denied && matches!(place, Place::Cts | Place::Consul) {
            return Err(Stop::Failed);
        }
        if place != Place::Cluster && !self.states.contains_key(&place) {
            let workspace = self.new_state(0);
            self.states.insert(place, workspace);
        }
        self.may_fail("init")?;
        let earlier_version = source.and_then(|it| Some(self.states.get(&it)?.version.clone()));
        let earlier_version = earlier_version.into_iter().chain(self.record.version().cloned()).collect::<Vec<_>>();
        if let Some(source) = source {
            if self.expected == Expected::Configured {
                return Err(Stop::Violation(format!("copied from {source:?} after a dismissal")));
            }
            if !self.record.is_located_at(&access) {
                self.record.record_copy();
            }
            self.copy(source)?;
            self.may_fail("the copy").inspect_err(|_| self.has_unrecorded_copy = true)?;
        }
        let found = self.states.get(&place).cloned();
        // An empty name continues any lineage that an earlier destroy left in its backend.
        self.has_diverged |= source.is_none()
            && !self.record.is_located_at(&access)
            && found.as_ref().is_some_and(|it| it.resources.is_empty() && it.version.serial > 1);
        record.record_used(&access);
        if let Some(found) = found.as_ref().filter(|_| place != Place::Cluster)
            && (source.is_some() || record.version().is_none() && record.may_have_old_copies())
        {
            record.record_written(&access, found.version.clone());
        }
        (self.record, self.is_held) = (record, false);
        self.check(found.as_ref(), &earlier_version)?;
        self.may_fail("the record")?;
        if source == Some(Place::Cluster) {
            self.migrated_out = self.states.remove(&Place::Cluster).map(|it| it.version);
            self.may_fail("leaving the cluster")?;
        }
        self.directories[agent] = Some(place);
        self.may_fail("the plan")?;
        self.apply(found, destroys)
    }

    /// Checks the state that a run is about to plan with. A diverged copy counts if it succeeds an `earlier` version.
    fn check(&mut self, found: Option<&Stored>, earlier: &[StateVersion]) -> Result<(), Stop> {
        let resources = found.map_or_default(|it| it.resources.clone());
        let is_newer = found.is_some_and(|found| earlier.iter().any(|it| found.version.is_same_or_newer(it)));
        match &self.expected {
            Expected::Exactly(expected) if *expected != resources && !(self.has_diverged && is_newer) => {
                return Err(Stop::Violation(format!("found {resources:?} instead of {expected:?}")));
            }
            Expected::Warned if self.record.warnings != SearchWarnings::default() && resources.is_empty() => {}
            _ if self.states.contains_key(&Place::Cluster) && self.configured != Place::Cluster => {
                // The cluster's version is the state until the run has deleted it.
            }
            _ => self.expected = Expected::Exactly(resources),
        }
        Ok(())
    }

    fn apply(&mut self, found: Option<Stored>, destroys: bool) -> Result<(), Stop> {
        let mut state = found.unwrap_or_else(|| self.new_state(0));
        state.version.serial += 1;
        state.resources = (!destroys).then(|| self.next()).into_iter().collect();
        self.log.push(if destroys { "destroyed" } else { "applied" }.to_owned());
        self.expected = Expected::Exactly(state.resources.clone());
        self.states.insert(self.configured, state.clone());
        self.may_fail("the apply").inspect_err(|_| self.has_diverged |= self.has_unrecorded_copy)?;
        if self.configured == Place::Cluster {
            self.record.applied_version = Some(state.version.serial);
        } else {
            self.record.record_written(&self.configured.access(), state.version);
        }
        if destroys {
            self.record.record_destroyed();
        }
        Ok(())
    }

    /// Makes random moves. Then ends all faults, and requires a run at the recorded place to succeed.
    fn play(&mut self) -> Result<(), String> {
        for _ in 0..MOVES {
            if let Err(Stop::Violation(text)) = self.make_move() {
                return Err(text);
            }
        }
        (self.has_faults, self.is_consul_denied) = (false, false);
        let recorded = Place::ALL.into_iter().find(|it| self.record.location() == Some(&it.access().location));
        let current = self.states.contains_key(&Place::Cluster).then_some(Place::Cluster);
        let Some(place) = current.or(recorded) else { return Ok(()) };
        self.configured = place;
        self.run(0, false).map_err(|stop| match stop {
            Stop::Violation(text) => text,
            Stop::Failed => "the task cannot run at its recorded place".to_owned(),
        })
    }
}

#[test]
fn a_run_finds_exactly_the_resources_of_its_name_after_any_moves() {
    let mut unseen = BTreeSet::from([
        "Copy(Cluster)",
        "Copy(Consul)",
        "Copy(Directory)",
        "Copy(Recorded)",
        "Hold(OldCopy)",
        "Hold(Unreachable)",
        "Fail(RecordedStateUnreadable",
        "CTS runs again",
        "dismiss",
        "dropped",
        "kept",
        "move within the backend",
    ]);
    for seed in 0..SEEDS {
        let mut world = World::new(seed, false);
        if let Err(violation) = world.play() {
            panic!("seed {seed}: {violation}\n{world:#?}");
        }
        unseen.retain(|event| !world.log.iter().any(|line| line.starts_with(event)));
    }
    assert!(unseen.is_empty(), "no seed reaches {unseen:?}");
}

#[test]
fn an_old_copy_returns_if_a_deleted_state_leaves_no_record() {
    assert!((0..SEEDS).any(|seed| World::new(seed, true).play().is_err_and(|it| it.starts_with("found"))));
}
