//! Bootstrap: how N new agents agree once on the initial voters (docs/internals/protocol.md, F1 to F6).
//!
//! A new agent sends its bootstrap settings to all agents that it knows. Once it sees all its seeds and enough new
//! agents for `expect`, all with the same cluster name, `expect` and seed list, it persists its acceptance of a
//! proposal. The proposal is a pure function of the agent's view, so equal views yield equal proposals. The cluster is
//! formed when **all** initial voters have accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Proposal, VOTERS_KEY, Value, Voter, Voters};
use quorate_proto::{ClusterId, Epoch, Instance, MemberId, Seq, WriteVersion};

use crate::Now;
use crate::collections::Collect as _;
use crate::durable::{BootstrapRecord, Change, Durable};
use crate::leadership::election::succession::Succession;
use crate::leadership::node::{AfterPersist, Node};
use crate::leadership::{Rule, witness};
use crate::output::Event;
use crate::settings::{LeadershipMode, Settings};

/// How often a new agent sends its bootstrap settings.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(300);

/// How long the settings received from a new agent remain valid.
const BOOTSTRAP_TTL: Duration = Duration::from_secs(3);

/// How long the initial voters may take to join (F2), and then to accept (F5), before the operator gets advice.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The advice while a seed is missing (F2).
const MISSING_SEED_HINT: &str = "a new cluster waits for every address in `join`: if a machine was replaced or permanently \
    removed, correct `join` on all agents and restart them";

/// Why an agent with `contacts` proposes nothing.
const JOIN_ONLY_REASON: &str =
    "waiting to join a running cluster: an agent with `contacts` bootstraps a new one only with -paused";

/// The alarm key prefix for a member of another cluster, followed by its ID.
pub(crate) const OTHER_CLUSTER_ALARM: &str = "cluster:";

/// The alarm key prefix for an ID that two new agents use.
const DUPLICATE_ALARM: &str = "duplicate:";

/// The version of the initial voter set, which is below every epoch and identical on every initial voter.
const BOOTSTRAP_VERSION: WriteVersion = WriteVersion { epoch: Epoch(0), seq: Seq(1) };

/// The seed hash suffix that requests a paused cluster.
const PAUSED_SUFFIX: &[u8; 6] = b"paused";

fn with_paused_suffix(mut seeds_hash: [u8; 16]) -> [u8; 16] {
    seeds_hash[16 - PAUSED_SUFFIX.len()..].copy_from_slice(PAUSED_SUFFIX);
    seeds_hash
}

/// Returns a cluster's permanent ID: the hash of its bootstrap proposal.
fn cluster_id(proposal: &Proposal) -> ClusterId {
    let bytes = quorate_proto::codec::encode(proposal).unwrap_or_default();
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..16]);
    ClusterId(id)
}

/// Raises an alarm for as long as two new agents send bootstrap messages with this ID. Neither is a voter yet, so
/// neither is stopped. The first text stays, because a third duplicate would change it with every message.
pub(super) fn report_duplicate(node: &mut Node, id: &MemberId, agents: &str, now: Now) {
    let key = format!("{DUPLICATE_ALARM}{id}");
    if !node.outputs.alarms.contains_key(&key) {
        node.outputs.alarm(&key, format!("{agents}: restart one with a unique `id` and an empty data directory"));
    }
    node.outputs.alarm_expiry.insert(key, now.mono + BOOTSTRAP_TTL);
}

/// The fields of [`Body::Found`].
#[derive(Debug, Clone)]
pub(crate) struct BootstrapMessage {
    pub(crate) name: String,
    pub(crate) expect: u16,
    pub(crate) seeds_hash: [u8; 16],
    pub(crate) accepted: Option<Proposal>,
    pub(crate) acceptances: Vec<MemberId>,
}

#[derive(Debug, Clone, Hash)]
struct BootstrapPeer {
    instance: Instance,
    /// The address that its message came from. Addresses from gossip must not decide who is a seed.
    addr: SocketAddr,
    expect: u16,
    seeds_hash: [u8; 16],
    accepted: Option<Proposal>,
    seen_at: Duration,
}

/// Why this agent has no proposal.
enum NoProposal {
    /// Agents are missing, as they are for a moment in every bootstrap.
    Incomplete(String),
    /// The agents' settings rule out a proposal with this agent.
    RuledOut(String),
}

/// The bootstrap state, which is not needed once the cluster is formed.
#[derive(Debug, Clone, Hash)]
pub(crate) struct BootstrapMachine {
    name: String,
    expect: u16,
    seeds: Seeds,
    /// Whether this agent only joins an existing cluster. Configured `contacts` imply that one exists, even if new
    /// agents now have the seed addresses. Only a restore replaces it.
    is_join_only: bool,
    record: BootstrapRecord,
    acceptances: Acceptances,
    new_peers: BTreeMap<MemberId, BootstrapPeer>,
    next_send: Option<Duration>,
    wait_reason: String,
    logged_reason: String,
    /// When the log starts to list the missing agents, and the operator gets advice.
    overdue_at: Duration,
    join_requested_at: Option<Duration>,
}

/// The acceptances of the proposal that this agent has accepted.
#[derive(Debug, Clone, Hash)]
struct Acceptances {
    members: BTreeSet<MemberId>,
    is_durable: bool,
    accepted_at: Option<Duration>,
}

/// The configured seeds and their resolved addresses.
#[derive(Debug, Clone, Hash)]
struct Seeds {
    names: Vec<String>,
    hash: [u8; 16],
    /// The addresses of each seed. A name with several addresses is only a contact, not a seed.
    addresses: BTreeMap<String, Vec<SocketAddr>>,
    local_addr: Option<SocketAddr>,
}

impl BootstrapMachine {
    /// Whether the seed at this address is this agent. Some systems resolve the local hostname to a loopback address
    /// (Debian uses 127.0.1.1).
    fn is_local_address(&self, addr: SocketAddr) -> bool {
        let is_loopback_alias = |local_addr: SocketAddr| {
            addr.ip().is_loopback() && !local_addr.ip().is_loopback() && addr.port() == local_addr.port()
        };
        self.seeds.local_addr.is_some_and(|local_addr| local_addr == addr || is_loopback_alias(local_addr))
    }

    pub(crate) fn new(settings: &Settings, durable: &Durable) -> Self {
        let mut hasher = blake3::Hasher::new();
        for seed in &settings.seeds {
            hasher.update(&(seed.len() as u64).to_le_bytes());
            hasher.update(seed.as_bytes());
        }
        let mut seeds_hash = [0; 16];
        seeds_hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        let has_accepted = durable.bootstrap.accepted.is_some();
        Self {
            name: settings.name.clone(),
            expect: settings.expect,
            seeds: Seeds {
                names: settings.seeds.clone(),
                hash: if settings.bootstraps_paused { with_paused_suffix(seeds_hash) } else { seeds_hash },
                addresses: BTreeMap::new(),
                local_addr: None,
            },
            is_join_only: !settings.contacts.is_empty() && !settings.bootstraps_paused,
            record: durable.bootstrap.clone(),
            acceptances: Acceptances {
                members: has_accepted.then(|| durable.id.clone()).into_iter().collect_set(),
                is_durable: has_accepted,
                accepted_at: None,
            },
            new_peers: BTreeMap::new(),
            next_send: None,
            wait_reason: String::new(),
            logged_reason: String::new(),
            overdue_at: Duration::ZERO,
            join_requested_at: None,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.next_send.map(|at| (at, "bootstrap retry"))
    }

    /// Returns what bootstrap is waiting for, or `None` once it is complete.
    pub(crate) fn reason(&self) -> Option<String> {
        self.next_send.is_some().then(|| self.wait_reason.clone())
    }

    /// Sets the addresses of the configured seeds, and the local gossip address.
    pub(crate) fn handle_seeds(&mut self, seeds: BTreeMap<String, Vec<SocketAddr>>, local_addr: SocketAddr) {
        self.seeds.addresses = seeds;
        self.seeds.local_addr = Some(local_addr);
    }

    /// Whether an initial voter requested that the cluster start paused. In `alive` mode, each agent decides for
    /// itself.
    pub(crate) fn was_bootstrapped_paused(&self) -> bool {
        let formed = self.record.formed.as_ref();
        formed.map_or(&self.seeds.hash, |proposal| &proposal.seeds_hash).ends_with(PAUSED_SUFFIX)
    }

    fn warn_if_not_paused(&self) {
        if self.seeds.hash.ends_with(PAUSED_SUFFIX) && !self.was_bootstrapped_paused() {
            tracing::warn!(
                "-paused has no effect, because the cluster was bootstrapped without it: use `quorate pause`"
            );
        }
    }

    /// Starts bootstrap when the process starts.
    pub(crate) fn begin(&mut self, node: &mut Node, now: Now) {
        if node.is_formed() {
            return self.warn_if_not_paused();
        }
        if node.voting.mode == LeadershipMode::Alive {
            let id = crate::settings::alive_cluster_id(&self.name);
            let changes = vec![Change::Cluster(id)];
            node.acceptor.durable.cluster = Some(id);
            node.persist(changes, vec![AfterPersist::Formed], now);
            return;
        }
        self.next_send = Some(now.mono);
        self.overdue_at = now.mono + STUCK_AFTER;
    }

    pub(crate) fn advance(&mut self, node: &mut Node, succession: &mut Succession, now: Now) {
        let Some(send_at) = self.next_send else { return };
        self.new_peers.retain(|_, peer| now.mono < peer.seen_at + BOOTSTRAP_TTL);
        if self.record.accepted.is_none() {
            match self.candidate_proposal(node, now) {
                Ok(proposal) => self.accept(node, proposal, now),
                Err(cause) => self.report_wait(&cause, now),
            }
        } else {
            self.check_formed(node, succession, now);
            self.explain_acceptance(now);
        }
        if self.next_send.is_some() && now.mono >= send_at {
            self.next_send = Some(now.mono + BOOTSTRAP_INTERVAL);
            let body = self.bootstrap_body();
            for addr in self.targets(node) {
                node.send(addr, body.clone());
            }
        }
    }

    fn report_wait(&mut self, cause: &NoProposal, now: Now) {
        let (NoProposal::Incomplete(reason) | NoProposal::RuledOut(reason)) = cause;
        let line = match cause {
            NoProposal::Incomplete(_) if now.mono < self.overdue_at => "bootstrapping: waiting for the initial agents",
            _ => reason,
        };
        if line != self.logged_reason {
            tracing::info!("{line}");
            line.clone_into(&mut self.logged_reason);
        }
        self.wait_reason.clone_from(reason);
    }

    fn targets(&self, node: &Node) -> BTreeSet<SocketAddr> {
        let seeds = self.seeds.addresses.values().flatten().copied();
        node.peer_addrs().into_iter().chain(seeds).filter(|addr| !self.is_local_address(*addr)).collect_set()
    }

    fn bootstrap_body(&self) -> Body {
        let f = self;
        let accepted = f.record.accepted.clone().filter(|_| f.acceptances.is_durable);
        let acceptances = if accepted.is_some() { f.acceptances.members.iter().cloned().collect() } else { Vec::new() };
        Body::Found { name: f.name.clone(), expect: f.expect, seeds_hash: f.seeds.hash, accepted, acceptances }
    }

    /// Proposes all seeds plus the lowest other new IDs, up to N (F2). The error describes what is missing.
    fn candidate_proposal(&self, node: &Node, now: Now) -> Result<Proposal, NoProposal> {
        if self.is_join_only {
            return Err(NoProposal::RuledOut(JOIN_ONLY_REASON.to_owned()));
        }
        let f = self;
        let me = &node.me;
        let duplicate = node.outputs.alarms.keys().find_map(|key| key.strip_prefix(DUPLICATE_ALARM));
        let mut candidates: BTreeMap<&MemberId, Instance> = BTreeMap::from([(&me.id, me.instance)]);
        let mut problems = Vec::new();
        for (id, peer) in &f.new_peers {
            if peer.expect != f.expect {
                problems.push(format!("{id} was started with expect = {}, this one with {}", peer.expect, f.expect));
            } else if with_paused_suffix(peer.seeds_hash) != with_paused_suffix(f.seeds.hash) {
                problems.push(format!(
                    "{id} was started with a different join list; all initial voters need the same list"
                ));
            } else {
                candidates.insert(id, peer.instance);
            }
        }
        let mut voters: BTreeMap<MemberId, Instance> = BTreeMap::new();
        let mismatch_count = problems.len();
        for seed in &f.seeds.names {
            let addrs = f.seeds.addresses.get(seed).map_or(&[][..], Vec::as_slice);
            let [addr] = addrs else {
                if addrs.is_empty() {
                    let step = if seed.parse::<SocketAddr>().is_ok() { "joined" } else { "been resolved" };
                    problems.push(format!("the seed {seed} has not {step} yet"));
                }
                continue; // Several addresses: a contact, not a seed.
            };
            let is_at_seed = |id: &&MemberId| {
                if **id == me.id {
                    f.is_local_address(*addr)
                } else {
                    f.new_peers.get(*id).is_some_and(|peer| peer.addr == *addr)
                }
            };
            match candidates.iter().find(|(id, _)| is_at_seed(id)) {
                Some((id, instance)) => {
                    voters.insert((*id).clone(), *instance);
                }
                // The seed has other settings, which is already listed as a problem.
                None if f.new_peers.iter().any(|(id, peer)| peer.addr == *addr && !candidates.contains_key(id)) => {}
                None if node.enforces(Rule::SeedsInProposal) => {
                    problems.push(format!("the seed {seed} has not joined yet"));
                }
                None => {}
            }
        }
        if problems.len() > mismatch_count {
            let hint = (now.mono >= f.overdue_at).then(|| MISSING_SEED_HINT.to_owned());
            problems.extend(duplicate.map(|id| format!("{id} is a duplicate ID")).or(hint));
        }
        if !problems.is_empty() {
            let reason = format!("bootstrapping: {}", problems.join("; "));
            return Err(if mismatch_count == 0 {
                NoProposal::Incomplete(reason)
            } else {
                NoProposal::RuledOut(reason)
            });
        }
        let expected = usize::from(f.expect);
        for (id, instance) in candidates {
            if voters.len() < expected {
                voters.entry(id.clone()).or_insert(instance);
            }
        }
        if voters.len() != expected {
            let reason = format!("bootstrapping: {} of {expected} expected agents have joined", voters.len());
            return Err(NoProposal::Incomplete(reason));
        }
        let voters: Vec<Voter> = voters.into_iter().map(|(id, instance)| Voter { id, instance }).collect();
        if !voters.iter().any(|v| v.id == me.id && v.instance == me.instance) {
            let reason = "bootstrapping: enough other agents are forming the cluster; this one will join it";
            return Err(NoProposal::RuledOut(reason.to_owned()));
        }
        witness::check_initial_voters(node, &voters).map_err(NoProposal::RuledOut)?;
        let mut seed_hashes = voters.iter().filter_map(|voter| Some(f.new_peers.get(&voter.id)?.seeds_hash));
        let seeds_hash = seed_hashes.find(|seeds| seeds.ends_with(PAUSED_SUFFIX)).unwrap_or(f.seeds.hash);
        Ok(Proposal { name: f.name.clone(), expect: f.expect, seeds_hash, bootstrap_voters: voters })
    }

    /// Accepts a proposal, which a data directory does only once (F3).
    fn accept(&mut self, node: &mut Node, proposal: Proposal, now: Now) {
        let names: Vec<&str> = proposal.bootstrap_voters.iter().map(|v| v.id.as_str()).collect();
        node.outputs
            .event(Event::Bootstrap { text: format!("accepted {} as the initial voter set", names.join(", ")) });
        self.record.accepted = Some(proposal);
        self.acceptances.accepted_at = Some(now.mono);
        let record = self.record.clone();
        node.acceptor.durable.bootstrap = record.clone();
        node.persist(vec![Change::Bootstrap(record)], vec![AfterPersist::Accepted], now);
    }

    pub(crate) fn handle_accepted(&mut self, node: &Node, now: Now) {
        self.acceptances.is_durable = true;
        self.acceptances.members.insert(node.me.id.clone());
        self.next_send = self.next_send.map(|_| now.mono);
    }

    pub(crate) fn handle_bootstrap(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        message: BootstrapMessage,
        now: Now,
    ) {
        if message.name != self.name || node.voting.mode == LeadershipMode::Alive {
            return;
        }
        if let Some(proposal) = self.record.formed.clone() {
            node.send(addr, Body::Formed { proposal });
            return;
        }
        let is_same_proposal = message.accepted.is_some() && message.accepted == self.record.accepted;
        if is_same_proposal && self.acceptances.is_durable {
            self.acceptances.members.extend(message.acceptances);
            self.acceptances.members.insert(from.id.clone());
        }
        if let Some(other) = self.new_peers.get(&from.id).filter(|it| it.instance != from.instance && it.addr != addr) {
            let text = format!("the agents at {} and {addr} use the same ID, {}", other.addr, from.id);
            report_duplicate(node, &from.id, &text, now);
        }
        let peer = BootstrapPeer {
            instance: from.instance,
            addr,
            expect: message.expect,
            seeds_hash: message.seeds_hash,
            accepted: message.accepted,
            seen_at: now.mono,
        };
        self.new_peers.insert(from.id.clone(), peer);
    }

    /// Forms the cluster once all N initial voters have accepted (F4).
    fn check_formed(&mut self, node: &mut Node, succession: &mut Succession, now: Now) {
        let Some(proposal) = self.record.accepted.clone() else { return };
        if !self.acceptances.is_durable {
            return;
        }
        let has_accepted = |v: &&Voter| self.acceptances.members.contains(&v.id);
        let count = proposal.bootstrap_voters.iter().filter(has_accepted).count();
        let total = proposal.bootstrap_voters.len();
        let required = if node.enforces(Rule::UnanimousBootstrap) { total } else { total / 2 + 1 };
        if count >= required {
            self.form(node, succession, proposal, now);
        }
    }

    /// Explains what to do if an initial voter died or was wiped before all had accepted (F5).
    fn explain_acceptance(&mut self, now: Now) {
        let f = self;
        let Some(proposal) = &f.record.accepted else { return };
        let missing: Vec<&str> = proposal
            .bootstrap_voters
            .iter()
            .filter(|v| !f.acceptances.members.contains(&v.id))
            .map(|v| v.id.as_str())
            .collect();
        let mut text = format!("bootstrapping: waiting for {} to accept", missing.join(", "));
        if f.new_peers.values().any(|peer| peer.accepted.as_ref().is_some_and(|p| p != proposal)) {
            text.push_str("; another agent has accepted different initial voters");
        }
        let since = *f.acceptances.accepted_at.get_or_insert(now.mono);
        if now.mono > since + STUCK_AFTER {
            text.push_str(
                "; nothing has run yet: if it does not come back, stop all waiting agents, delete their data \
                 directories and start again",
            );
        }
        f.wait_reason = text;
    }

    /// Joins the sender's cluster. The name in the proposal is ignored, because only agents with the same cluster name
    /// can read each other's messages. That name dates from bootstrap: a single agent bootstraps under its own ID, and
    /// the cluster may have been renamed since.
    pub(crate) fn handle_formed(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        cluster: Option<ClusterId>,
        proposal: Proposal,
        now: Now,
    ) {
        let id_matches = cluster == Some(cluster_id(&proposal));
        if id_matches && self.next_send.is_some() && self.record.formed.is_none() {
            self.form(node, succession, proposal, now);
        }
    }

    /// Forms the cluster on an initial voter or a learner, with the proposal's voters.
    fn form(&mut self, node: &mut Node, succession: &mut Succession, proposal: Proposal, now: Now) {
        let cluster = cluster_id(&proposal);
        let voters = Voters(proposal.bootstrap_voters.clone());
        self.record.formed = Some(proposal);
        self.next_send = None;
        self.new_peers.clear();
        self.warn_if_not_paused();
        let record = self.record.clone();
        let value = quorate_proto::codec::encode(&voters).ok().map(Value::from);
        let mut changes = vec![Change::Bootstrap(record), Change::Cluster(cluster)];
        if node.acceptor.voters_version() < BOOTSTRAP_VERSION {
            changes.push(Change::Register { key: VOTERS_KEY.to_owned(), version: BOOTSTRAP_VERSION, value });
        }
        node.acceptor.apply(&changes);
        let voters = voters.0.into_iter().map(|v| v.id).collect();
        node.outputs.event(Event::Formed { voters });
        succession.begin(now);
        node.persist(changes, vec![AfterPersist::Formed], now);
    }

    pub(crate) fn handle_formed_durable(&mut self, node: &mut Node) {
        self.join_requested_at = None;
        let body = self.record.formed.clone().map(|proposal| Body::Formed { proposal });
        let Some(body) = body else { return };
        for addr in self.targets(node) {
            node.send(addr, body.clone());
        }
    }

    /// Requests the bootstrap proposal, which proves the cluster ID, from a member of a formed cluster.
    pub(crate) fn request_join(&mut self, node: &mut Node, addr: SocketAddr, now: Now) {
        if self.join_requested_at.is_none_or(|at| now.mono >= at + BOOTSTRAP_INTERVAL) {
            self.join_requested_at = Some(now.mono);
            let body = self.bootstrap_body();
            node.send(addr, body);
        }
    }

    /// Explains a split in which this agent is a single-voter cluster and an expected peer belongs to another cluster.
    /// This happens when an operator keeps the data of several single agents.
    pub(crate) fn explain_split(&self, node: &Node) -> Option<String> {
        if self.expect == 1 || node.voters().len() != 1 {
            return None;
        }
        let mut foreign_members = node.outputs.alarms.keys().filter_map(|key| key.strip_prefix(OTHER_CLUSTER_ALARM));
        let other = foreign_members.find(|id| MemberId::new(*id).is_ok_and(|id| node.peers.is_member_live(&id)))?;
        Some(format!(
            "this agent and {other} were started with data of different clusters, so each is the leader of \
             its own cluster and runs the tasks; stop one of them, delete its data directory and restart it \
             so that it joins the other"
        ))
    }
}
