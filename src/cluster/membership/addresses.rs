//! Address handling: changes the advertised address, distinguishes a sender's source address from its advertised one,
//! and explains which addresses are unreachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::Identity;
use quorate_proto::MemberId;
use quorate_proto::message::{Body, Message};

use super::own_address::{Arrivals, Routes, supports_family};
use super::peer::Peer;
use super::swim::Swim;
use super::table::is_active;
use super::timers::MaintenanceTimer;
use super::{Membership, scale};
use crate::Now;
use crate::collections::Collect as _;
use crate::member::MemberState;
use crate::no_leader::Clause;
use crate::text::list;
use crate::view::MemberView;

/// The addresses of the configured seeds, by name.
type Seeds = BTreeMap<String, Vec<SocketAddr>>;

/// How long the advertised address may receive nothing before that is considered a fault.
const SILENCE_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// The maximum number of addresses listed in one message.
const LISTED_MAX: usize = 4;

impl Membership {
    /// Updates the routes, and reselects the advertised address. Returns whether the result of
    /// [`Self::with_own_address`] changed.
    pub fn handle_routes(&mut self, routes: Routes, now: Now) -> bool {
        let own_seeds_changed = routes.own_seeds != self.own_address.routes.own_seeds;
        self.own_address.routes = routes;
        let Some(identity) = self.identity().filter(|_| !self.is_leaving()).cloned() else { return false };
        let timeout = self.silence_timeout();
        let arrivals = self.arrivals.arrivals(timeout, now.mono);
        let new_addr = self.own_address.choose(identity.gossip_addr, arrivals, timeout, now.mono);
        if let Some(new_addr) = new_addr {
            self.change_advertised_address(new_addr, identity, now.mono);
        }
        own_seeds_changed || new_addr.is_some()
    }

    /// The address that this agent advertises.
    pub fn advertised(&self) -> SocketAddr {
        self.identity().map_or(self.own_address.routes.bind_addr, |identity| identity.gossip_addr)
    }

    /// Returns the seeds, with this agent's own addresses replaced by its advertised address.
    pub fn with_own_address(&self, seeds: &Seeds) -> Seeds {
        let own_seeds = &self.own_address.routes.own_seeds;
        let replace = |addr: &SocketAddr| if own_seeds.contains(addr) { self.advertised() } else { *addr };
        seeds.iter().map(|(name, addrs)| (name.clone(), addrs.iter().map(replace).collect())).collect_map()
    }

    /// Whether a configured address leads to the member that advertises `addr`.
    pub fn is_at_seed(&self, id: &MemberId, addr: SocketAddr) -> bool {
        let seeds = &self.maintenance.join_addresses;
        seeds.is_seed(addr) || seeds.has_responded(id)
    }

    /// Returns the address of the sender of a control message that came from `from`.
    ///
    /// A source address may be translated by NAT, and then matches no seed and accepts no connections. It is therefore
    /// replaced by the address that the same sender advertised in a datagram from that source, as on a control
    /// connection. Secondhand gossip about the sender is ignored, because bootstrap depends on this address (F2).
    pub fn sender_address(&self, from: SocketAddr, message: &Message) -> SocketAddr {
        let process = &message.header.from;
        let sender = self.arrivals.sender(&process.id).filter(|it| it.from == from && it.instance == process.instance);
        let Some(advertised) = sender.map(|sender| sender.advertised) else { return from };
        let seeds = &self.maintenance.join_addresses;
        let prefer_advertised = match message.body {
            Body::Found { .. } => !seeds.is_seed(from) && seeds.is_seed(advertised),
            _ => self.table.is_present(&process.id),
        };
        if prefer_advertised { advertised } else { from }
    }

    /// Returns alarms about one-way UDP connectivity.
    pub fn address_alarms(&self, now: Now) -> Vec<String> {
        let advice = "check `advertise`, and that UDP is open in both directions";
        if self.arrivals.arrivals(self.silence_timeout() * 2, now.mono) == Arrivals::Elsewhere {
            return vec![format!(
                "{} receives traffic from other agents, but none of their responses: {advice}",
                self.describe_self()
            )];
        }
        let senders = self.arrivals.senders_marked_down(now.mono);
        let down_members =
            senders.filter(|(id, _)| self.member(id).is_some_and(|member| member.state == MemberState::Down));
        let alarms = down_members.take(LISTED_MAX).map(|(id, sender)| {
            let advertised = self.describe(sender.advertised);
            format!(
                "{id} sends from {}, but does not respond at its advertised address {advertised}: {advice}",
                sender.from
            )
        });
        alarms.collect()
    }

    /// Lists the unresponsive members and seeds with their addresses, or returns `None` if all respond.
    pub fn describe_unresponsive(&self, seeds: &Seeds, members: &[MemberView]) -> Option<Clause> {
        let down_members =
            || members.iter().filter(|member| member.state == MemberState::Down && member.gossip_addr.port() != 0);
        let mut unresponsive: Vec<String> =
            down_members().map(|member| format!("{} at {}", member.id, self.describe(member.gossip_addr))).collect();
        let live_addrs = self.table.present_addresses();
        let missing = self.maintenance.join_addresses.missing_seeds(&live_addrs, |id| self.table.is_present(id));
        let is_unlisted_seed =
            |addr: &SocketAddr| missing.contains(addr) && down_members().all(|it| it.gossip_addr != *addr);
        let member_count = unresponsive.len();
        let mut absent: Vec<String> = down_members().map(|member| member.id.to_string()).collect();
        for (name, addrs) in seeds.iter().filter(|(_, addrs)| addrs.iter().all(is_unlisted_seed)) {
            absent.push(name.clone());
            unresponsive.extend(addrs.iter().map(|addr| {
                let location = self.describe(*addr);
                if *name == addr.to_string() { location } else { format!("{name} at {location}") }
            }));
        }
        if unresponsive.is_empty() {
            return None;
        }
        // One of the live members may be the seed, without knowing that the seed address refers to it.
        let live_members =
            self.table.others().filter(|(_, member)| unresponsive.len() > member_count && is_active(member.state));
        let live_members = live_members.map(|(_, member)| {
            let Identity { id, gossip_addr, .. } = &member.identity;
            match self.arrivals.sender(id).filter(|sender| sender.from != *gossip_addr) {
                Some(sender) => format!("{id} at {gossip_addr} (from {})", sender.from),
                None => format!("{id} at {gossip_addr}"),
            }
        });
        let live_members: Vec<String> = live_members.collect();
        let text = format!("{} gets no response from {}", self.describe_self(), list(&unresponsive, LISTED_MAX));
        Some(if live_members.is_empty() {
            Clause { text, absent }
        } else {
            format!("{text}, but receives traffic from {}", list(&live_members, LISTED_MAX)).into()
        })
    }

    fn silence_timeout(&self) -> Duration {
        SILENCE_TIMEOUT_MIN.max(self.settings.timing.probe_period * 4)
    }

    /// Advertises a new address, and increments the rejoin counter (`bump`) so that all members replace the old one.
    fn change_advertised_address(&mut self, addr: SocketAddr, identity: Identity, now: Duration) {
        let bump = identity.bump.max(std::mem::take(&mut self.maintenance.rounds.remembered_bump)).saturating_add(1);
        let api_ip = if self.own_address.routes.api_follows_gossip { addr.ip() } else { identity.api_addr.ip() };
        let api_addr = SocketAddr::new(api_ip, identity.api_addr.port());
        let new_peer = Peer::new(Identity { bump, gossip_addr: addr, api_addr, ..identity });
        // The codec holds the address too, and foca cannot change its codec.
        let members: Vec<_> = self.swim.foca.iter_membership_state().cloned().collect();
        let config = scale::config(&self.settings.timing, 1, &self.settings.rules);
        self.swim = Swim::new(new_peer, config, &mut self.maintenance.rng);
        self.timers.clear_swim();
        self.timers.cancel(MaintenanceTimer::Renew);
        self.arrivals.restart();
        self.become_alone(now);
        self.call(|foca, effects| foca.apply_many(members.into_iter(), false, effects), now);
    }

    /// Describes this agent and its addresses for a message.
    fn describe_self(&self) -> String {
        let (advertised, bind_addr) = (self.advertised(), self.own_address.routes.bind_addr);
        if advertised == bind_addr {
            format!("this agent at {bind_addr}")
        } else {
            format!("this agent (advertised as {advertised}, listening on {bind_addr})")
        }
    }

    /// Describes another agent's address for a message.
    fn describe(&self, addr: SocketAddr) -> String {
        let bind_addr = self.own_address.routes.bind_addr;
        if supports_family(bind_addr, addr) {
            return addr.to_string();
        }
        let family = if addr.is_ipv4() { "IPv4" } else { "IPv6" };
        format!("{addr} (this agent does not listen on {family}: set bind = \"[::]:{}\")", bind_addr.port())
    }
}
