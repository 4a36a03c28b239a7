//! Defines a task's last run for the CLI and the list of problems.
//!
//! The agent applies the same rule in `TaskReport::failed_run`.

use quorate_core::task::Trigger;
use quorate_core::task::report::RunResult;

use super::{ActiveRunBody, ClusterTaskBody};

impl ClusterTaskBody {
    /// Returns the latest run that [decides the task's status](RunResult::decides_status).
    pub fn last_run(&self) -> Option<&ActiveRunBody> {
        self.events.iter().find(|run| run.result().decides_status(Trigger::parse(&run.trigger)))
    }

    /// Returns the last run if it failed or timed out. A canceled run is not a failure.
    pub fn failed_run(&self) -> Option<&ActiveRunBody> {
        self.last_run().filter(|run| run.result().is_failure())
    }

    /// Returns the last run if it failed, timed out or was canceled. This one can be a drift check, because canceling a
    /// check also stops the task until its next run. The UI's `failedRun` has the same rule.
    pub fn unsuccessful_run(&self) -> Option<&ActiveRunBody> {
        self.events.iter().find(|run| run.result() != RunResult::Interrupted).filter(|run| !run.success)
    }

    /// Returns the newest history entry. Unlike the last run, it can be an interrupted run or a drift check.
    pub fn latest_event(&self) -> Option<&ActiveRunBody> {
        self.events.first()
    }
}

impl ActiveRunBody {
    /// Returns the outcome, or derives it from `success` if it is from a later release.
    fn result(&self) -> RunResult {
        self.outcome.known().unwrap_or(if self.success { RunResult::Success } else { RunResult::Failure })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A task whose run `new` came after the failed run `old`.
    fn task(outcome: &str, success: bool, trigger: &str) -> ClusterTaskBody {
        let runs = [("new", outcome, success, trigger), ("old", "failure", false, "request")];
        let events = runs.map(|(id, outcome, success, trigger)| {
            json!({
                "id": id, "outcome": outcome, "success": success, "trigger": trigger,
                "start_time": "", "end_time": "", "epoch": 1,
            })
        });
        let task = json!({
            "name": "web", "status": "errored", "enabled": true, "activity": {"state": "idle"},
            "source": "", "providers": [], "events": events, "grace": "10s", "obstacles": [],
            "summary": {"status": "failing", "reason": ""},
        });
        serde_json::from_value(task).unwrap()
    }

    #[test]
    fn only_interrupted_runs_and_drift_checks_are_skipped() {
        for (outcome, success, trigger, expected) in [
            ("success", true, "request", ["new", "", ""]),
            ("planned", true, "request", ["new", "", ""]),
            ("timed-out", false, "drift", ["new", "new", "new"]),
            ("cancelled", false, "request", ["new", "new", ""]),
            ("cancelled", false, "drift-check", ["old", "new", "old"]),
            ("interrupted", false, "request", ["old", "old", "old"]),
            ("later", true, "later", ["new", "", ""]),
            ("later", false, "later", ["new", "new", "new"]),
        ] {
            let task = task(outcome, success, trigger);
            let runs = [task.last_run(), task.unsuccessful_run(), task.failed_run()];
            assert_eq!(runs.map(|run| run.map_or("", |run| &run.id)), expected, "{outcome} {trigger}");
        }
    }
}
