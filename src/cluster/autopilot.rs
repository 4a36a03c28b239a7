//! Autopilot: finds out which members are new and which can really replicate, and gates the readiness of a new agent.
//!
//! Voters and the learners that are candidates for promotion probe all voters ([`probes`]). Every member reports
//! to the leader, which collects the reports ([`member_reports`]) and replies with what it knows. The leader's [`Assessment`]
//! steers its choice of voters. Like gossip, all of this is advice: no safety rule depends on it (I12).
//!
//! Autopilot has no timer of its own. Gossip and renewals wake the core often enough.

mod data_search;
pub mod faults;
mod member_reports;
mod probes;
mod vacancy;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::autopilot::{AutopilotMessage, Cause, Fault, LeaderReport, MemberReport, Protocol};
use quorate_proto::message::{Header, Voter, Voters};
use quorate_proto::{Epoch, MemberId, codec};

use self::data_search::DataSearch;
use self::member_reports::MemberReports;
use self::probes::Probes;
use crate::collections::{Collect as _, Sort as _};
use crate::leadership::{Assessment, Leadership, Peer, registers};
use crate::member::MemberState;
use crate::settings::{LeadershipMode, Settings};
use crate::{Now, View};

/// The shortest interval between two probes of a path, and between two reports of a member.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Learners report less often in a large cluster, so that the leader receives about one report per this interval.
const REPORT_SPACING: Duration = Duration::from_millis(200);
/// A report is valid for this many periods, so that a lost datagram changes nothing.
const REPORT_PERIODS: u32 = 4;
/// The largest report that fits a datagram with the longest header. Reports use UDP, because TCP may be broken.
const REPORT_BYTES_MAX: usize = 960;
const UNCONFIRMED: &str = "the leader has not confirmed the voters yet";

/// The cluster state that autopilot reads during one step.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) leadership: &'a Leadership,
    pub(crate) peers: &'a BTreeMap<MemberId, Peer>,
    pub(crate) now: Now,
}

impl<'a> Context<'a> {
    fn local_voter(self) -> Voter {
        let process = self.leadership.process();
        Voter { id: process.id.clone(), instance: process.instance }
    }

    fn is_leader(self) -> bool {
        self.leadership.leader() == Some(&self.leadership.process().id)
    }

    fn is_voter(self) -> bool {
        self.leadership.voters().contains(&self.local_voter())
    }

    /// Looks up a peer that is alive or suspect.
    fn live_peer(self, id: &MemberId) -> Option<(&'a MemberId, &'a Peer)> {
        self.peers.get_key_value(id).filter(|(_, peer)| matches!(peer.state, MemberState::Alive | MemberState::Suspect))
    }

    /// The members that this agent must be able to replicate with.
    fn replication_peers(self, is_next_in_line: bool) -> Vec<(&'a MemberId, &'a Peer)> {
        if self.settings.mode == LeadershipMode::Alive || !is_next_in_line && !self.is_voter() {
            return Vec::new();
        }
        let live_voter = |live_voter: &Voter| {
            self.live_peer(&live_voter.id).filter(|(_, peer)| peer.instance == live_voter.instance)
        };
        let mut replication_peers: Vec<_> = self.leadership.voters().iter().filter_map(live_voter).collect();
        if self.is_leader() {
            replication_peers.extend(self.leadership.promotion_candidates().filter_map(|id| self.live_peer(id)));
        }
        replication_peers
    }
}

/// The readiness gate: what this process waits for before it first becomes ready. The gate never moves backward.
#[derive(Debug, PartialEq, Eq)]
enum ReadinessGate {
    /// The agent has not joined a cluster yet.
    Joining,
    /// A new agent waits for the leader's permission, for this reason.
    WaitingForLeader(String),
    /// The agent waits only if it is about to be promoted to fill a vacancy in the voter set.
    WaitingForPromotion,
    Open,
}

/// The autopilot of one process.
#[derive(Debug)]
pub(crate) struct Autopilot {
    interval: Duration,
    next_step: Duration,
    /// The time until which this agent's data directory is considered new.
    new_until: Duration,
    gate: ReadinessGate,
    probes: Probes,
    data_search: DataSearch,
    /// The time until which this agent considers itself next in line for promotion, because it is being probed.
    promotion_candidate_until: Duration,
    /// The leadership term in which the member reports were collected and `last_report` was sent.
    term: Option<(MemberId, Epoch)>,
    member_reports: MemberReports,
    /// When this agent last reported, and whether it reached the voters then.
    last_report: Option<(Duration, bool)>,
    /// The latest reply from a leader, and when it expires. Retained after a leader change, so that the election can
    /// take the reported faults into account.
    leader_reply: Option<(LeaderReport, Duration)>,
    faults: Vec<Fault>,
    lower_id_explanation: Option<String>,
    outbox: Vec<(SocketAddr, AutopilotMessage)>,
}

impl Autopilot {
    pub(crate) fn new(context: Context<'_>) -> Self {
        let Context { settings, leadership, now, .. } = context;
        let interval = INTERVAL_MIN.max(settings.timing.lease.grant / 2);
        let age = leadership.durable().time_since_join;
        let remaining_new_time = age.map_or(Duration::ZERO, |age| settings.replace_after.saturating_sub(age));
        Self {
            interval,
            next_step: now.mono,
            new_until: now.mono.saturating_add(remaining_new_time),
            gate: if leadership.is_formed() {
                initial_gate(context, !remaining_new_time.is_zero())
            } else {
                ReadinessGate::Joining
            },
            probes: Probes::new(interval),
            data_search: DataSearch::default(),
            promotion_candidate_until: Duration::ZERO,
            term: None,
            member_reports: MemberReports::default(),
            last_report: None,
            leader_reply: None,
            faults: Vec::new(),
            lower_id_explanation: None,
            outbox: Vec::new(),
        }
    }

    /// Returns the replication faults that this agent detected or that the leader reported.
    pub(crate) fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// Why no live member with a lower ID is the leader.
    pub(crate) fn lower_id_explanation(&self) -> Option<&String> {
        self.lower_id_explanation.as_ref()
    }

    /// Returns the voters to display. An agent without data knows them only from the other members.
    pub(crate) fn known_voters<'a>(&'a self, leadership: &'a Leadership) -> Cow<'a, [Voter]> {
        if leadership.needs_first_copy() { self.data_search.voters().into() } else { leadership.voters() }
    }

    /// Says where the cluster's data is, if this agent has not copied it yet.
    pub(crate) fn no_data_advice(&self, context: Context<'_>) -> Option<String> {
        context.leadership.needs_first_copy().then(|| self.data_search.advice(context))
    }

    pub(crate) fn take_messages(&mut self) -> Vec<(SocketAddr, AutopilotMessage)> {
        std::mem::take(&mut self.outbox)
    }

    /// What this process waits for before it first becomes ready.
    pub(crate) fn check_gate(&mut self, view: &View, leadership: &Leadership) -> Option<String> {
        match &self.gate {
            ReadinessGate::WaitingForLeader(reason) => return Some(reason.clone()),
            ReadinessGate::WaitingForPromotion
                if vacancy::is_promotion_pending(view, leadership.is_swapping_voters()) =>
            {
                return Some("this agent becomes a voter after it has been alive for `settle`".to_owned());
            }
            ReadinessGate::WaitingForPromotion if view.leader.is_some() && view.caught_up => {
                self.gate = ReadinessGate::Open;
            }
            ReadinessGate::Joining | ReadinessGate::WaitingForPromotion | ReadinessGate::Open => {}
        }
        None
    }

    pub(crate) fn handle_message(&mut self, context: Context<'_>, header: &Header, message: AutopilotMessage) {
        let (from, now) = (&header.from.id, context.now.mono);
        let Some(peer) = context.peers.get(from).filter(|peer| peer.instance == header.from.instance) else { return };
        if header.cluster.is_none() || header.cluster != context.leadership.durable().cluster {
            return;
        }
        match message {
            AutopilotMessage::Probe { protocol, confirmed, padding } => {
                self.outbox.push((peer.addr, AutopilotMessage::Echo { protocol, padding }));
                self.promotion_candidate_until = now + self.interval * probes::ATTEMPTS * 2;
                // The leader never skips probing a learner, because the probes tell the learner that it is next in
                // line.
                if confirmed
                    && context.leadership.voters().iter().any(|voter| voter.id == *from)
                    && *from < context.local_voter().id
                {
                    self.probes.skip_next(from, protocol, now);
                }
            }
            AutopilotMessage::Echo { protocol, .. } => self.probes.handle_echo(from, protocol, now),
            AutopilotMessage::Member(report) if context.is_leader() => {
                let member = Voter { id: from.clone(), instance: peer.instance };
                let reply = self.reply_to(context, &member, report.requests_readiness);
                self.outbox.push((peer.addr, AutopilotMessage::Leader(reply)));
                let ttl = self.report_period(context, true) * REPORT_PERIODS;
                self.member_reports.handle_report(&member, &context.local_voter().id, report, ttl, now);
            }
            AutopilotMessage::Leader(mut reply) if self.term == Some((from.clone(), reply.epoch)) => {
                if let Some(readiness) = reply.readiness.take() {
                    self.handle_readiness_result(context, readiness);
                }
                self.leader_reply =
                    Some((reply, now + self.report_period(context, context.is_voter()) * REPORT_PERIODS));
                self.next_step = now;
            }
            AutopilotMessage::FindData if registers::has_cluster_data(&context.leadership.durable().registers) => {
                let voters = Voters(context.leadership.voters().into_owned());
                self.outbox.push((peer.addr, AutopilotMessage::HasData(voters)));
            }
            AutopilotMessage::HasData(voters) => self.data_search.handle_response(header, voters),
            AutopilotMessage::Member(_) | AutopilotMessage::Leader(_) | AutopilotMessage::FindData => {}
        }
    }

    /// Performs any work that is due. Returns the assessment for the leadership state machine if it was refreshed.
    pub(crate) fn advance(&mut self, context: Context<'_>) -> Option<Assessment> {
        let Context { settings, leadership, now, .. } = context;
        if self.gate == ReadinessGate::Joining && leadership.is_formed() {
            self.new_until = now.mono.saturating_add(settings.replace_after);
            self.gate = initial_gate(context, true);
        }
        let term = leadership.leader().zip(leadership.durable().promised.as_ref().map(|promise| promise.epoch));
        if term != self.term.as_ref().map(|(leader, epoch)| (leader, *epoch)) {
            self.term = term.map(|(leader, epoch)| (leader.clone(), epoch));
            (self.member_reports, self.last_report) = (MemberReports::default(), None);
        } else if now.mono < self.next_step {
            return None;
        }
        self.next_step = now.mono + self.interval / 4;
        self.leader_reply.take_if(|(_, expires_at)| now.mono >= *expires_at);
        let replication_peers = context.replication_peers(self.is_next_in_line(context));
        self.outbox.extend(self.probes.advance(&replication_peers, now.mono));
        let lagging = replication_peers.iter().filter_map(|(id, peer)| {
            Some((*id, leadership.last_batch_if_lagging(&Voter { id: (*id).clone(), instance: peer.instance }, now)?))
        });
        self.member_reports.advance(lagging, now.mono);
        self.send_report(context);
        self.outbox.extend(self.data_search.advance(context, self.report_period(context, false) / 2));
        self.faults = self.find_faults(context);
        let leader_explanation = self.current_reply().and_then(|reply| reply.lower_id_reason.clone());
        self.lower_id_explanation =
            leadership.explain_lower_ids(now).map(|local_explanation| leader_explanation.unwrap_or(local_explanation));
        Some(self.assess(context, &replication_peers))
    }

    fn is_next_in_line(&self, context: Context<'_>) -> bool {
        context.now.mono < self.promotion_candidate_until
    }

    fn current_reply(&self) -> Option<&LeaderReport> {
        let ((reply, _), (_, epoch)) = self.leader_reply.as_ref().zip(self.term.as_ref())?;
        (reply.epoch == *epoch).then_some(reply)
    }

    /// Returns a voter that has never responded to this agent's probes, although no fault is attributed to it.
    fn unreached_voter(&self, context: Context<'_>) -> Option<(&MemberId, Protocol)> {
        let voters = context.leadership.voters();
        let is_blamed =
            |id: &MemberId| self.faults.iter().any(|it| it.member == *id && it.peer != context.local_voter().id);
        self.probes.unverified().find(|(id, _)| voters.iter().any(|voter| voter.id == **id) && !is_blamed(id))
    }

    /// Sends this agent's report when it is due. A leader checks its own readiness locally.
    fn send_report(&mut self, context: Context<'_>) {
        let Context { leadership, now, .. } = context;
        let requests_readiness = matches!(self.gate, ReadinessGate::WaitingForLeader(_)) && leadership.has_caught_up();
        if requests_readiness && context.is_leader() {
            return self.handle_readiness_result(context, leadership.check_readiness(&context.local_voter(), now));
        }
        let recipients = match leadership.leader().and_then(|id| context.peers.get(id)) {
            Some(leader) => vec![leader],
            // A voter that cannot store the epoch follows no leader. Only the leader reads the report.
            None if leadership.has_disk_fault() => {
                context.replication_peers(false).into_iter().map(|(_, peer)| peer).collect()
            }
            None => return,
        };
        let is_urgent = requests_readiness || self.current_reply().is_none();
        let is_probing = self.is_next_in_line(context) || context.is_voter();
        let reaches_voters = is_probing && self.unreached_voter(context).is_none();
        let period = if is_urgent { self.interval / 2 } else { self.report_period(context, is_probing) };
        if self
            .last_report
            .is_some_and(|(sent_at, reached_voters)| now.mono < sent_at + period && reached_voters == reaches_voters)
        {
            return;
        }
        self.last_report = Some((now.mono, reaches_voters));
        let report = MemberReport {
            new_for_ms: u32::try_from(self.new_until.saturating_sub(now.mono).as_millis()).unwrap_or(u32::MAX),
            requests_readiness,
            reaches_voters,
            disk_full: leadership.has_disk_fault(),
            unreachable: self.probes.failed().map(|(id, protocol)| (id.clone(), protocol)).collect(),
        };
        self.outbox.extend(recipients.iter().map(|peer| (peer.addr, AutopilotMessage::Member(report.clone()))));
    }

    /// Returns the report interval. Only probing members can find faults, so the others may report rarely.
    fn report_period(&self, context: Context<'_>, is_probing: bool) -> Duration {
        let peer_count = if is_probing { 0 } else { context.peers.len() };
        (self.interval * 2).max(REPORT_SPACING * u32::try_from(peer_count).unwrap_or(u32::MAX))
    }

    fn reply_to(&self, context: Context<'_>, member: &Voter, requests_readiness: bool) -> LeaderReport {
        let mut reply = LeaderReport {
            epoch: self.term.as_ref().map_or(Epoch(0), |(_, epoch)| *epoch),
            readiness: requests_readiness.then(|| context.leadership.check_readiness(member, context.now)),
            lower_id_reason: self.lower_id_explanation.clone(),
            faults: self.faults.clone(),
        };
        let voters = context.leadership.voters();
        reply
            .faults
            .stable_sort_by_key(|fault| (!fault.involves(&member.id), voters.iter().all(|it| it.id != fault.member)));
        while codec::encode(&reply).is_ok_and(|bytes| bytes.len() > REPORT_BYTES_MAX) && reply.faults.pop().is_some() {}
        reply
    }

    /// Applies the leader's readiness decision. A probing agent must also have reached each voter.
    fn handle_readiness_result(&mut self, context: Context<'_>, readiness: Result<(), String>) {
        if !matches!(self.gate, ReadinessGate::WaitingForLeader(_)) {
            return;
        }
        self.outbox
            .extend(self.probes.advance(&context.replication_peers(self.is_next_in_line(context)), context.now.mono));
        let unreached_reason = self.unreached_voter(context).and_then(|(id, protocol)| {
            let (addr, protocol) = (context.peers.get(id)?.addr, faults::protocol_name(protocol));
            Some(format!("this agent has not reached the voter {id} ({addr}) over {protocol} yet"))
        });
        self.gate = unreached_reason
            .or(readiness.err())
            .map_or(ReadinessGate::WaitingForPromotion, ReadinessGate::WaitingForLeader);
    }

    /// Returns the members that respond to the leader but have stored nothing for twice the fault detection time. An
    /// ineligible voter gets three times as long: it may have a slow disk, and a large value takes several writes.
    fn stalled_members<'a>(&'a self, context: Context<'a>) -> impl Iterator<Item = &'a MemberId> {
        let timeout = self.interval * probes::ATTEMPTS * 2;
        let timeout_of = move |id: &MemberId| if context.leadership.is_ineligible(id) { timeout * 3 } else { timeout };
        self.member_reports.stalled(timeout_of, context.now.mono)
    }

    fn find_faults(&self, context: Context<'_>) -> Vec<Fault> {
        let (local_id, voters) = (context.local_voter().id, context.leadership.voters());
        let is_voter = |id: &MemberId| voters.iter().any(|voter| voter.id == *id);
        let network_faults = self.probes.failed().map(|(id, protocol)| (id, Cause::Network(protocol)));
        let without_epoch = context.leadership.voters_without_epoch(context.now);
        let storage_faults = self.stalled_members(context).chain(&without_epoch).map(|id| (id, Cause::Storage));
        let local_faults = network_faults.chain(storage_faults).map(|(id, cause)| Fault {
            member: id.clone(),
            peer: local_id.clone(),
            cause,
        });
        let leader_faults = self.leader_reply.iter().flat_map(|(reply, _)| reply.faults.iter().cloned());
        let mut all_faults: Vec<Fault> =
            local_faults.chain(self.member_reports.reported_faults()).chain(leader_faults).collect();
        all_faults.retain(|fault| {
            [&fault.member, &fault.peer].iter().all(|id| **id == local_id || context.live_peer(id).is_some())
        });
        // A learner may take long to copy the data, and no quorum depends on its disk.
        all_faults.retain(|fault| fault.cause != Cause::Storage || is_voter(&fault.member));
        faults::attribute(all_faults, is_voter, context.leadership.leader())
    }

    fn assess(&self, context: Context<'_>, replication_peers: &[(&MemberId, &Peer)]) -> Assessment {
        let (local_id, voters) = (context.local_voter().id, context.leadership.voters());
        let ids = voters.iter().map(|voter| &voter.id);
        let live_voters: Vec<_> = ids.filter(|id| **id == local_id || context.live_peer(id).is_some()).collect();
        let isolated = faults::isolated_voters(&self.faults, &live_voters, voters.len() / 2 + 1);
        if !context.is_leader() {
            return Assessment { isolated, is_partial: true, ..Assessment::default() };
        }
        let learners = replication_peers.iter().filter(|(id, _)| !live_voters.contains(id));
        let failing =
            self.faults.iter().map(|fault| if fault.member == local_id { &fault.peer } else { &fault.member });
        let failing = failing.chain(self.stalled_members(context)).filter_map(|id| context.peers.get(id));
        Assessment {
            new: self.member_reports.new_members(),
            unverified: learners
                .map(|(_, peer)| peer.instance)
                .filter(|it| !self.member_reports.reaches_voters(*it))
                .collect_set(),
            failing: failing.map(|peer| peer.instance).collect_set(),
            isolated,
            is_partial: false,
        }
    }
}

/// Returns the initial gate. Only a new non-voter needs the leader's permission, because initial voters and restarted
/// members are not replacements.
fn initial_gate(context: Context<'_>, is_new: bool) -> ReadinessGate {
    if is_new && !context.is_voter() {
        ReadinessGate::WaitingForLeader(UNCONFIRMED.to_owned())
    } else {
        ReadinessGate::WaitingForPromotion
    }
}
