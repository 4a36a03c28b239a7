//! The next times of a task's schedule, for people.

use chrono::{DateTime, SecondsFormat, TimeZone};
use serde::{Deserialize, Serialize};

use super::{Cron, doubts};
use crate::definition::spec::{Condition, TaskSpec};

/// Three times show the step of a schedule.
const TIMES: usize = 3;

/// A schedule with its next times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upcoming {
    /// As configured.
    pub cron: String,
    /// The name of its time zone.
    pub timezone: String,
    /// The task names no zone, so this is the local time of the agent.
    pub local: bool,
    /// Up to three times with the offset of that zone, RFC 3339.
    pub next: Vec<String>,
    /// Why it may not do what its author wants.
    pub warnings: Vec<String>,
}

impl Upcoming {
    /// `None`: the task has no schedule. `local_zone` is the name of the zone of `now`.
    pub fn of<Tz: TimeZone>(task: &TaskSpec, local_zone: &str, now: &DateTime<Tz>) -> Option<Self> {
        let Condition::Schedule { cron, timezone } = &task.condition else { return None };
        let schedule = Cron::in_zone(cron, timezone.as_deref()).ok()?;
        let warnings = doubts(&schedule, now).into_iter().map(|it| format!("the schedule {}: {}", it.message, it.help));
        Some(Self {
            cron: cron.clone(),
            timezone: timezone.as_deref().unwrap_or(local_zone).to_owned(),
            local: timezone.is_none(),
            next: schedule
                .times_after(now)
                .take(TIMES)
                .map(|at| at.to_rfc3339_opts(SecondsFormat::Secs, false))
                .collect(),
            warnings: warnings.collect(),
        })
    }

    /// The zone in words.
    pub fn zone(&self) -> String {
        format!("in {}{}", self.timezone, if self.local { " (local time)" } else { "" })
    }

    /// The times in one line.
    pub fn times(&self) -> String {
        if self.next.is_empty() { "never".to_owned() } else { self.next.join(", ").replace('T', " ") }
    }
}
