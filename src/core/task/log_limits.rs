//! Retention and size limits for run logs.

use std::time::Duration;

/// The maximum number of logs across all tasks. Each log costs 200 bytes of memory on every agent, and slows down a new
/// leader.
const TOTAL_LOGS_MAX: usize = 10_000;

/// The `runs` configuration block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLimits {
    /// The number of logs retained per task. If 0, a log is deleted when its task next runs.
    pub keep: usize,
    /// The maximum compressed size of a log, in bytes.
    pub max_size: usize,
    /// How long a log is retained after its run finishes.
    pub max_age: Duration,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { keep: 100, max_size: 1 << 20, max_age: Duration::from_hours(30 * 24) }
    }
}

impl LogLimits {
    /// The limits for this number of tasks.
    #[must_use]
    pub fn for_tasks(self, task_count: usize) -> Self {
        let per_task = (TOTAL_LOGS_MAX / task_count.max(1)).max(1);
        Self { keep: self.keep.min(per_task), ..self }
    }

    /// The limits while the task has a run in progress. Its log evicts no other, because it may not be kept.
    #[must_use]
    pub fn with_active_run(self) -> Self {
        Self { keep: self.keep + usize::from(self.keep > 0), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_task_log_retention_shrinks_as_the_task_count_grows() {
        let bounds = LogLimits::default();
        assert_eq!(bounds.for_tasks(0).keep, 100);
        assert_eq!(bounds.for_tasks(100).keep, 100);
        assert_eq!(bounds.for_tasks(1_000).keep, 10);
        assert_eq!(bounds.for_tasks(1_000_000).keep, 1);
        assert_eq!(LogLimits { keep: 3, ..bounds }.for_tasks(1_000).keep, 3);
    }
}
