//! Founding: how N fresh agents agree once on who votes (docs/protocol.md, F1 to F6).
//!
//! A new agent sends its founding settings to all agents that it knows. When it sees all its seeds, and enough new
//! agents for `expect`, all with the same cluster name, number and seed list, it stores its acceptance of a proposal.
//! The proposal is a pure function of what the agent sees, so equal views give equal proposals. The cluster is formed
//! when **all** founders have accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Proposal, VOTERS_KEY, Value, Voter, Voters};
use quorate_proto::{ClusterId, Epoch, Instance, MemberId, Seq, Stamp};

use crate::Now;
use crate::collections::Collect as _;
use crate::durable::{Change, Durable, Founding};
use crate::leadership::election::succession::Succession;
use crate::leadership::node::{AfterPersist, Node};
use crate::leadership::{Rule, witness};
use crate::output::Event;
use crate::settings::{LeadershipMode, Settings};

/// How often a fresh agent sends its founding settings.
const FOUND_PERIOD: Duration = Duration::from_millis(300);

/// How long the settings that a fresh agent sent are believed.
const FOUND_TTL: Duration = Duration::from_secs(3);

/// How long the founders may take to accept before an operator is told what to do (F5).
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The advice while a seed is missing (F2).
const MISSING_SEED: &str = "a new cluster waits for every address in `join`: if a machine was replaced or is gone for good, \
                            correct `join` on all agents and restart them";

/// Why an agent with `contacts` proposes nothing.
const ONLY_JOINS: &str =
    "waiting to join a running cluster: an agent with `contacts` bootstraps a new one only with -paused";

/// The key of the alarm about a member of another cluster, before its id.
pub(crate) const OTHER_CLUSTER: &str = "cluster:";

/// The stamp of the first voter set. It is below every epoch and the same on every founder.
const FOUNDING_STAMP: Stamp = Stamp { epoch: Epoch(0), seq: Seq(1) };

/// The end of the hash of the seeds, if an agent wants the cluster to begin with a pause. An older agent sees other seeds
/// and founds nothing with it, which is right: it knows no pause.
const PAUSED_MARK: &[u8; 6] = b"paused";

fn marked(mut seeds: [u8; 16]) -> [u8; 16] {
    seeds[16 - PAUSED_MARK.len()..].copy_from_slice(PAUSED_MARK);
    seeds
}

/// The permanent id of a cluster: the hash of its founding proposal.
fn cluster_id(proposal: &Proposal) -> ClusterId {
    let bytes = quorate_proto::codec::encode(proposal).unwrap_or_default();
    let mut id = [0; 16];
    id.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..16]);
    ClusterId(id)
}

/// The fields of [`Body::Found`].
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) name: String,
    pub(crate) expect: u16,
    pub(crate) seeds: [u8; 16],
    pub(crate) accepted: Option<Proposal>,
    pub(crate) acceptances: Vec<MemberId>,
}

#[derive(Debug, Clone, Hash)]
struct FoundingPeer {
    instance: Instance,
    /// The address that its message came from. Addresses from gossip must not decide who is a seed.
    addr: SocketAddr,
    expect: u16,
    seeds: [u8; 16],
    accepted: Option<Proposal>,
    seen_at: Duration,
}

/// The state of the founding. Not needed once the cluster is formed.
#[derive(Debug, Clone, Hash)]
pub(crate) struct FoundingMachine {
    name: String,
    expect: u16,
    seeds: Seeds,
    /// Contacts show that a cluster exists, even if fresh agents now have the seeds' addresses. Only a restore replaces it.
    only_joins: bool,
    record: Founding,
    accepted: Acceptances,
    fresh: BTreeMap<MemberId, FoundingPeer>,
    next_send: Option<Duration>,
    waits_for: String,
    asked_at: Option<Duration>,
}

/// The acceptances of the proposal that this agent has accepted.
#[derive(Debug, Clone, Hash)]
struct Acceptances {
    by: BTreeSet<MemberId>,
    is_durable: bool,
    at: Option<Duration>,
}

/// The configured seeds, and where they are.
#[derive(Debug, Clone, Hash)]
struct Seeds {
    names: Vec<String>,
    hash: [u8; 16],
    /// The addresses of each seed. A name with several addresses is only a contact, not a seed.
    addresses: BTreeMap<String, Vec<SocketAddr>>,
    own_addr: Option<SocketAddr>,
}

impl FoundingMachine {
    /// Whether a seed with this address is this agent. Some systems resolve the own host name to the loopback (Debian to
    /// 127.0.1.1).
    fn is_own(&self, addr: SocketAddr) -> bool {
        let is_own_name =
            |own: SocketAddr| addr.ip().is_loopback() && !own.ip().is_loopback() && addr.port() == own.port();
        self.seeds.own_addr.is_some_and(|own| own == addr || is_own_name(own))
    }

    pub(crate) fn new(settings: &Settings, durable: &Durable) -> Self {
        let mut hasher = blake3::Hasher::new();
        for seed in &settings.seeds {
            hasher.update(&(seed.len() as u64).to_le_bytes());
            hasher.update(seed.as_bytes());
        }
        let mut seeds_hash = [0; 16];
        seeds_hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        let accepted = durable.founding.accepted.is_some();
        Self {
            name: settings.name.clone(),
            expect: settings.expect,
            seeds: Seeds {
                names: settings.seeds.clone(),
                hash: if settings.founds_paused { marked(seeds_hash) } else { seeds_hash },
                addresses: BTreeMap::new(),
                own_addr: None,
            },
            only_joins: !settings.contacts.is_empty() && !settings.founds_paused,
            record: durable.founding.clone(),
            accepted: Acceptances {
                by: accepted.then(|| durable.id.clone()).into_iter().collect_set(),
                is_durable: accepted,
                at: None,
            },
            fresh: BTreeMap::new(),
            next_send: None,
            waits_for: String::new(),
            asked_at: None,
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.next_send.map(|at| (at, "look for founders"))
    }

    /// The reason why the founding waits; `None` when it is over.
    pub(crate) fn reason(&self) -> Option<String> {
        self.next_send.is_some().then(|| self.waits_for.clone())
    }

    /// Sets the addresses of the configured seeds, and the own gossip address.
    pub(crate) fn handle_seeds(&mut self, seeds: BTreeMap<String, Vec<SocketAddr>>, own: SocketAddr) {
        self.seeds.addresses = seeds;
        self.seeds.own_addr = Some(own);
    }

    /// Whether a founder wanted the cluster to begin with a pause. Mode `alive` has no founders, so each agent decides.
    pub(crate) fn was_founded_paused(&self) -> bool {
        let formed = self.record.formed.as_ref();
        formed.map_or(&self.seeds.hash, |proposal| &proposal.seeds).ends_with(PAUSED_MARK)
    }

    fn warn_if_not_paused(&self) {
        if self.seeds.hash.ends_with(PAUSED_MARK) && !self.was_founded_paused() {
            tracing::warn!("-paused has no effect, because the cluster was founded without it: use `quorate pause`");
        }
    }

    /// Begins the founding at the start of the process.
    pub(crate) fn begin(&mut self, node: &mut Node, now: Now) {
        if node.is_formed() {
            return self.warn_if_not_paused();
        }
        if node.voting.mode == LeadershipMode::Alive {
            // There are no voters. The id of the cluster depends on its name alone.
            let mut id = [0; 16];
            id.copy_from_slice(&blake3::hash(format!("alive:{}", self.name).as_bytes()).as_bytes()[..16]);
            let changes = vec![Change::Cluster(ClusterId(id))];
            node.acceptor.durable.cluster = Some(ClusterId(id));
            node.persist(changes, vec![AfterPersist::Formed], now);
            return;
        }
        self.next_send = Some(now.mono);
    }

    pub(crate) fn advance(&mut self, node: &mut Node, succession: &mut Succession, now: Now) {
        let Some(at) = self.next_send else { return };
        self.fresh.retain(|_, fresh| now.mono < fresh.seen_at + FOUND_TTL);
        if self.record.accepted.is_none() {
            match self.candidate_proposal(node) {
                Ok(proposal) => self.accept(node, proposal, now),
                Err(waits_for) if waits_for == self.waits_for => {}
                Err(waits_for) => {
                    tracing::info!("{waits_for}");
                    self.waits_for = waits_for;
                }
            }
        } else {
            self.check_formed(node, succession, now);
            self.explain_acceptance(now);
        }
        if self.next_send.is_some() && now.mono >= at {
            self.next_send = Some(now.mono + FOUND_PERIOD);
            let body = self.found_body();
            for addr in self.targets(node) {
                node.send(addr, body.clone());
            }
        }
    }

    fn targets(&self, node: &Node) -> BTreeSet<SocketAddr> {
        let seeds = self.seeds.addresses.values().flatten().copied();
        node.reachable().into_iter().chain(seeds).filter(|addr| !self.is_own(*addr)).collect_set()
    }

    fn found_body(&self) -> Body {
        let f = self;
        let accepted = f.record.accepted.clone().filter(|_| f.accepted.is_durable);
        let acceptances = if accepted.is_some() { f.accepted.by.iter().cloned().collect() } else { Vec::new() };
        Body::Found { name: f.name.clone(), expect: f.expect, seeds: f.seeds.hash, accepted, acceptances }
    }

    /// F2: all seeds, filled up to N with the lowest other fresh ids. `Err`: what is missing.
    fn candidate_proposal(&self, node: &Node) -> Result<Proposal, String> {
        if self.only_joins {
            return Err(ONLY_JOINS.to_owned());
        }
        let f = self;
        let me = &node.me;
        let mut seen: BTreeMap<&MemberId, Instance> = BTreeMap::from([(&me.id, me.instance)]);
        let mut odd = Vec::new();
        for (id, fresh) in &f.fresh {
            if fresh.expect != f.expect {
                odd.push(format!("{id} was started with expect = {}, this one with {}", fresh.expect, f.expect));
            } else if marked(fresh.seeds) != marked(f.seeds.hash) {
                odd.push(format!("{id} was started with another join list; all founders need the same"));
            } else {
                seen.insert(id, fresh.instance);
            }
        }
        let mut founders: BTreeMap<MemberId, Instance> = BTreeMap::new();
        let disagreements = odd.len();
        for seed in &f.seeds.names {
            let addrs = f.seeds.addresses.get(seed).map_or(&[][..], Vec::as_slice);
            let [addr] = addrs else {
                if addrs.is_empty() {
                    odd.push(format!("the seed {seed} does not resolve yet"));
                }
                continue; // Several addresses: a contact, not a seed.
            };
            let at = |id: &&MemberId| {
                if **id == me.id { f.is_own(*addr) } else { f.fresh.get(*id).is_some_and(|fresh| fresh.addr == *addr) }
            };
            match seen.iter().find(|(id, _)| at(id)) {
                Some((id, instance)) => {
                    founders.insert((*id).clone(), *instance);
                }
                None if node.keeps(Rule::SeedsInProposal) => {
                    odd.push(format!("the seed {seed} is not here yet"));
                }
                None => {}
            }
        }
        if odd.len() > disagreements {
            odd.push(MISSING_SEED.to_owned());
        }
        if !odd.is_empty() {
            return Err(format!("founding: {}", odd.join("; ")));
        }
        let wanted = usize::from(f.expect);
        for (id, instance) in seen {
            if founders.len() < wanted {
                founders.entry(id.clone()).or_insert(instance);
            }
        }
        if founders.len() != wanted {
            return Err(format!("founding: {} of {wanted} expected agents are here", founders.len()));
        }
        let founders: Vec<Voter> = founders.into_iter().map(|(id, instance)| Voter { id, instance }).collect();
        if !founders.iter().any(|v| v.id == me.id && v.instance == me.instance) {
            return Err("founding: enough other agents are founding the cluster; this one will join it".to_owned());
        }
        witness::check_founders(node, &founders)?;
        let mut wishes = founders.iter().filter_map(|founder| Some(f.fresh.get(&founder.id)?.seeds));
        let seeds = wishes.find(|seeds| seeds.ends_with(PAUSED_MARK)).unwrap_or(f.seeds.hash);
        Ok(Proposal { name: f.name.clone(), expect: f.expect, seeds, founders })
    }

    /// F3: accepts a proposal, once in the life of a data directory.
    fn accept(&mut self, node: &mut Node, proposal: Proposal, now: Now) {
        let names: Vec<&str> = proposal.founders.iter().map(|v| v.id.as_str()).collect();
        node.outputs.event(Event::Founding { text: format!("accepted {} as the founders", names.join(", ")) });
        self.record.accepted = Some(proposal);
        self.accepted.at = Some(now.mono);
        let record = self.record.clone();
        node.acceptor.durable.founding = record.clone();
        node.persist(vec![Change::Founding(record)], vec![AfterPersist::Accepted], now);
    }

    pub(crate) fn handle_accepted(&mut self, node: &Node, now: Now) {
        self.accepted.is_durable = true;
        self.accepted.by.insert(node.me.id.clone());
        self.next_send = self.next_send.map(|_| now.mono);
    }

    pub(crate) fn handle_found(&mut self, node: &mut Node, addr: SocketAddr, from: &Process, found: Found, now: Now) {
        if found.name != self.name || node.voting.mode == LeadershipMode::Alive {
            return;
        }
        if let Some(proposal) = self.record.formed.clone() {
            node.send(addr, Body::Formed { proposal });
            return;
        }
        let same = found.accepted.is_some() && found.accepted == self.record.accepted;
        if same && self.accepted.is_durable {
            self.accepted.by.extend(found.acceptances);
            self.accepted.by.insert(from.id.clone());
        }
        let fresh = FoundingPeer {
            instance: from.instance,
            addr,
            expect: found.expect,
            seeds: found.seeds,
            accepted: found.accepted,
            seen_at: now.mono,
        };
        self.fresh.insert(from.id.clone(), fresh);
    }

    /// F4: formed when all N have accepted.
    fn check_formed(&mut self, node: &mut Node, succession: &mut Succession, now: Now) {
        let Some(proposal) = self.record.accepted.clone() else { return };
        if !self.accepted.is_durable {
            return;
        }
        let accepted = |v: &&Voter| self.accepted.by.contains(&v.id);
        let count = proposal.founders.iter().filter(accepted).count();
        let all = proposal.founders.len();
        let enough = if node.keeps(Rule::AllFounders) { all } else { all / 2 + 1 };
        if count >= enough {
            self.form(node, succession, proposal, now);
        }
    }

    /// F5: explains what to do when a founder died or was wiped before all had accepted.
    fn explain_acceptance(&mut self, now: Now) {
        let f = self;
        let Some(proposal) = &f.record.accepted else { return };
        let missing: Vec<&str> =
            proposal.founders.iter().filter(|v| !f.accepted.by.contains(&v.id)).map(|v| v.id.as_str()).collect();
        let mut text = format!("founding: waiting for {} to accept", missing.join(", "));
        if f.fresh.values().any(|fresh| fresh.accepted.as_ref().is_some_and(|p| p != proposal)) {
            text.push_str("; another agent has accepted other founders");
        }
        let since = *f.accepted.at.get_or_insert(now.mono);
        if now.mono > since + STUCK_AFTER {
            text.push_str(
                "; nothing has run yet: if it does not come back, stop all agents that wait here, \
                 delete their data directories and start again",
            );
        }
        f.waits_for = text;
    }

    /// Joins the cluster of the sender. Only agents with the same cluster name can read each other's messages, so the
    /// name in the proposal does not matter: it is the name at the founding. A single agent founds its cluster under its
    /// own id, and the cluster may have been renamed since.
    pub(crate) fn handle_formed(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        cluster: Option<ClusterId>,
        proposal: Proposal,
        now: Now,
    ) {
        let fits = cluster == Some(cluster_id(&proposal));
        if fits && self.next_send.is_some() && self.record.formed.is_none() {
            self.form(node, succession, proposal, now);
        }
    }

    /// The cluster exists now, for founders and learners. Its first voters are those of the proposal.
    fn form(&mut self, node: &mut Node, succession: &mut Succession, proposal: Proposal, now: Now) {
        let cluster = cluster_id(&proposal);
        let voters = Voters(proposal.founders.clone());
        self.record.formed = Some(proposal);
        self.next_send = None;
        self.fresh.clear();
        self.warn_if_not_paused();
        let record = self.record.clone();
        let value = quorate_proto::codec::encode(&voters).ok().map(Value::Inline);
        let mut changes = vec![Change::Founding(record), Change::Cluster(cluster)];
        if node.acceptor.voters_stamp() < FOUNDING_STAMP {
            changes.push(Change::Register { key: VOTERS_KEY.to_owned(), stamp: FOUNDING_STAMP, value });
        }
        node.acceptor.apply(&changes);
        let voters = voters.0.into_iter().map(|v| v.id).collect();
        node.outputs.event(Event::Formed { voters });
        succession.begin(now);
        node.persist(changes, vec![AfterPersist::Formed], now);
    }

    pub(crate) fn handle_formed_durable(&mut self, node: &mut Node) {
        self.asked_at = None;
        let body = self.record.formed.clone().map(|proposal| Body::Formed { proposal });
        let Some(body) = body else { return };
        for addr in self.targets(node) {
            node.send(addr, body.clone());
        }
    }

    /// Asks a member of a formed cluster for its founding proposal, which proves the cluster id.
    pub(crate) fn ask_to_join(&mut self, node: &mut Node, addr: SocketAddr, now: Now) {
        if self.asked_at.is_none_or(|at| now.mono >= at + FOUND_PERIOD) {
            self.asked_at = Some(now.mono);
            let body = self.found_body();
            node.send(addr, body);
        }
    }

    /// This agent is a cluster of its own, although it should have others, and one of these belongs to another cluster:
    /// the operator has kept the data of several single agents.
    pub(crate) fn explain_split(&self, node: &Node) -> Option<String> {
        if self.expect == 1 || node.voters().len() != 1 {
            return None;
        }
        let mut others = node.outputs.alarms.keys().filter_map(|key| key.strip_prefix(OTHER_CLUSTER));
        let other = others.find(|id| MemberId::new(*id).is_ok_and(|id| node.peers.has(&id)))?;
        Some(format!(
            "this agent and {other} were started with data of different clusters, so each leads its own and runs the tasks; \
             stop one of them, delete its data directory and start it again: it then joins the other"
        ))
    }
}
