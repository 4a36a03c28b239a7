//! Limits for the logs of runs.

use std::time::Duration;

/// Limit of logs of all tasks together. Each costs every agent two hundred bytes of memory, and each new leader some
/// time.
const ALL_MAX: usize = 10_000;

/// `runs` of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBounds {
    /// How many logs of a task are kept. With 0, a log is deleted at the next run of its task.
    pub keep: usize,
    /// The most bytes of a log, compressed.
    pub max_size: usize,
    /// How long a log is kept after the end of its run.
    pub max_age: Duration,
}

impl Default for LogBounds {
    fn default() -> Self {
        Self { keep: 100, max_size: 1 << 20, max_age: Duration::from_hours(30 * 24) }
    }
}

impl LogBounds {
    /// The limits for this number of tasks.
    #[must_use]
    pub fn for_tasks(self, tasks: usize) -> Self {
        let share = (ALL_MAX / tasks.max(1)).max(1);
        Self { keep: self.keep.min(share), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_of_many_tasks_have_a_bound_together() {
        let bounds = LogBounds::default();
        assert_eq!(bounds.for_tasks(0).keep, 100);
        assert_eq!(bounds.for_tasks(100).keep, 100);
        assert_eq!(bounds.for_tasks(1_000).keep, 10);
        assert_eq!(bounds.for_tasks(1_000_000).keep, 1);
        assert_eq!(LogBounds { keep: 3, ..bounds }.for_tasks(1_000).keep, 3);
    }
}
