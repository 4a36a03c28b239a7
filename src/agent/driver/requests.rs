//! Requests to a running agent: to step down, to leave for good, to forward a request to the leader.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::Loop;
use crate::agent::request::Request;
use crate::clock;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::view::{MemberView, View};
use crate::peer::api_request::{ApiRequest, ApiResponse, ForwardError};
use crate::peer::control::TooOld;
use crate::peer::gossip::command::Command;

/// Timeout for a former leader to answer earlier requests: a leader that hands over still reports their results.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the removal from the voters when leaving for good.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The current request to leave for good.
pub(super) struct Leaving {
    /// Until when this agent waits for its removal from the voters.
    pub(super) until: Duration,
    /// The caller.
    pub(super) reply: Option<oneshot::Sender<Result<(), String>>>,
}

impl Loop {
    pub(super) async fn request(&mut self, request: Request) {
        match request {
            Request::StepDown(reply) => match self.step_down().await {
                // `lose` answers this when the leadership has ended.
                Ok(successor) => self.leadership.stepping_down.push((successor, reply)),
                Err(why) => drop(reply.send(Err(why))),
            },
            Request::Leave(reply) => self.begin_leave(reply).await,
            Request::Forward(request, reply) => self.forward(request, reply),
            Request::Reload(reply) => self.begin_reload(Some(reply)),
            Request::Differences { agent, differs } => self.note_differences(agent, differs),
            Request::SetEnabled { by, task, enabled, run, reply } => self.set_enabled(&task, enabled, run, &by, reply),
            Request::Create { by, spec, run, reply } => self.create(*spec, run, by, reply),
            Request::Delete { by, task, reply } => self.delete(&task, &by, reply),
            Request::Run { by, task, reply } => self.run_task(&task, &by, reply),
            Request::Cancel { task, by, force, reply } => self.cancel(&task, by, force, reply),
            Request::ShowPlan { task, reply } => self.show_plan(&task, reply),
            Request::ShowInputs { task, reply } => drop(reply.send(self.inputs_now(&task))),
            Request::Decide { task, plan, approved, by, reply } => self.decide(&task, plan, approved, &by, reply),
            Request::Drain { member, drained, by, reply } => self.drain_member(&member, drained, &by, reply),
            Request::Pulse(reply) => drop(reply.send(())),
            Request::LastKnown(reply) => self.answer_last_known(reply),
        }
    }

    pub(super) async fn step_down(&mut self) -> Result<Option<MemberId>, String> {
        let Some(epoch) = self.leadership.current else {
            return Err(match &self.cluster.views.borrow().leader {
                Some(leader) => format!("{} does not lead, {leader} does: ask there", self.settings.me),
                None => format!("{} does not lead, and there is no leader", self.settings.me),
            });
        };
        let view = self.cluster.view();
        if view.mode == LeadershipMode::Alive {
            return Err(
                "leadership = \"alive\": the lowest id alive leads, so it would only lead again; stop it instead"
                    .to_owned(),
            );
        }
        let voter = |m: &&MemberView| m.id != self.settings.me && m.voter && m.state == MemberState::Alive;
        let may = |m: &&MemberView| voter(m) && m.role == AgentRole::Agent;
        let Some(successor) = view.members.iter().find(may).map(|m| m.id.clone()) else {
            let which = if view.members.iter().any(|m| voter(&m)) { "that can lead " } else { "" };
            return Err(format!("no other voter {which}is alive, so the leadership cannot be handed over"));
        };
        self.record_step_down(epoch).await;
        self.cluster.command(Command::StepDown { why: "an operator asked for it".to_owned(), leaving: false }).await;
        Ok(Some(successor))
    }

    /// Forwards a request from this follower to the leader over the encrypted control connection. The answer may take
    /// long, because a change can run Terraform. It is awaited until the leader or the connection is lost.
    pub(super) fn forward(&self, request: ApiRequest, reply: oneshot::Sender<Result<ApiResponse, ForwardError>>) {
        let view = self.shown_view();
        let leader = view.members.iter().find(|m| m.leader && m.id != self.settings.me);
        let Some(leader) = leader.cloned() else {
            let why = if view.reason.is_empty() { "leadership is changing".to_owned() } else { view.reason.clone() };
            drop(reply.send(Err(ForwardError::NoLeader { why, retry_after: Duration::from_secs(1) })));
            return;
        };
        let control = self.cluster.control.clone();
        let must = self.cluster.authorizer.rules().is_some();
        let mut views = self.cluster.views.clone();
        tokio::spawn(async move {
            let begun = clock::now().mono;
            let lost = async {
                let leads = |view: &Arc<View>| view.members.iter().any(|m| m.leader && m.id == leader.id);
                // When this agent stops, its connection to the leader ends.
                drop(views.wait_for(|view| !leads(view)).await);
                tokio::time::sleep(FORMER_LEADER_TIMEOUT).await;
            };
            let answer = tokio::select! {
                answer = control.forward(leader.gossip_addr, request, must) => answer,
                () = lost => return drop(reply.send(Err(ForwardError::Lost { leader: leader.id }))),
            };
            let answer = match answer {
                Err(TooOld) => Err(ForwardError::TooOld { leader: leader.id }),
                Ok(answer) => {
                    let waited = clock::now().mono.saturating_sub(begun);
                    answer.ok_or(ForwardError::NoAnswer { leader: leader.id, waited })
                }
            };
            drop(reply.send(answer));
        });
    }

    // Leaving for good.

    pub(super) async fn begin_leave(&mut self, reply: oneshot::Sender<Result<(), String>>) {
        let voters: Vec<_> = self.cluster.views.borrow().members.iter().filter(|m| m.voter).cloned().collect();
        let votes = voters.iter().any(|m| m.id == self.settings.me);
        let others_lead =
            self.settings.is_witness || voters.iter().any(|m| m.id != self.settings.me && m.role == AgentRole::Agent);
        let last = match (votes, voters.len()) {
            (true, 1) => Some("the last voter cannot leave: stop it instead"),
            (true, _) if !others_lead => {
                Some("the last voter that can lead cannot leave, the others are witnesses: stop it instead")
            }
            _ => None,
        };
        if let Some(why) = last {
            drop(reply.send(Err(why.to_owned())));
            return;
        }
        if self.shutdown.leaving.is_some() {
            drop(reply.send(Err("this agent is leaving already".to_owned())));
            return;
        }
        info!("leaving for good: leadership is handed over, then this agent is removed from the voters");
        self.shutdown.leaving = Some(Leaving { until: clock::now().mono + LEAVE_TIMEOUT, reply: Some(reply) });
        self.cluster.command(Command::StepDown { why: "this agent leaves".to_owned(), leaving: true }).await;
    }

    /// Asks the leader to remove this agent from the voters, until that is done. Then the agent stops.
    pub(super) async fn check_leave(&mut self) {
        let view = self.cluster.view();
        let leads = self.leadership.current.is_some();
        let Some(Leaving { until, reply }) = &mut self.shutdown.leaving else { return };
        if leads {
            // The hand-over waits for runs, and there is no other leader to ask before it ends.
            *until = clock::now().mono + LEAVE_TIMEOUT;
        }
        // In mode `alive` there is no list of voters to be removed from.
        let listed =
            view.mode == LeadershipMode::Quorum && view.members.iter().any(|m| m.id == self.settings.me && m.voter);
        let removed = view.formed && !leads && !listed;
        let late = clock::now().mono >= *until;
        if removed || late {
            if let Some(reply) = reply.take() {
                let answer = if removed {
                    Ok(())
                } else {
                    let text = "the leader did not remove this agent from the voters in time: it has not left, and it will \
                                not lead before it is restarted; ask again when there is a leader";
                    warn!("{text}");
                    Err(text.to_owned())
                };
                drop(reply.send(answer));
            }
            self.shutdown.leaving = None;
            if removed && !self.shutdown.is_stopping() {
                self.shutdown.begin();
                self.publish();
            }
            return;
        }
        if let Some(leader) = view.members.iter().find(|m| m.leader && m.id != self.settings.me) {
            self.cluster.control.ask_to_be_removed(leader.gossip_addr, self.settings.me.clone()).await;
        }
    }
}
