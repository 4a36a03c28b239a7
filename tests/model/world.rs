//! The `stateright` model: the agents, all messages ever sent, and the observed history.
//!
//! A sent message stays deliverable forever, so loss, delay, reordering and duplication need no extra actions. States
//! share agents, and a state's fingerprint combines the agents' fingerprints.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_proto::WriteVersion;
use quorate_proto::message::{Body, VOTERS_KEY, Voter};
use stateright::{Model, Property};

use crate::config::{Clocks, Config, DriverBug, KINDS, Kind, instance, member};
use crate::consul::Consul;
use crate::host::Host;
use crate::input::{Envelope, Fact, Input, Step, hash64};
use crate::invariants::Invariants;
use crate::memo::Memo;
use crate::script;

#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) hosts: Vec<Arc<Host>>,
    /// The sent messages, sorted by hash and deduplicated.
    pub(crate) net: Arc<Vec<Arc<Envelope>>>,
    pub(crate) invariants: Arc<Invariants>,
    invariants_hash: u64,
    pub(crate) consul: Arc<Consul>,
    consul_hash: u64,
    pub(crate) event_counts: [u8; KINDS],
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for host in &self.hosts {
            host.hash.hash(state);
        }
        let sum = self.net.iter().fold(0u64, |sum, envelope| sum.wrapping_add(envelope.hash));
        (sum, self.invariants_hash, self.consul_hash, self.event_counts).hash(state);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        hash64(self) == hash64(other)
    }
}

impl State {
    pub(crate) fn set_consul(&mut self, consul: Consul) {
        self.consul = Arc::new(consul);
        self.consul_hash = Consul::hash(&self.consul);
    }
}

#[derive(Clone)]
pub(crate) enum Action {
    One(usize, Input, Option<Kind>),
    /// Time advances for all agents.
    Pass,
    /// The external register executes the pending request at this index.
    Serve(usize),
}

impl PartialEq for Action {
    fn eq(&self, other: &Self) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

impl std::fmt::Debug for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Pass => write!(f, "a step of time"),
            Self::Serve(number) => write!(f, "Consul does request {number}"),
            Self::One(agent, Input::Message(envelope), _) => {
                let from = crate::config::agent_at(envelope.from).map_or(0, |from| from + 1);
                write!(f, "n{} gets from n{from}: {:?}", agent + 1, BodySummary(&envelope.message.body))
            }
            Self::One(agent, input, _) => write!(f, "n{} {input:?}", agent + 1),
        }
    }
}

/// A message in a trace.
struct BodySummary<'a>(&'a Body);

impl std::fmt::Debug for BodySummary<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = format!("{:?}", self.0);
        let short: String = text.chars().take(110).collect();
        f.write_str(&short)
    }
}

pub(crate) struct World {
    pub(crate) config: Config,
    pub(crate) memo: Memo,
    /// The number of generated states, including duplicates.
    generated: AtomicUsize,
    /// For each expected state, the number of states generated when it was first reached.
    first_seen: BTreeMap<&'static str, OnceLock<usize>>,
}

/// The invariants that are always checked.
pub(crate) const INVARIANTS: [&str; 15] =
    ["I1", "I2", "I3", "I4", "I5", "I6", "I8", "I9", "I10", "I11", "I16", "I-witness", "R1", "R5", R_ALONE];
/// An agent that forms a quorum alone must be the only one listed in the external register.
pub(crate) const R_ALONE: &str = "R-alone";

pub(crate) const LEADER: &str = "a leader is elected";
pub(crate) const WRITE: &str = "a write is acknowledged";
pub(crate) const SUCCESSION: &str = "another leader follows";
pub(crate) const TRANSFER: &str = "leadership is handed over";
pub(crate) const PROMISED: &str = "a promise is on a disk";
pub(crate) const ACCEPTED: &str = "founders are accepted";
pub(crate) const BOOTSTRAPPED: &str = "a cluster is founded";
pub(crate) const CHANGED: &str = "the voter set changes";
pub(crate) const CHANGED_TWICE: &str = "the voter set changes twice";
pub(crate) const ALONE: &str = "an agent decides alone";
pub(crate) const RUN: &str = "a run is journalled, and another after it";

fn always_property(invariant: &'static str) -> Property<World> {
    macro_rules! always {
        ($($name:literal)*) => {
            match invariant {
                $($name => Property::always($name, |_: &World, s: &State| !s.invariants.broken.contains($name)),)*
                _ => panic!("no invariant {invariant}"),
            }
        };
    }
    always!("I1" "I2" "I3" "I4" "I5" "I6" "I8" "I9" "I10" "I11" "I16" "I-witness" "R1" "R5" "R-alone")
}

fn sometimes_property(name: &'static str) -> Property<World> {
    let condition: fn(&World, &State) -> bool = match name {
        LEADER => |w, s| w.record_reached(LEADER, s.invariants.has_leader()),
        PROMISED => |w, s| w.record_reached(PROMISED, s.hosts.iter().any(|host| host.disk.promised.is_some())),
        ACCEPTED => {
            |w, s| w.record_reached(ACCEPTED, s.hosts.iter().any(|host| host.disk.bootstrap.accepted.is_some()))
        }
        WRITE => |w, s| w.record_reached(WRITE, s.invariants.has_acknowledged()),
        SUCCESSION => |w, s| w.record_reached(SUCCESSION, s.invariants.leaders() > 1),
        TRANSFER => |w, s| w.record_reached(TRANSFER, s.invariants.has_transferred && s.invariants.leaders() > 1),
        BOOTSTRAPPED => |w, s| w.record_reached(BOOTSTRAPPED, s.invariants.is_bootstrapped()),
        CHANGED => |w, s| w.record_reached(CHANGED, s.invariants.distinct_set_sizes() > 1),
        CHANGED_TWICE => |w, s| w.record_reached(CHANGED_TWICE, s.invariants.distinct_sets() > 2),
        ALONE => |w, s| {
            w.record_reached(
                ALONE,
                s.hosts.iter().any(|host| host.machine.consul_witness().is_some_and(|it| it.is_solo)),
            )
        },
        RUN => |w, s| w.record_reached(RUN, s.invariants.runs > 1),
        _ => panic!("no property {name}"),
    };
    Property::sometimes(name, condition)
}

impl World {
    pub(crate) fn new(config: Config) -> Self {
        let first_seen = config.sometimes.iter().map(|name| (*name, OnceLock::new())).collect();
        Self { config, memo: Memo::new(), generated: AtomicUsize::new(0), first_seen }
    }

    /// Records when an expected state is first reached. Returns `holds`.
    fn record_reached(&self, name: &str, holds: bool) -> bool {
        if holds && let Some(first) = self.first_seen.get(name) {
            first.get_or_init(|| self.generated.load(Ordering::Relaxed));
        }
        holds
    }

    /// The expected states that were reached, and how many states had been generated by then.
    pub(crate) fn reached(&self) -> Vec<(&'static str, usize)> {
        self.first_seen.iter().filter_map(|(name, first)| Some((*name, *first.get()?))).collect()
    }

    /// Applies the result of a step to the state.
    pub(crate) fn apply_step(&self, state: &mut State, agent: usize, step: &Step) {
        if !step.sent.is_empty() {
            let new_messages =
                step.sent.iter().filter(|e| state.net.binary_search_by_key(&e.hash, |had| had.hash).is_err());
            let new_messages: Vec<_> = new_messages.cloned().collect();
            if !new_messages.is_empty() {
                let mut net = (*state.net).clone();
                net.extend(new_messages);
                net.sort_unstable_by_key(|envelope| envelope.hash);
                state.net = Arc::new(net);
            }
        }
        if !step.requests.is_empty() {
            state.set_consul(state.consul.with_requests(agent, &step.requests));
        }
        let mut invariants = None;
        if !step.facts.is_empty() {
            let mut next = (*state.invariants).clone();
            for fact in &step.facts {
                let on_disk = || on_disk(&state.hosts);
                next.observe(agent, fact, &on_disk);
                if let Fact::Promised { epoch } = fact
                    && !self.may_promise(state, agent, epoch.0)
                {
                    next.broken.insert("R5");
                }
            }
            invariants = Some(next);
        }
        state.hosts[agent] = Arc::clone(&step.host);
        for broken in [self.overlap_violation(state), alone_violation(state)].into_iter().flatten() {
            invariants.get_or_insert_with(|| (*state.invariants).clone()).broken.insert(broken);
        }
        if let Some(invariants) = invariants {
            state.invariants_hash = hash64(&invariants);
            state.invariants = Arc::new(invariants);
        }
    }

    /// Whether a majority has agreed to the pre-claim for this epoch (R5).
    fn may_promise(&self, state: &State, agent: usize, epoch: u64) -> bool {
        if self.config.skips_pre_claims || self.config.voters != self.config.agents || !self.config.prefix.is_empty() {
            return true; // The voters change, or messages were discarded.
        }
        let pre_grants = state.net.iter().filter(|envelope| {
            envelope.to == agent && matches!(envelope.message.body, Body::PreGrant { epoch: e, .. } if e.0 == epoch)
        });
        let pre_grants: BTreeSet<_> = pre_grants.map(|envelope| &envelope.message.header.from.id).collect();
        pre_grants.len() + 1 > self.config.voters / 2
    }

    /// Detects overlapping windows (I6) and overlapping runs (I9).
    fn overlap_violation(&self, state: &State) -> Option<&'static str> {
        if matches!(self.config.clocks, Clocks::Free { .. }) {
            return None;
        }
        // During a time step, only some of the clocks have advanced.
        let together = state.hosts.windows(2).all(|pair| pair[0].steps == pair[1].steps);
        if !together {
            return None;
        }
        let open = state.hosts.iter().filter(|host| host.lease_epoch.is_some()).count();
        let alive: usize = state.hosts.iter().map(|host| host.runs_alive()).sum();
        match (open > 1, alive > 1) {
            (true, _) => Some("I6"),
            (_, true) => Some("I9"),
            _ => None,
        }
    }

    fn inputs(&self, state: &State, agent: usize, host: &Host, actions: &mut Vec<Action>) {
        let config = &self.config;
        let mut add_action = |input: Input, kind: Option<Kind>| {
            if kind.is_none_or(|kind| state.event_counts[kind as usize] < config.limits[kind as usize]) {
                actions.push(Action::One(agent, input, kind));
            }
        };
        if !host.pending.is_empty() {
            add_action(Input::Persisted, None);
        }
        match config.clocks {
            Clocks::Free { each } if host.steps < each && config.ticks >> agent & 1 == 1 => {
                add_action(Input::Pass { wakes: true }, Some(Kind::Tick));
            }
            Clocks::Bound { .. } if host.asleep => add_action(Input::Wake, None),
            _ => {}
        }
        if config.crashes >> agent & 1 == 1 {
            add_action(Input::Crash, Some(Kind::Crash));
            add_action(Input::LoseDisk, Some(Kind::LoseDisk));
        }
        if host.active.is_some() {
            add_action(Input::Propose(state.event_counts[Kind::Propose as usize] + 1), Some(Kind::Propose));
            add_action(Input::StepDown, Some(Kind::StepDown));
            for other in 0..config.agents {
                add_action(Input::Remove(other), Some(Kind::Remove));
            }
        }
        if host.may_finish_transfer(config.bug) {
            add_action(Input::RunsStopped, None);
        }
        for (who, sees) in &config.later_views {
            if *who == agent {
                let instances = state.hosts.iter().map(|host| host.instance).collect();
                add_action(Input::Advise { sees: *sees, instances }, Some(Kind::Advise));
            }
        }
        if config.runs {
            if host.may_start() {
                add_action(Input::StartRun, Some(Kind::Run));
            }
            for (number, guardian) in host.guardians.iter().enumerate() {
                let interrupted = guardian.run.as_ref().is_some_and(|run| run.kill_at.is_some());
                if interrupted {
                    add_action(Input::RunDies(number), None);
                } else if guardian.run.is_some() {
                    add_action(Input::RunEnds, None);
                }
                let may_release = guardian.run.is_none() || config.bug == DriverBug::EarlyRelease;
                if !guardian.is_agent_alive && guardian.release.is_some() && may_release {
                    add_action(Input::SendRelease(number), None);
                }
                let may_notify = !guardian.is_agent_alive || config.bug == DriverBug::EarlyDeath;
                if guardian.run.is_some() && guardian.lease_ended.is_some() && may_notify {
                    add_action(Input::TellOfDeath(number), None);
                }
            }
        }
    }
}

/// See [`R_ALONE`].
fn alone_violation(state: &State) -> Option<&'static str> {
    let is_alone = |host: &&Arc<Host>| host.machine.consul_witness().is_some_and(|it| it.is_solo);
    let alone: Vec<_> = state.hosts.iter().filter(is_alone).collect();
    let unnamed = alone.iter().any(|host| !state.consul.lists_only(host.id, &member(host.id)));
    (unnamed || alone.len() > 1).then_some(R_ALONE)
}

/// Returns the version of the voter set on each disk.
fn on_disk(hosts: &[Arc<Host>]) -> BTreeMap<Voter, WriteVersion> {
    let held = |host: &Arc<Host>| {
        let (version, _) = host.disk.registers.get(VOTERS_KEY)?;
        Some((Voter { id: member(host.id), instance: instance(host.id, host.instance) }, *version))
    };
    hosts.iter().filter_map(held).collect()
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let config = &self.config;
        let start = |fast: &u8| {
            let steps: Vec<Step> =
                (0..config.agents).map(|agent| Host::start(config, agent, fast >> agent & 1 == 1)).collect();
            let mut state = State {
                hosts: steps.iter().map(|step| Arc::clone(&step.host)).collect(),
                net: Arc::default(),
                invariants: Arc::default(),
                invariants_hash: 0,
                consul: Arc::new(Consul::new(config.split)),
                consul_hash: 0,
                event_counts: [0; KINDS],
            };
            for (agent, step) in steps.iter().enumerate() {
                self.apply_step(&mut state, agent, step);
            }
            if config.prefix.is_empty() { state } else { script::play(self, state, &config.prefix) }
        };
        config.fast.iter().map(start).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // Violating a per-agent rule (R1, R5) does not stop the search, so that it can reach the invariant violation.
        let stops_search = |broken: &&str| broken.starts_with('I') || self.config.stop_on_rule_violation;
        if state.invariants.broken.iter().any(stops_search) {
            return;
        }
        for (agent, host) in state.hosts.iter().enumerate() {
            self.inputs(state, agent, host, actions);
        }
        for envelope in state.net.iter().filter(|envelope| self.config.dead >> envelope.to & 1 == 0) {
            actions.push(Action::One(envelope.to, Input::Message(Arc::clone(envelope)), None));
        }
        actions.extend((0..state.consul.requests.len()).map(Action::Serve));
        for (agent, boot, id, answer) in &state.consul.responses {
            let answer = Input::Answer { boot: *boot, id: *id, answer: answer.clone() };
            actions.push(Action::One(*agent, answer, None));
        }
        let time = matches!(self.config.clocks, Clocks::Bound { .. });
        if time && state.event_counts[Kind::Tick as usize] < self.config.limits[Kind::Tick as usize] {
            actions.push(Action::Pass);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::One(agent, input, kind) => {
                let step = self.memo.step(&last.hosts[agent], &input, &self.config)?;
                if step.host.machine.epoch().0 > self.config.max_epoch {
                    return None;
                }
                self.apply_step(&mut state, agent, &step);
                if let Some(kind) = kind {
                    state.event_counts[kind as usize] += 1;
                }
            }
            Action::Serve(number) => {
                state.set_consul(last.consul.serve(number));
                if let Some(broken) = alone_violation(&state) {
                    let mut invariants = (*state.invariants).clone();
                    invariants.broken.insert(broken);
                    (state.invariants_hash, state.invariants) = (hash64(&invariants), Arc::new(invariants));
                }
            }
            Action::Pass => {
                let Clocks::Bound { lazy } = self.config.clocks else { return None };
                for (agent, host) in last.hosts.iter().enumerate() {
                    let input = Input::Pass { wakes: lazy >> agent & 1 == 0 };
                    if let Some(step) = self.memo.step(host, &input, &self.config) {
                        if step.host.machine.epoch().0 > self.config.max_epoch {
                            return None;
                        }
                        self.apply_step(&mut state, agent, &step);
                    }
                }
                state.event_counts[Kind::Tick as usize] += 1;
            }
        }
        self.generated.fetch_add(1, Ordering::Relaxed);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = INVARIANTS.into_iter().map(always_property);
        always.chain(self.config.sometimes.iter().copied().map(sometimes_property)).collect()
    }
}
