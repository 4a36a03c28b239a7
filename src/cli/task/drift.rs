//! The `Drift` line of `task show`.

use quorate_api::bodies::DriftBody;

use crate::cli::time;
use crate::cli::time::LocalTime;

/// Says whether there is drift, and since when.
pub(super) fn line(drift: &DriftBody, now: LocalTime) -> String {
    let checked_at = time::display(&drift.checked, now);
    let failure_note = drift
        .error
        .as_ref()
        .map_or_else(String::new, |reason| format!("; the drift check at {checked_at} failed: {reason}"));
    match &drift.found {
        None if drift.repeated => format!("the command was last repeated at {checked_at}"),
        None if drift.error.is_some() => format!("not known{failure_note}"),
        None => match &drift.corrected {
            Some(correction) => {
                format!("corrected at {}; last checked at {checked_at}", time::display(&correction.at, now))
            }
            None => format!("none known; last checked at {checked_at}"),
        },
        Some(found) => {
            format!("since {}: {} (run {}){failure_note}", time::display(&found.since, now), found.text, found.run)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_check_whose_finding_a_run_has_cleared_is_not_said_to_have_found_none() {
        let now = LocalTime::sample("2026-11-23T04:01:00Z");
        let line_for = |drift| line(&serde_json::from_value(drift).unwrap(), now);
        let checked = "2026-11-23T03:59:30Z";
        assert_eq!(line_for(json!({"checked": checked})), "none known; last checked at 03:59:30");
        let corrected = json!({"checked": checked, "corrected": {"run": "8f0c", "at": "2026-11-23T04:00:00Z"}});
        assert_eq!(line_for(corrected), "corrected at 04:00:00; last checked at 03:59:30");
    }
}
