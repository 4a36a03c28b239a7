//! The start and end of a leadership.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{Epoch, MemberId};
use tokio::sync::{oneshot, watch};
use tracing::debug;

use super::Loop;
use super::hand_back::HandBack;
use crate::agent::epochs;
use crate::agent::leadership::Leadership;
use crate::agent::request::ChangeError;
use crate::clock;
use crate::cluster::Lease;
use crate::cluster::leadership::{Leaderships, Released};
use crate::cluster::settings::LeadershipMode;
use crate::journal::{self, Journal, Unfinished};
use crate::report::metrics::Metrics;
use crate::task;

/// The leadership of this agent, from its lease to its end.
pub(super) struct LeadershipState {
    /// The lease, for all parts of this agent. `None` while it is suspended too.
    lease: watch::Sender<Option<Lease>>,
    /// Shows the end of the lease.
    metrics: Arc<Metrics>,
    /// When the newest lease began, by `Now::mono`.
    since: Duration,
    /// The epoch of the leadership, also while its lease is suspended.
    pub(super) current: Option<Epoch>,
    pub(super) recovery: Recovery,
    pub(super) hand_over: Option<HandOver>,
    /// The hand-over is complete. The successor may lead before the core reports the end of the lease.
    pub(super) is_released: bool,
    pub(super) hand_back: HandBack,
    /// The callers that asked this agent to step down, each with the expected successor.
    pub(super) stepping_down: Vec<StepDownRequest>,
    /// The epoch of a lost leadership whose runs may still be alive.
    pub(super) lost: Option<Epoch>,
}

/// How far a new leader is with reading the stored data.
#[derive(Default)]
pub(super) struct Recovery {
    /// This agent has read the tasks and events for this leadership. Before that, its data may be old, so it neither
    /// shows nor changes it.
    has_read: bool,
    /// Why this agent cannot read the stored data. It then never leads again.
    pub(super) unreadable: Option<String>,
}

/// The requested successor, and who gets the answer.
type StepDownRequest = (Option<MemberId>, oneshot::Sender<Result<Option<MemberId>, String>>);

/// The hand-over under way.
pub(super) struct HandOver {
    /// When runs that have not ended are stopped.
    pub(super) stop_runs_at: Duration,
    pub(super) stopped: bool,
    /// No run is left. Until this time the leadership is kept to finish its writes.
    pub(super) writes_until: Option<Duration>,
}

impl LeadershipState {
    /// Before the first leadership.
    pub(super) fn new(lease: watch::Sender<Option<Lease>>, metrics: Arc<Metrics>, began: Duration) -> Self {
        Self {
            lease,
            metrics,
            since: began,
            current: None,
            recovery: Recovery::default(),
            hand_over: None,
            is_released: false,
            hand_back: HandBack::default(),
            stepping_down: Vec::new(),
            lost: None,
        }
    }

    /// A new leadership begins. Its lease follows with [`Self::set_lease`].
    fn begin(&mut self, epoch: Epoch) {
        self.since = clock::now().mono;
        (self.current, self.hand_over, self.is_released) = (Some(epoch), None, false);
        self.recovery.has_read = false;
    }

    /// The leadership is over.
    fn end(&mut self) {
        self.set_lease(None);
        self.hand_back = HandBack::default();
        (self.current, self.hand_over, self.is_released) = (None, None, false);
        self.recovery.has_read = false;
    }

    /// The hand-over is complete, so no part of this agent may answer as the leader (R11).
    pub(super) fn release(&mut self) {
        (self.hand_over, self.is_released) = (None, true);
        self.set_lease(None);
    }

    /// Whether the leadership is not over, but has no lease. The core will soon renew or end it.
    pub(super) fn is_suspended(&self) -> bool {
        self.current.is_some() && !self.has_lease()
    }

    /// The lease has a new end, or is suspended.
    pub(super) fn set_lease(&self, lease: Option<Lease>) {
        self.lease.send_replace(lease);
        self.metrics.set_lease_end(lease.map(|lease| lease.ends_boot()));
    }

    /// The stored data has been read.
    pub(super) fn set_read(&mut self) {
        self.recovery.has_read = true;
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.borrow().is_some()
    }

    /// The epoch of the lease, unless it is suspended.
    pub(super) fn lease_epoch(&self) -> Option<Epoch> {
        self.lease.borrow().as_ref().map(Lease::epoch)
    }

    /// The epoch under which this agent leads. It has a lease, and has read the stored data about the tasks. This does
    /// not read the clock: the core checks the lease for each write, and `Handle` for each request.
    pub(super) fn epoch(&self) -> Option<Epoch> {
        self.lease_epoch().filter(|epoch| self.has_read_for(*epoch))
    }

    /// Whether this agent has read the stored data for this leadership, and the leadership is not over.
    pub(super) fn has_read_for(&self, epoch: Epoch) -> bool {
        self.recovery.has_read && self.current == Some(epoch)
    }

    /// The epoch under which a change may be stored. A hand-over accepts changes while it waits for runs, which can take
    /// a minute. The next leader starts the runs that follow from them.
    pub(super) fn may_change(&self) -> Result<Epoch, ChangeError> {
        self.epoch().filter(|_| !self.waits_for_writes()).ok_or(ChangeError::NotLeading)
    }

    /// The epoch under which a run may start or be adopted.
    pub(super) fn may_run(&self) -> Result<Epoch, ChangeError> {
        self.epoch().filter(|_| self.hand_over.is_none()).ok_or(ChangeError::NotLeading)
    }

    /// When a hand-over stops the runs that have not ended.
    pub(super) fn stop_runs_at(&self) -> Option<Duration> {
        self.hand_over.as_ref().filter(|it| !it.stopped).map(|it| it.stop_runs_at)
    }

    /// Whether a hand-over waits only for its last writes.
    pub(super) fn waits_for_writes(&self) -> bool {
        self.hand_over.as_ref().is_some_and(|it| it.writes_until.is_some())
    }
}

impl Loop {
    pub(super) fn lead(&mut self, lease: Lease, journal: &Journal, released: &Released, leaderships: &Leaderships) {
        let now = clock::now().mono;
        let over_for = |epoch| leaderships.over_for(epoch, now);
        let unfinished = journal::unfinished(journal, released, &self.runs.former.ended, lease.epoch(), over_for);
        for Unfinished { task, wait, text } in &unfinished {
            debug!(task, wait = ?wait, "{text}");
        }
        self.leadership.begin(lease.epoch());
        self.extend(lease);
        self.note_interrupted(journal, &unfinished, lease.epoch());
        self.recover(lease.epoch(), unfinished, journal);
    }

    /// The stored data about the tasks has been read, so they can start.
    pub(super) fn take_over(&mut self, epoch: Epoch, unfinished: Vec<Unfinished>) {
        if self.begin_sequence(epoch) {
            return self.publish();
        }
        let now = clock::now();
        let tasks = self.sources.roster.tasks().len();
        self.runs.runner.observers.traces.took_over(
            &self.settings.cluster_name,
            epoch,
            self.leadership.since,
            tasks,
            unfinished.len(),
        );
        let waits =
            unfinished.into_iter().map(|u| task::Unfinished { task: u.task, until: now.mono + u.wait, text: u.text });
        self.tasks.handle_lease(epoch, waits.collect(), now, clock::wall());
        self.publish();
        self.note_epoch(epoch);
    }

    /// Stores the new leadership in the list of past leaders, without blocking this loop.
    fn note_epoch(&self, epoch: Epoch) {
        if self.cluster.views.borrow().mode != LeadershipMode::Quorum {
            return;
        }
        let seen = self.published.history.leaderships();
        let newest = seen.last().filter(|of| of.leader == self.settings.me && of.until.is_none());
        let (from, why) = newest.map_or((clock::utc(), String::new()), |of| (of.from, of.why.clone()));
        let own = Leadership { leader: self.settings.me.clone(), epoch, from, until: None, why, end: String::new() };
        tokio::spawn(epochs::begin(self.cluster.replica.clone(), own, seen));
    }

    pub(super) fn extend(&mut self, lease: Lease) {
        self.leadership.set_lease(Some(lease));
        self.runs.runner.processes.guardian.deadline(&lease);
    }

    pub(super) fn lose(&mut self, why: &str) {
        let epoch = self.leadership.current.unwrap_or_default();
        self.leadership.end();
        self.stop_runs_of(epoch, why);
        self.runs.former.interrupted.clear();
        self.recording.leadership_lost();
        self.runs.runner.leader.clear();
        self.tasks.handle_lease_lost();
        self.unwatch();
        self.runs.requested.leadership_lost();
        self.publish();
        for (successor, reply) in self.leadership.stepping_down.drain(..) {
            drop(reply.send(Ok(successor)));
        }
    }
}
