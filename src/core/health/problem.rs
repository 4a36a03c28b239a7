//! The reasons why a cluster is not healthy.

use std::time::Duration;

use jiff::Timestamp;
use quorate_proto::MemberId;

/// A kind of problem, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// There is no leader with a quorum.
    NoLeader,
    /// A member does not respond.
    Down,
    /// A voter was shut down.
    Stopped,
    /// No known member has a voter's data directory.
    MissingVote,
    /// A live member cannot replicate.
    CannotReplicate,
    /// A live member cannot run some tasks, or cannot read a site that another voter can read.
    CannotWork,
    /// A member does not support the cluster version.
    TooOld,
    /// A voter cannot reach the Consul witness.
    Witness,
    /// A member's API certificate has expired or is about to.
    Certificate,
}

impl ProblemKind {
    /// Every kind.
    pub const ALL: [Self; 9] = [
        Self::NoLeader,
        Self::Down,
        Self::Stopped,
        Self::MissingVote,
        Self::CannotReplicate,
        Self::CannotWork,
        Self::TooOld,
        Self::Witness,
        Self::Certificate,
    ];

    /// Returns the name used in the API and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoLeader => "no-leader",
            Self::Down => "down",
            Self::Stopped => "stopped",
            Self::MissingVote => "missing-vote",
            Self::CannotReplicate => "cannot-replicate",
            Self::CannotWork => "cannot-work",
            Self::TooOld => "too-old",
            Self::Witness => "witness",
            Self::Certificate => "certificate",
        }
    }
}

/// One reason why a cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong.
    pub kind: ProblemKind,
    /// The affected member, or `None` for the whole cluster.
    pub member: Option<MemberId>,
    /// One sentence without task names or error output, because callers with any permissions may read it.
    pub text: String,
    /// Whether all live voters have the same fault, such as an unreachable source.
    pub is_shared: bool,
}

impl Problem {
    pub(super) fn of_cluster(kind: ProblemKind, text: &str) -> Self {
        Self { kind, member: None, text: text.to_owned(), is_shared: false }
    }

    pub(super) fn of_member(kind: ProblemKind, member: &MemberId, predicate: &str) -> Self {
        Self { kind, member: Some(member.clone()), text: format!("{member} {predicate}"), is_shared: false }
    }

    pub(super) fn of_certificate(member: &MemberId, expiry: i64) -> Self {
        let date = Timestamp::from_second(expiry).unwrap_or_default().strftime("%Y-%m-%d %H:%M UTC");
        Self::of_member(
            ProblemKind::Certificate,
            member,
            &format!("has an API certificate with the expiry date {date}"),
        )
    }

    /// Returns how long the problem must last before it causes a `member` notification, or `None` if it never does.
    pub fn notification_delay(&self) -> Option<Duration> {
        match self.kind {
            // The affected tasks report a shared fault, and a missing vote follows a member that was reported as down.
            _ if self.is_shared => None,
            ProblemKind::NoLeader | ProblemKind::MissingVote => None,
            ProblemKind::Down | ProblemKind::Certificate => Some(Duration::ZERO),
            // A rolling restart pages nobody.
            ProblemKind::Stopped => Some(Duration::from_mins(3)),
            ProblemKind::CannotReplicate | ProblemKind::CannotWork | ProblemKind::TooOld | ProblemKind::Witness => {
                Some(Duration::from_secs(30))
            }
        }
    }
}
