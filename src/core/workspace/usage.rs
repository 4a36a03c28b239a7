//! Who uses a state in a backend of Terraform: the processes that may have locked it, and the task that owns its URL.
//!
//! Terraform chooses the id of its lock and tells nobody. But the lock shows `user@host` and the time of its creation. So a
//! run stores these before each process that locks, and removes them when that has ended cleanly. What stays describes the
//! locks that lost runs may have left (docs/protocol.md, W6).

use serde::{Deserialize, Serialize};

use super::remember;
use crate::extensible::{UnknownFields, is_default};
use crate::ids::RunId;

/// Terraform locks before it plans, and does not wait for a lock. One that was created later than this after the start of a
/// process is another's, even if nobody saw that process end.
const LOCKS_WITHIN_MS: i64 = 120_000;

/// The part of a task's record that says who uses its state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The newest first.
    #[serde(default, skip_serializing_if = "is_default")]
    lockers: Vec<Locker>,
    /// The lock that has stopped the last apply.
    #[serde(default, skip_serializing_if = "is_default")]
    pub blocked_by: Option<LockAdvice>,
    /// The task's right to the URL of its backend `http`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim: Option<Claim>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The right to a URL. The leader gives it to one task, so that two first runs do not both find it free (W7).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Claim {
    /// The task owns the URL with this hash.
    Owns(String),
    /// Its URL is another task's.
    Refused,
}

/// What a person can do about a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockAdvice {
    /// Who holds it, and what to check.
    pub text: String,
    /// The command that ends it.
    pub command: String,
}

/// A process of Terraform that may hold the lock. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Locker {
    run: RunId,
    /// `user@host`
    who: String,
    /// By the clock that also dates its lock.
    started_ms: i64,
    /// When it was certainly over. `None`: it may be alive.
    ended_ms: Option<i64>,
}

impl Usage {
    /// A run is about to start a process that locks.
    pub fn note_start(&mut self, run: RunId, who: String, now_ms: i64) {
        remember(&mut self.lockers, Locker { run, who, started_ms: now_ms, ended_ms: None });
    }

    /// That process has ended, and has left no lock.
    pub fn note_clean_end(&mut self) {
        self.lockers.retain(|locker| locker.ended_ms.is_some());
    }

    /// All processes are certainly over, and may have left a lock.
    pub fn note_lost(&mut self, now_ms: i64) {
        for locker in &mut self.lockers {
            locker.ended_ms.get_or_insert(now_ms);
        }
    }

    /// The run that has left the lock with this holder and time of creation. `None`: the lock must stay.
    pub fn lost_run_with_lock(&self, who: &str, created_ms: i64) -> Option<RunId> {
        self.lockers.iter().find_map(|locker| {
            let latest = locker.ended_ms?.min(locker.started_ms.saturating_add(LOCKS_WITHIN_MS));
            (locker.who == who && (locker.started_ms..=latest).contains(&created_ms)).then_some(locker.run)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started() -> Usage {
        let mut usage = Usage::default();
        usage.note_start(RunId::from_bytes([1; 16]), "cts@a1".to_owned(), 1_000);
        usage
    }

    #[test]
    fn a_lock_is_that_of_a_lost_run_only_with_its_user_host_and_time() {
        let mut usage = started();
        assert_eq!(usage.lost_run_with_lock("cts@a1", 2_000), None, "the process may be alive");
        usage.note_lost(5_000);
        usage.note_start(RunId::from_bytes([2; 16]), "cts@a1".to_owned(), 6_000);
        usage.note_clean_end();
        usage.note_lost(9_000);
        assert_eq!(usage.lost_run_with_lock("cts@a1", 2_000), Some(RunId::from_bytes([1; 16])));
        for (who, created) in [("root@a1", 2_000), ("cts@a2", 2_000), ("cts@a1", 999), ("cts@a1", 7_000)] {
            assert_eq!(usage.lost_run_with_lock(who, created), None, "{who} at {created}");
        }
    }

    #[test]
    fn a_lock_that_somebody_took_during_a_long_outage_stays() {
        let mut usage = started();
        usage.note_lost(7_200_000);
        assert_eq!(usage.lost_run_with_lock("cts@a1", 3_600_000), None);
    }
}
