//! A task's upcoming scheduled times, for display.

use jiff::ZonedDateTime;
use serde::{Deserialize, Serialize};

use super::{Cron, schedule_warnings};
use crate::definition::spec::{Condition, TaskSpec};
use crate::time;

/// How many times to list. Three are enough to show a schedule's interval.
const UPCOMING_COUNT: usize = 3;

/// A schedule and its upcoming times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upcoming {
    /// The cron expression as configured.
    pub cron: String,
    /// The time zone name.
    pub timezone: String,
    /// Whether the agent's local time zone is used because the task specifies none.
    pub local: bool,
    /// Up to three upcoming times, in RFC 3339 format with the time zone's offset.
    pub next: Vec<String>,
    /// Likely mistakes in the schedule.
    pub warnings: Vec<String>,
}

impl Upcoming {
    /// Returns the upcoming times, or `None` if the task has no schedule. `local_zone` is the time zone name of `now`.
    pub fn for_task(task: &TaskSpec, local_zone: &str, now: &ZonedDateTime) -> Option<Self> {
        let Condition::Schedule { cron, timezone } = &task.condition else { return None };
        let schedule = Cron::in_zone(cron, timezone.as_deref()).ok()?;
        let warnings =
            schedule_warnings(&schedule, now).into_iter().map(|it| format!("the schedule {}: {}", it.message, it.help));
        Some(Self {
            cron: cron.clone(),
            timezone: timezone.as_deref().unwrap_or(local_zone).to_owned(),
            local: timezone.is_none(),
            next: schedule
                .times_after(now.timestamp(), now.time_zone())
                .take(UPCOMING_COUNT)
                .map(|at| format!("{:.0}", time::in_zone(at, schedule.zone_or(now.time_zone()))))
                .collect(),
            warnings: warnings.collect(),
        })
    }

    /// Describes the time zone for display.
    pub fn describe_zone(&self) -> String {
        format!("in {}{}", self.timezone, if self.local { " (local time)" } else { "" })
    }

    /// Formats the upcoming times on one line.
    pub fn format_times(&self) -> String {
        if self.next.is_empty() { "never".to_owned() } else { self.next.join(", ").replace('T', " ") }
    }
}
