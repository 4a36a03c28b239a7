//! The `Drift` line of `task show`.

use chrono::{DateTime, FixedOffset};
use quorate_api::bodies::{DriftBody, RunBody};
use quorate_core::task::Trigger;
use quorate_core::task::report::RunResult;

use crate::cli::time;

/// Says whether there is drift, and since when. `runs` are the task's latest runs, latest first.
pub(super) fn line(drift: &DriftBody, runs: &[RunBody], now: DateTime<FixedOffset>) -> String {
    let checked_at = time::display(&drift.checked, now);
    let failure_note = drift
        .error
        .as_ref()
        .map_or_else(String::new, |reason| format!("; the drift check at {checked_at} failed: {reason}"));
    match &drift.found {
        None if drift.repeated => format!("the command was last repeated at {checked_at}"),
        None if drift.error.is_some() => format!("not known{failure_note}"),
        None => after_check(drift, runs, now).unwrap_or_else(|| format!("none at {checked_at}")),
        Some(found) => {
            format!("since {}: {} (run {}){failure_note}", time::display(&found.since, now), found.text, found.run)
        }
    }
}

/// Describes the first success after the last check. It has cleared what that check found, so only the runs still tell.
fn after_check(drift: &DriftBody, runs: &[RunBody], now: DateTime<FixedOffset>) -> Option<String> {
    let checked_at = time::parse(&drift.checked, &now)?;
    let end_time = |run: &RunBody| time::parse(run.end_time.as_deref()?, &now);
    let mut later_runs = runs.iter().rev().filter(|run| !run.skipped && end_time(run) > Some(checked_at)).peekable();
    let has_corrected = is_correction(later_runs.peek()?);
    let success = later_runs.find(|run| run.outcome == Some(RunResult::Success.into()))?;
    let ended_at = time::format_time(end_time(success)?, now);
    let verdict = if has_corrected { "corrected at" } else { "none known since the run at" };
    Some(format!("{verdict} {ended_at}; last checked at {}", time::format_time(checked_at, now)))
}

/// Whether drift triggered a run, or the run changed resources although no input had changed.
fn is_correction(run: &RunBody) -> bool {
    let has_same_inputs = run.changed.as_ref().is_some_and(|changed| changed.inputs.is_empty());
    let has_changes =
        run.changes.as_ref().is_some_and(|changes| !changes.resources.is_empty() || changes.more_resources > 0);
    let trigger = run.trigger.as_deref().and_then(Trigger::parse);
    trigger == Some(Trigger::Drift) || trigger != Some(Trigger::Retry) && has_same_inputs && has_changes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each run is its trigger, its outcome, and how many resources it changed. They end a minute apart, from 03:59 on.
    fn line_after(runs: &[(&str, &str, u64)]) -> String {
        let checked = DateTime::parse_from_rfc3339("2026-11-23T03:59:30Z").unwrap();
        let run = |(index, (trigger, outcome, count)): (usize, &(&str, &str, u64))| {
            let end_time = checked + chrono::TimeDelta::seconds(60 * i64::try_from(index).unwrap() - 30);
            let summary = json!({
                "add": count, "change": 0, "destroy": 0, "outputs": 0, "moved": 0, "imported": 0, "forgotten": 0,
                "text": "",
            });
            let run = json!({
                "id": "", "task": "dns", "state": "ended", "trigger": trigger, "outcome": outcome,
                "end_time": end_time.to_rfc3339(), "changed": {"inputs": [], "more": 0},
                "changes": {"summary": summary, "resources": [], "more_resources": count},
                "requests": [], "skipped": false, "causes": [], "more_causes": 0,
            });
            serde_json::from_value(run).unwrap()
        };
        let runs: Vec<RunBody> = runs.iter().enumerate().rev().map(run).collect();
        line(&serde_json::from_value(json!({"checked": checked.to_rfc3339()})).unwrap(), &runs, checked)
    }

    #[test]
    fn a_check_whose_finding_a_run_has_cleared_is_not_said_to_have_found_none() {
        let earlier = ("drift", "success", 1);
        assert_eq!(line_after(&[earlier]), "none at 03:59:30");
        for (later, expected) in [
            (&[("drift", "success", 1)][..], "corrected at 04:00:00"),
            (&[("drift", "failure", 0), ("retry", "success", 1), ("services", "success", 1)], "corrected at 04:01:00"),
            (&[("request", "success", 1)], "corrected at 04:00:00"),
            (&[("request", "success", 0)], "none known since the run at 04:00:00"),
        ] {
            assert_eq!(line_after(&[&[earlier], later].concat()), format!("{expected}; last checked at 03:59:30"));
        }
    }
}
