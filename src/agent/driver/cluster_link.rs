//! The loop's connection with the core of the cluster, and with the other agents.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use tokio::sync::{mpsc, watch};

use super::base::Base;
use crate::agent::access::Authorizer;
use crate::cluster::View;
use crate::cluster::member::MemberState;
use crate::cluster::view::MemberView;
use crate::peer::control::Control;
use crate::peer::gossip::command::{Command, ProposeError};
use crate::peer::persist;
use crate::peer::replica::Replica;
use crate::source::members;
use crate::task::MemberInput;

/// See the module.
pub(super) struct ClusterLink {
    commands: mpsc::Sender<Command>,
    pub(super) replica: Replica,
    pub(super) views: watch::Receiver<Arc<View>>,
    pub(super) control: Control,
    /// Checks the callers of requests, also of those that other agents forward.
    pub(super) authorizer: Arc<Authorizer>,
    store: persist::Store,
    /// The addresses of the other agents, as they were last stored.
    address_book: Vec<(MemberId, SocketAddr)>,
    /// The members, as the tasks know them.
    members: Vec<MemberInput>,
}

impl ClusterLink {
    pub(super) fn new(base: Base, authorizer: Arc<Authorizer>) -> Self {
        Self {
            commands: base.commands,
            replica: base.replica,
            views: base.views,
            control: base.control,
            authorizer,
            store: base.store,
            address_book: Vec::new(),
            members: Vec::new(),
        }
    }

    /// The current view of the cluster.
    pub(super) fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }

    /// The members that are alive and may execute runs.
    pub(super) fn alive(&self) -> BTreeSet<MemberId> {
        let view = self.views.borrow();
        let makes_runs = |it: &&MemberView| it.state == MemberState::Alive && it.role == AgentRole::Agent;
        view.members.iter().filter(makes_runs).map(|it| it.id.clone()).collect()
    }

    /// Sends a command to the core. Commands arrive in order.
    pub(super) async fn command(&self, command: Command) {
        // This fails only when the gossip thread has ended: after the goodbye, or after `Command::Halt`.
        drop(self.commands.send(command).await);
    }

    /// Sends a write to the core, in order with the commands. Returns its outcome, which takes longer.
    pub(super) async fn propose(
        &self,
        epoch: Epoch,
        entries: Vec<Entry>,
    ) -> impl Future<Output = Result<(), ProposeError>> + Send + use<> {
        let (command, outcome) = self.replica.proposal(epoch, entries);
        self.command(command).await;
        outcome
    }

    /// The members, if they have changed since the last call.
    pub(super) fn changed_members(&mut self) -> Option<&[MemberInput]> {
        let members = members::members(&self.views.borrow_and_update());
        if members == self.members {
            return None;
        }
        self.members = members;
        Some(&self.members)
    }

    /// Stores the addresses of the other agents if they have changed.
    pub(super) fn remember_addresses(&mut self, me: &MemberId) {
        let view = self.view();
        let is_worth_it = |m: &&MemberView| m.id != *me && m.state != MemberState::Left && m.gossip_addr.port() != 0;
        let others = view.members.iter().filter(is_worth_it);
        let peers: Vec<(MemberId, SocketAddr)> = others.map(|m| (m.id.clone(), m.gossip_addr)).collect();
        if peers != self.address_book {
            self.address_book.clone_from(&peers);
            self.store.remember(peers);
        }
    }
}
