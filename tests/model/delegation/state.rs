//! The model's state: leaders, executors, the journal and messages in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::cluster::Now;
use quorate_core::delegation::{
    DelegatedRuns, DelegationRule, DelegationRules, Delegations, InheritedRun, RemoteAttempt,
};
use quorate_core::journal::{JournalEntry, RunPlacement};
use quorate_core::records::RUN;
use quorate_core::task::RunId;
use quorate_proto::message::Entry;
use quorate_proto::{BootNonce, Epoch, MemberId};

/// The duration of a renewed leader lease, in seconds.
pub(super) const LEASE: u64 = 2;
/// How much longer a run in progress may continue.
pub(super) const ADOPTION_WINDOW: u64 = 2;
/// The time between SIGINT and SIGKILL.
pub(super) const GRACE: u64 = 1;
/// The time allowed for killing and reaping after the grace period, as in `journal::termination_time`.
pub(super) const REAPING: u64 = 1;
pub(super) const TASK: &str = "t";
pub(super) const EXECUTORS: usize = 2;
/// Number of messages that may be delivered again.
pub(super) const REPEATS: u8 = 2;

pub(crate) const NEVER_TWO: &str = "I13 never two runs of a task";
pub(crate) const NEWEST: &str = "D7 a member obeys no leader older than one that it has heard of";
pub(crate) const ADOPTED: &str = "a run goes on under the next leader";
pub(crate) const ADOPTED_TWICE: &str = "a run goes on under the third leader";
pub(crate) const REPLACED: &str = "a run follows one whose executor was silent";
pub(crate) const EXIT_REPORTED: &str = "a run follows one that was told to be over";
pub(crate) const RESTARTED: &str = "a new process of a member executes a run";
pub(crate) const SECOND_ATTEMPT: &str = "a run has a second attempt";
pub(crate) const LEASE_LOST_AFTER_JOURNAL: &str = "a lease ends between the journal and the authority";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) rules: DelegationRules,
    /// The time limit in seconds.
    pub(crate) time_limit: u64,
    /// The maximum number of runs.
    pub(crate) runs: u8,
    /// The maximum number of messages in flight.
    pub(crate) messages: usize,
    /// The maximum number of queries per executor process.
    pub(crate) max_queries: u8,
    /// The number of successive leaders. Each may also execute runs.
    pub(crate) leaders: usize,
    /// Disables process crashes, message loss and duplication, and run failures, so that the search goes deeper with
    /// the remaining actions.
    pub(crate) is_fault_free: bool,
}

/// Identifies an attempt by run number and attempt number.
pub(super) type AttemptId = (u8, u8);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Process {
    /// Runs until this moment, unless the lease is extended.
    Running { deadline: Duration },
    /// SIGINT was sent, and the process exits by `until`.
    Stopping { until: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Message {
    Assign { to: usize, it: AttemptId, epoch: u64 },
    Begin { from: usize, boot: u8, to: usize, it: AttemptId, asked: u64 },
    Ask { from: usize, boot: u8, to: usize, asked: u64, runs: Vec<AttemptId> },
    Authority { to: usize, boot: u8, asked: u64, about: Vec<AttemptId>, epoch: u64, left: u64, said: [Vec<u8>; 2] },
    Ended { from: usize, boot: u8, to: usize, it: AttemptId },
    ProcessEnded { of: usize, boot: u8 },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Executor {
    pub(super) boot: u8,
    pub(super) alive: bool,
    pub(super) delegated: DelegatedRuns,
    pub(super) query_count: u8,
    /// The attempts that this process executes, and whether each has finished.
    pub(super) attempts: BTreeMap<AttemptId, bool>,
    /// The latest epoch that this process has seen. Only the checker uses it, not the state machine.
    pub(super) highest_epoch: u64,
}

/// A start that is being written to the journal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingStart {
    pub(super) leader: usize,
    pub(super) attempt: RemoteAttempt,
    pub(super) from: usize,
    pub(super) boot: u8,
    pub(super) requested_at: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) now: u64,
    /// The latest leader, and when its lease expires.
    pub(super) leader: usize,
    pub(super) lease_expiry: u64,
    pub(super) delegations: Vec<Delegations>,
    /// The journal registers, in the production format.
    pub(super) runs: BTreeMap<String, Vec<u8>>,
    pub(super) pending_start: Option<PendingStart>,
    /// The run that the latest leader inherited, and the deadline of the task's wait for it.
    pub(super) inherited: Option<InheritedRun>,
    pub(super) waits_until: Duration,
    /// The run that the latest leader executes itself.
    pub(super) local: Option<u8>,
    pub(super) executors: Vec<Executor>,
    /// The run processes, keyed by the executor or leader process that started them.
    pub(super) processes: BTreeMap<(usize, u8), (AttemptId, Process)>,
    /// Processes whose guardian reported that all their runs have exited.
    pub(super) ended: BTreeSet<(MemberId, BootNonce)>,
    pub(super) messages: BTreeSet<Message>,
    pub(super) repeats: u8,
    pub(super) run_count: u8,
    /// The most recently finished attempt, and its outcome.
    pub(super) last_finished: Option<(AttemptId, &'static str)>,
    pub(super) adoptions: u8,
    pub(super) seen: BTreeSet<&'static str>,
    /// Whether a member followed a stale leader.
    pub(super) followed_stale_leader: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    Tick,
    Renew,
    StepDown,
    NextLeads,
    Assign { executor: usize },
    TryAgain { executor: usize },
    StartLocal,
    Written,
    Withdraw { run: u8 },
    LookAfterTime,
    Begin { executor: usize, it: AttemptId },
    Ask { executor: usize, leader: usize },
    StartProcess { executor: usize, it: AttemptId },
    Exit { place: (usize, u8) },
    Tell { executor: usize, leader: usize, it: AttemptId },
    AgentDies { executor: usize },
    AgentReturns { executor: usize },
    GuardianSpeaks { executor: usize },
    Deliver(Message),
    Repeat(Message),
    Lose(Message),
}

impl Action {
    /// Returns the relative probability that a random walk takes this action.
    pub(crate) fn weight(&self) -> u32 {
        match self {
            Self::Assign { .. } | Self::Begin { .. } | Self::StartProcess { .. } | Self::Written | Self::Deliver(_) => {
                12
            }
            Self::Renew | Self::LookAfterTime => 10,
            Self::Tick => 8,
            Self::NextLeads | Self::Ask { .. } | Self::TryAgain { .. } | Self::AgentReturns { .. } => 4,
            Self::StepDown | Self::StartLocal | Self::GuardianSpeaks { .. } => 2,
            Self::Exit { .. }
            | Self::Tell { .. }
            | Self::Withdraw { .. }
            | Self::AgentDies { .. }
            | Self::Repeat(_)
            | Self::Lose(_) => 1,
        }
    }
}

pub(super) fn at(seconds: u64) -> Now {
    let time = Duration::from_secs(seconds);
    Now { mono: time, boot: time }
}

pub(super) fn run(number: u8) -> RunId {
    RunId::from_u128(u128::from(number))
}

pub(super) fn number(run: RunId) -> u8 {
    u8::try_from(run.uuid().as_u128()).unwrap()
}

/// Returns the member ID for an index. Executors come first, then leaders.
pub(super) fn member(index: usize) -> MemberId {
    MemberId::new(format!("x{index}")).unwrap()
}

pub(super) fn nonce(boot: u8) -> BootNonce {
    BootNonce([boot; 16])
}

pub(super) fn attempt(attempt_id: AttemptId, from: usize, boot: u8) -> RemoteAttempt {
    RemoteAttempt { run: run(attempt_id.0), number: attempt_id.1.into(), executor: member(from), boot: nonce(boot) }
}

pub(super) fn epoch(leader: usize) -> Epoch {
    Epoch(leader as u64 + 1)
}

pub(super) fn executor(bounds: &Bounds, boot: u8) -> Executor {
    let delegated = DelegatedRuns::new(bounds.rules, Duration::from_secs(ADOPTION_WINDOW));
    Executor { boot, alive: true, delegated, query_count: 0, attempts: BTreeMap::new(), highest_epoch: 0 }
}

impl State {
    pub(super) fn new(bounds: &Bounds) -> Self {
        Self {
            now: 0,
            leader: 0,
            lease_expiry: LEASE,
            delegations: vec![Delegations::new(bounds.rules); bounds.leaders],
            runs: BTreeMap::new(),
            pending_start: None,
            inherited: None,
            waits_until: Duration::ZERO,
            local: None,
            executors: (0..EXECUTORS).map(|_| executor(bounds, 1)).collect(),
            processes: BTreeMap::new(),
            ended: BTreeSet::new(),
            messages: BTreeSet::new(),
            repeats: 0,
            run_count: 0,
            last_finished: None,
            adoptions: 0,
            seen: BTreeSet::new(),
            followed_stale_leader: false,
        }
    }

    /// Returns the violated property, if any.
    pub(crate) fn violation(&self) -> Option<&'static str> {
        let two = (self.processes.len() > 1).then_some(NEVER_TWO);
        two.or_else(|| self.followed_stale_leader.then_some(NEWEST))
    }

    /// The events so far.
    pub(crate) fn seen(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.seen.iter().copied()
    }

    /// The remaining time of a leader's lease.
    pub(super) fn lease_remaining(&self, leader: usize) -> u64 {
        if leader == self.leader { self.lease_expiry.saturating_sub(self.now) } else { 0 }
    }

    /// Returns the remainder of a leader's lease, and how long an active run may continue under it.
    pub(super) fn delegable_lease(&self, leader: usize, rules: DelegationRules) -> Option<(u64, Duration)> {
        let remaining = self.lease_remaining(leader);
        let claims = remaining == 0 && leader <= self.leader && !rules.is_enabled(DelegationRule::GrantRequiresLease);
        let remaining = if claims { LEASE } else { remaining };
        (remaining > 0).then(|| (remaining, Duration::from_secs(remaining + ADOPTION_WINDOW)))
    }

    pub(super) fn write(&mut self, entry: Entry) {
        let Entry { key, value: Some(value) } = entry else { panic!("a register") };
        self.runs.insert(key, value);
    }

    pub(super) fn latest_entry(&self) -> Option<JournalEntry> {
        self.runs.values().next().map(|value| RUN.decode(value).unwrap())
    }

    pub(super) fn journal_start(&mut self, leader: usize, run: RunId, index: usize, boot: Option<u8>) {
        let (agent, epoch) = (member(index), epoch(leader));
        let placement =
            boot.map(|boot| RunPlacement { boot: nonce(boot), max_overrun_ms: (LEASE + ADOPTION_WINDOW) * 1000 });
        self.write(RUN.put(TASK, &JournalEntry { placement, ..JournalEntry::new(epoch, run, agent, GRACE * 1000) }));
    }

    /// Records that the leader knows that the latest run finished.
    pub(super) fn journal_finish(&mut self, attempt_id: AttemptId, outcome: &'static str) {
        self.last_finished = Some((attempt_id, outcome));
        if let Some(entry) = self.latest_entry().filter(|entry| entry.run == run(attempt_id.0)) {
            self.write(RUN.put(TASK, &JournalEntry { finished: true, ..entry }));
        }
    }

    /// Whether the leader may start a run of the task.
    pub(super) fn can_start_run(&self) -> bool {
        let waits = at(self.now).mono < self.waits_until;
        self.lease_remaining(self.leader) > 0
            && self.local.is_none()
            && !waits
            && !self.delegations[self.leader].has_task(TASK)
    }
}
