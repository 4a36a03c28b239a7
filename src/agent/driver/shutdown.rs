//! Hand-over, shutdown, and the end after an error: each waits until nothing runs.

use std::time::Duration;

use quorate_proto::Epoch;
use quorate_proto::identity::AgentRole;
use tracing::{error, info, warn};

use super::Loop;
use super::leading::HandOver;
use super::requests::Leaving;
use crate::agent::settings::SUCCESSOR_WAIT;
use crate::clock;
use crate::cluster::member::MemberState;
use crate::cluster::view::MemberView;
use crate::peer::gossip::command::Command;

/// Interval at which a hand-over or shutdown checks whether it can go on.
const STOP_PERIOD: Duration = Duration::from_millis(10);
/// Limit of the time for which a hand-over waits for changes, events and logs. Only a leader can store them.
const WRITES_WAIT: Duration = Duration::from_secs(2);
/// Interval at which an agent that leaves for good checks whether it is removed from the voters.
const LEAVE_PERIOD: Duration = Duration::from_millis(50);
/// Time for which the gossip thread continues, to repeat its last messages.
const GOSSIP_LINGER: Duration = Duration::from_millis(250);

/// The end of this agent.
#[derive(Default)]
pub(super) struct ShutdownState {
    stopping: Option<Stopping>,
    pub(super) leaving: Option<Leaving>,
    /// Nobody watches the runs any more, so this agent must end them.
    pub(super) guardian_is_lost: bool,
}

/// The shutdown under way.
struct Stopping {
    /// After this time the agent stops without a successor.
    until: Duration,
    said_goodbye: bool,
}

impl ShutdownState {
    /// This agent starts nothing new, and ends.
    pub(super) fn begin(&mut self) {
        self.stopping = Some(Stopping { until: Duration::MAX, said_goodbye: false });
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub(super) fn has_said_goodbye(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| stopping.said_goodbye)
    }

    /// The interval at which the end is checked, if this agent is about to end or to hand over.
    pub(super) fn check_period(&self, hands_over: bool) -> Option<Duration> {
        let stopping = (hands_over || self.is_stopping()).then_some(STOP_PERIOD);
        stopping.or_else(|| self.leaving.as_ref().map(|_| LEAVE_PERIOD))
    }
}

impl Loop {
    pub(super) async fn begin_hand_over(&mut self) {
        self.tasks.stop_starting();
        let stop_runs_at = clock::now().mono + self.runs.current.longest_grace_here();
        self.leadership.hand_over = Some(HandOver { stop_runs_at, stopped: false, writes_until: None });
        if self.shutdown.is_stopping() {
            self.stop_runs("this agent stops");
        }
        self.check_hand_over().await;
    }

    pub(super) fn stop_runs(&mut self, why: &str) {
        if let Some(hand_over) = &mut self.leadership.hand_over {
            hand_over.stopped = true;
        }
        self.stop_runs_of(self.leadership.current.unwrap_or_default(), why);
    }

    /// Stops the runs of this agent's own leadership. Runs that it executes for another leader continue: that leader
    /// decides about them.
    pub(super) fn stop_runs_of(&self, epoch: Epoch, why: &str) {
        self.runs.runner.processes.guardian.stop_all_but(self.runs.current.executor.leases.keys(), epoch, why, None);
    }

    pub(super) async fn check_hand_over(&mut self) {
        self.check_hand_back().await;
        let is_stored = self.leadership.has_lease() && self.recording.is_idle();
        let Some(hand_over) = self.leadership.hand_over.as_mut().filter(|_| self.runs.current.none_here()) else {
            return;
        };
        let now = clock::now().mono;
        let until = *hand_over.writes_until.get_or_insert(now + WRITES_WAIT);
        if now >= until || is_stored && self.runs.runner.observers.logs.are_written() {
            self.leadership.release();
            self.publish();
            self.cluster.command(Command::RunsStopped).await;
        }
    }

    /// Tells the other agents when no run of a lost epoch is alive, so that the next leader need not wait.
    pub(super) async fn check_lost(&mut self) {
        if self.runs.current.none_here()
            && let Some(epoch) = self.leadership.lost.take()
        {
            self.cluster.command(Command::RunsEnded(epoch)).await;
        }
    }

    pub(super) async fn begin_stop(&mut self) {
        info!("stopping: leadership is handed over first");
        self.shutdown.begin();
        self.publish();
        let why = "this agent stops".to_owned();
        self.runs.current.executor.stop(&why);
        if self.leadership.hand_over.is_some() {
            self.stop_runs(&why);
        }
        self.cluster.command(Command::StepDown { why, leaving: true }).await;
        self.check_stop().await;
    }

    /// Leaves the gossip when nothing runs here and another agent leads, or no other agent can lead.
    pub(super) async fn check_stop(&mut self) {
        let view = self.cluster.view();
        let now = clock::now().mono;
        let leading = self.leadership.current.is_some();
        let Some(stopping) = &mut self.shutdown.stopping else { return };
        let makes_none = self.runs.current.executor.leases.is_idle() && self.runs.current.is_empty();
        if stopping.said_goodbye || leading || !makes_none {
            return;
        }
        if stopping.until == Duration::MAX {
            stopping.until = now + SUCCESSOR_WAIT;
        }
        let leads = |m: &MemberView| m.voter && m.role == AgentRole::Agent;
        let others = view.members.iter().any(|m| m.id != self.settings.me && m.state == MemberState::Alive && leads(m));
        let needs_me = view.tiebreaker.as_ref().is_some_and(|witness| witness.leader_needs_me);
        let succeeded = view.leader.as_ref().is_some_and(|leader| *leader != self.settings.me) && !needs_me;
        if succeeded || !others || now >= stopping.until {
            stopping.said_goodbye = true;
            self.cluster.command(Command::Leave).await;
        }
    }

    pub(super) async fn end(mut self, result: Result<(), String>) -> Result<(), String> {
        match &result {
            Err(why) if self.shutdown.guardian_is_lost => {
                error!(reason = why, "the agent stops");
                self.end_without_guardian(why).await;
            }
            Err(why) => {
                error!(reason = why, "the agent stops");
                // An agent that is about to end must neither vote nor renew its lease, even if its runs take long to
                // end.
                self.cluster.command(Command::Halt).await;
                self.lose(why);
                self.runs.runner.processes.guardian.bye().await;
            }
            Ok(()) => self.runs.runner.processes.guardian.bye().await,
        }
        self.runs.runner.observers.traces.flush().await;
        result
    }

    /// Ends the agent after the loss of the guardian, without which no run can be started or watched. First it gives up
    /// the lease. Then it ends the runs, and tells the other agents when nothing is left of them.
    async fn end_without_guardian(&mut self, why: &str) {
        let epoch = self.leadership.current;
        self.lose(why);
        self.cluster.command(Command::EndLease(why.to_owned())).await;
        // This agent is a subreaper too, so it has inherited the processes of the guardian.
        let guardian = self.runs.runner.processes.guardian.clone();
        let swept = tokio::task::spawn_blocking(move || guardian.sweep_orphans()).await;
        let ended = match swept {
            Ok(Ok(0)) => true,
            Ok(Ok(killed)) => {
                warn!(killed, "ended the runs of the lost guardian");
                true
            }
            Ok(Err(error)) => {
                error!(%error, "could not end the runs of the lost guardian");
                false
            }
            Err(error) => {
                error!(%error, "could not end the runs of the lost guardian");
                false
            }
        };
        if let Some(epoch) = epoch.filter(|_| ended) {
            self.cluster.command(Command::RunsEnded(epoch)).await;
        }
        if ended {
            self.cluster.command(Command::NothingRuns).await;
        }
        tokio::time::sleep(GOSSIP_LINGER).await;
        self.cluster.command(Command::Halt).await;
    }
}
