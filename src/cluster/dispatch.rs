//! Post-processing for every input: dispatches the outputs of both state machines, passes the membership to leadership,
//! and updates the view.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::MemberId;
use quorate_proto::codec;
use quorate_proto::message::{Body, Message, Renewal, Voter};
use quorate_proto::seal::{KIND_GOSSIP, KIND_RENEWAL};

use super::autopilot::{Context, faults};
use super::clock::earliest;
use super::encoding::{encode_control, with_kind_prefix};
use super::leadership::{self, Peer};
use super::member::{Member, MemberState};
use super::view::{MemberChange, MemberView, View};
use super::{Cluster, ClusterVersion, Event, Now, Output, membership, settings, tolerance};
use crate::collections::{Collect as _, Sort as _};
use crate::no_leader::Reason;

/// The inputs that determine the member list. The cost of comparing them is independent of the cluster size.
#[derive(Debug, Default)]
pub(super) struct MemberViewInputs {
    revision: u64,
    voters: Vec<Voter>,
    missing_voters: Vec<MemberView>,
}

impl Cluster {
    /// Queues the outputs of both state machines, passes the membership to leadership, and updates the view.
    pub(super) fn process_outputs(&mut self, now: Now) {
        self.leadership.probe_idle_disk(now);
        // An output of one state machine can cause outputs of the other (a release notifies membership that a process
        // exited), so repeat until both are drained.
        let mut is_drained = false;
        while !is_drained {
            while let Some(output) = self.membership.poll_output() {
                self.handle_membership_output(output, now);
            }
            let has_new_revision =
                std::mem::replace(&mut self.peers_revision, self.membership.revision()) != self.peers_revision;
            if has_new_revision && !self.peers().eq(self.peers.iter().map(|(id, peer)| (id, *peer))) {
                let peers: BTreeMap<MemberId, Peer> = self.peers().map(|(id, peer)| (id.clone(), peer)).collect_map();
                self.peers.clone_from(&peers);
                self.leadership.handle_members(peers, now);
            }
            self.advance_autopilot(now);
            is_drained = !self.drain_leadership(now);
        }
        self.drain_autopilot();
        if self.settings.mode == settings::LeadershipMode::Quorum {
            self.membership.handle_voters(&self.leadership.voters());
        }
        let is_single = self.settings.expect == 1 && self.settings.seeds.is_empty();
        if is_single || self.membership.members().nth(1).is_some() {
            self.contact.record_contact();
        }
        let reason = self.reason(now);
        if !reason.is_empty()
            && let Some(advice) = self.contact.unreported_advice(now.mono)
        {
            self.outputs.queue.push_back(Output::Event(Event::NoPeerResponse { advice }));
        }
        self.refresh_view(reason, now);
        if let Some(check) = &mut self.rejoin_check
            && let Some(event) =
                check.decide(&self.view, |member| self.membership.is_at_seed(&member.id, member.gossip_addr), now.mono)
        {
            self.rejoin_check = None;
            self.outputs.queue.push_back(Output::Event(event));
        }
        self.outputs.timeout = earliest([self.membership.poll_timeout(), self.leadership.poll_timeout()]);
    }

    /// Explains why there is no leader, or what bootstrap is waiting for. Empty if there is no problem.
    fn reason(&self, now: Now) -> Reason {
        let Some(advice) = self.no_data_advice(now).filter(|_| self.leadership.leader().is_none()) else {
            return self.leadership.reason(now);
        };
        let voters = self.autopilot.known_voters(&self.leadership);
        self.leadership.explain_no_quorum(&voters).filter(|_| !voters.is_empty()).unwrap_or_default().and(Some(advice))
    }

    fn no_data_advice(&self, now: Now) -> Option<String> {
        let Self { settings, leadership, peers, autopilot, .. } = self;
        autopilot.no_data_advice(Context { settings, leadership, peers, now })
    }

    fn advance_autopilot(&mut self, now: Now) {
        let Self { settings, leadership, peers, autopilot, .. } = self;
        if let Some(assessment) = autopilot.advance(Context { settings, leadership, peers, now }) {
            leadership.handle_assessment(assessment, now);
        }
    }

    fn drain_autopilot(&mut self) {
        for (to, message) in self.autopilot.take_messages() {
            let plaintext = self.leadership.message(Body::Autopilot(message)).as_ref().and_then(encode_control);
            self.outputs.queue.extend(plaintext.map(|plaintext| Output::Transmit { to, plaintext }));
        }
    }

    /// Emits an event for each replication fault that the next view adds, and for each member that it clears.
    fn report_faults(&mut self, next_view: &View) {
        if next_view.replication_faults == self.view.replication_faults {
            return;
        }
        let previous_faults = faults::describe(&self.view);
        for (id, _, text) in faults::describe(next_view).into_iter().filter(|fault| !previous_faults.contains(fault)) {
            self.outputs.queue.push_back(Output::Event(Event::ReplicationFaultDetected { id: id.clone(), text }));
        }
        for (id, ..) in previous_faults.into_iter().filter(|(id, ..)| next_view.can_replicate(id)) {
            self.outputs.queue.push_back(Output::Event(Event::ReplicationFaultCleared { id: id.clone() }));
        }
    }

    /// Carries out the outputs of leadership. Returns whether one of them was passed to membership.
    fn drain_leadership(&mut self, now: Now) -> bool {
        let mut notified_membership = false;
        while let Some(output) = self.leadership.poll_output() {
            match output {
                leadership::Output::Send { to, message } => {
                    if let Some(plaintext) = self.renewal_bytes(to, &message).or_else(|| encode_control(&message)) {
                        self.outputs.queue.push_back(Output::Transmit { to, plaintext });
                    }
                }
                leadership::Output::Persist { ticket, changes } => {
                    self.outputs.queue.push_back(Output::Persist { ticket, changes });
                }
                leadership::Output::Fetch { hash, len, from } => {
                    self.outputs.queue.push_back(Output::Fetch { hash, len, from });
                }
                leadership::Output::DropBlob { hash } => self.outputs.queue.push_back(Output::DropBlob { hash }),
                leadership::Output::QueryWitness { id, request } => {
                    self.outputs.queue.push_back(Output::QueryWitness { id, request });
                }
                leadership::Output::Event(event) => {
                    if let Event::ProcessEnded { id } = &event {
                        self.handle_process_ended(&id.clone(), now);
                        notified_membership = true;
                    }
                    self.outputs.queue.push_back(Output::Event(event));
                }
            }
        }
        notified_membership
    }

    /// Encodes a lease renewal in its compact form, or returns `None` if the receiver needs the full form.
    fn renewal_bytes(&mut self, to: SocketAddr, message: &Message) -> Option<Vec<u8>> {
        let Body::Renew { epoch, round, .. } = message.body else { return None };
        let use_short_form = self.renewals.record_sent(to, epoch, round);
        let renewal = Renewal::from_message(message).filter(|_| use_short_form)?;
        Some(with_kind_prefix(KIND_RENEWAL, &codec::encode(&renewal).ok()?))
    }

    /// Handles a process exit that a guardian reported, so that membership need not wait for its probes.
    fn handle_process_ended(&mut self, id: &MemberId, now: Now) {
        let generation = self.membership.members().find(|m| m.identity.id == *id).map(|m| m.identity.generation);
        if let Some(generation) = generation {
            self.membership.handle_process_exit(id, generation, now);
        }
    }

    fn handle_membership_output(&mut self, output: membership::Output, now: Now) {
        match output {
            membership::Output::Transmit { to, payload } => {
                self.outputs
                    .queue
                    .push_back(Output::Transmit { to, plaintext: with_kind_prefix(KIND_GOSSIP, &payload) });
            }
            membership::Output::Event(event) => {
                let event = match event {
                    membership::Event::Up { id, restarted } => Event::MemberUp { id, restarted },
                    membership::Event::Suspect { id } => Event::MemberSuspect { id },
                    membership::Event::Refuted { id } => Event::MemberRefuted { id },
                    membership::Event::Down { id } => Event::MemberDown { id },
                    membership::Event::Left { id } => Event::MemberLeft { id },
                    membership::Event::Conflict { id, instances: [a, b], addresses: [addr_a, addr_b] } => {
                        if self.leadership.handle_id_conflict(&id, [(a, addr_a), (b, addr_b)], now) {
                            return;
                        }
                        let text = format!(
                            "two agents use the ID {id}: instance {a} at {addr_a} and instance {b} at {addr_b}; \
                             give each a unique ID"
                        );
                        Event::Alarm { text }
                    }
                    membership::Event::DuplicateProcess { id, instance, addresses: [addr_a, addr_b], .. } => {
                        Event::Alarm {
                            text: format!(
                                "two processes run as {id} with copies of one data directory (instance {instance}), \
                             at {addr_a} and {addr_b}: stop one and give it a data directory of its own"
                            ),
                        }
                    }
                    membership::Event::Renewed { bump } => Event::IdentityRenewed { bump },
                    membership::Event::Late { delay } => Event::Late { delay },
                    membership::Event::Rebuilt => {
                        Event::Alarm { text: "gossip stopped probing and was restarted: please report this".to_owned() }
                    }
                };
                self.outputs.queue.push_back(Output::Event(event));
            }
            membership::Output::AdoptGeneration(generation) => self.outputs.pending_generation = Some(generation),
            membership::Output::Left => self.outputs.has_left = true,
        }
    }

    /// Returns the other members, sorted by ID.
    fn peers(&self) -> impl Iterator<Item = (&MemberId, Peer)> {
        let others = self.membership.members().filter(|m| m.identity.id != self.view.observer);
        others.map(|m| {
            let peer = Peer {
                instance: m.identity.instance,
                addr: m.identity.gossip_addr,
                generation: m.identity.generation,
                state: m.state,
                alive_since: m.alive_since,
                versions: m.identity.versions,
                role: m.identity.role,
            };
            (&m.identity.id, peer)
        })
    }

    /// Returns the member list, reusing the cached one if nothing changed.
    fn member_views(&mut self, now: Now) -> Arc<[MemberView]> {
        let (voters, leader) = (self.autopilot.known_voters(&self.leadership), self.leadership.leader());
        let (revision, missing_voters) =
            (self.membership.revision(), self.missing_voters.list(&voters, &self.membership, now.mono));
        let MemberViewInputs { revision: cached_revision, voters: cached_voters, missing_voters: cached_missing } =
            &self.member_view_inputs;
        if (revision, &*voters, &missing_voters) == (*cached_revision, cached_voters, cached_missing)
            && leader == self.view.leader.as_ref()
        {
            return self.view.members.clone();
        }
        let is_voter = |m: &Member| voters.iter().any(|v| v.id == m.identity.id && v.instance == m.identity.instance);
        let view = |m: &Member| MemberView::new(m, is_voter(m), leader == Some(&m.identity.id));
        let mut views: Vec<_> = self.membership.members().map(view).chain(missing_voters.iter().cloned()).collect();
        self.member_view_inputs = MemberViewInputs { revision, voters: voters.to_vec(), missing_voters };
        views.stable_sort_by(|left, right| left.id.cmp(&right.id));
        views.into()
    }

    /// Appends the unresponsive agents and troubleshooting advice to the reason why there is no leader.
    fn with_advice(&self, mut reason: Reason, members: &[MemberView], now: Now) -> Reason {
        if reason.is_empty() {
            return reason;
        }
        if self.leadership.leader().is_none() {
            reason = reason.and(self.membership.describe_unresponsive(&self.seeds, members));
        }
        reason.and(self.contact.advice(now.mono).map(str::to_owned))
    }

    /// Returns the cluster version for these members, and raises an alarm about agents that are too old.
    fn version_view(&mut self, members: &Arc<[MemberView]>) -> ClusterVersion {
        let number = self.leadership.version();
        if Arc::ptr_eq(members, &self.view.members) && number == self.view.version.number {
            return self.view.version.clone();
        }
        let version = ClusterVersion::new(number, members);
        if let Some(text) = version.alarm().filter(|text| !self.view.alarms.contains(text)) {
            self.outputs.queue.push_back(Output::Event(Event::Alarm { text }));
        }
        version
    }

    /// Returns the voter set, reusing the cached one if nothing changed. Emits an event on a change.
    fn voter_set_view(&mut self) -> Arc<[Voter]> {
        let (voters, cached) = (self.autopilot.known_voters(&self.leadership), &self.view.voter_set);
        if *voters == **cached || self.settings.mode == settings::LeadershipMode::Alive {
            return cached.clone();
        }
        if !cached.is_empty() {
            let ids_except = |included: &[Voter], excluded: &[Voter]| {
                included.iter().filter(|voter| !excluded.contains(voter)).map(|voter| voter.id.clone()).collect()
            };
            let (added, removed, voters) =
                (ids_except(&voters, cached), ids_except(cached, &voters), ids_except(&voters, &[]));
            self.outputs.queue.push_back(Output::Event(Event::VotersChanged { added, removed, voters }));
        }
        Arc::from(&*voters)
    }

    /// Returns the retired members, reusing the cached list if nothing changed.
    fn retired_view(&self) -> Arc<[Voter]> {
        let (retired, cached) = (|| self.leadership.retired_members(), &self.view.retired);
        if retired().eq(cached.iter()) { cached.clone() } else { retired().cloned().collect() }
    }

    /// Returns recovery advice for learners in a cluster without quorum, and logs it once.
    fn advice_for_learners(&mut self, members: &[MemberView], quorum_size: usize, now: Now) -> Option<String> {
        let has_voters = self.settings.mode == settings::LeadershipMode::Quorum
            && !self.autopilot.known_voters(&self.leadership).is_empty();
        let is_leaderless =
            has_voters && self.leadership.leader().is_none() && self.missing_voters.is_discovery_complete(now.mono);
        let advice = is_leaderless.then(|| tolerance::stranded_learner_advice(members, quorum_size)).flatten()?;
        if !self.view.has_stranded_learners {
            self.outputs.queue.push_back(Output::Event(Event::LearnersStranded { advice: advice.clone() }));
        }
        Some(advice)
    }

    fn refresh_view(&mut self, reason: Reason, now: Now) {
        let voter_set = self.voter_set_view();
        let members = self.member_views(now);
        let (voters, leader) = (self.autopilot.known_voters(&self.leadership), self.leadership.leader().cloned());
        let is_live_voter = |m: &&MemberView| m.voter && matches!(m.state, MemberState::Alive | MemberState::Suspect);
        let voter_count = if voters.is_empty() { usize::from(self.settings.expect) } else { voters.len() };
        let members_unchanged = Arc::ptr_eq(&members, &self.view.members);
        let voters_alive =
            if members_unchanged { self.view.voters_alive } else { members.iter().filter(is_live_voter).count() };
        let version = self.version_view(&members);
        let consul_witness = self.leadership.consul_witness();
        let quorum_size = match self.settings.mode {
            settings::LeadershipMode::Quorum if consul_witness.as_ref().is_some_and(|it| it.is_solo) => 1,
            settings::LeadershipMode::Quorum => voter_count / 2 + 1,
            settings::LeadershipMode::Alive => 1,
        };
        let recovery_advice = self.advice_for_learners(&members, quorum_size, now);
        let reason = self.with_advice(reason.and(recovery_advice.clone()), &members, now);
        let mut new_view = View {
            index: self.view.index,
            name: self.view.name.clone(),
            observer: self.view.observer.clone(),
            voters: voter_count,
            voter_set,
            voters_alive,
            quorum_size,
            has_live_lease: leader.is_some(),
            caught_up: self.leadership.has_caught_up(),
            members,
            leader,
            last_release: self.leadership.last_release().cloned(),
            epoch: self.leadership.epoch(),
            mode: self.settings.mode,
            formed: self.leadership.is_formed(),
            bootstrapped_paused: self.leadership.was_bootstrapped_paused(),
            restore_epoch: self.leadership.restore_epoch(),
            has_stranded_learners: recovery_advice.is_some(),
            cluster: self.leadership.durable().cluster,
            reason,
            alarms: self
                .leadership
                .alarms()
                .cloned()
                .chain(self.membership.address_alarms(now))
                .chain(version.alarm())
                .collect(),
            consul_witness,
            version,
            removed_voters: if members_unchanged {
                self.view.removed_voters.clone()
            } else {
                self.leadership.removed_voters().into()
            },
            retired: self.retired_view(),
            no_data_advice: self.no_data_advice(now),
            readiness_obstacle: None,
            replication_faults: self.autopilot.faults().to_vec(),
            has_slow_disk: self.leadership.has_slow_disk(),
            lower_id_explanation: self.autopilot.lower_id_explanation().cloned(),
        };
        new_view.readiness_obstacle = self.autopilot.check_gate(&new_view, &self.leadership);
        self.report_faults(&new_view);
        // Compare the lists separately, because `==` reads every member even if both point to the same list.
        let (previous_members, members) =
            (std::mem::take(&mut self.view.members), std::mem::take(&mut new_view.members));
        if new_view != self.view || !members_unchanged && members != previous_members {
            self.view = View { index: self.view.index + 1, ..new_view };
        }
        if !members_unchanged {
            let changes = MemberChange::between(&previous_members, &members).into_iter();
            self.outputs.queue.extend(changes.map(|change| Output::Event(Event::MemberChanged(change))));
        }
        self.view.members = members;
    }
}
