//! Summarizes the targets, windows and task dependencies of a configuration.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Rollout;
use quorate_core::definition::duration::show;
use quorate_core::rollout::{RolloutBlocks, Target, Window};
use quorate_core::time;
use serde::Serialize;

/// Three openings are enough to show how a window recurs.
const OPENINGS_SHOWN: usize = 3;

/// The `target` and `window` blocks.
#[derive(Debug, Clone, Serialize)]
pub struct BlocksSummary {
    targets: BTreeMap<String, TargetSummary>,
    /// The current or next openings of each window.
    windows: BTreeMap<String, Vec<Opening>>,
}

#[derive(Debug, Clone, Serialize)]
struct TargetSummary {
    max_parallel: u16,
    min_interval: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
struct Opening {
    from: String,
    until: String,
}

/// A task's target, window and ordering settings, and when its windows next allow an apply.
#[derive(Debug, Clone, Serialize)]
pub struct RolloutSummary {
    #[serde(flatten)]
    keys: Rollout,
    /// A time, `now` or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_opening: Option<String>,
}

impl BlocksSummary {
    pub(super) fn new(blocks: &RolloutBlocks) -> Self {
        let target = |name, it: &Target| TargetSummary {
            max_parallel: it.max_parallel,
            min_interval: show(it.min_interval),
            check: blocks.checks.get(name).cloned(),
        };
        let openings = |window: &Window| {
            let upcoming = window.openings(clock::wall()).take(OPENINGS_SHOWN);
            let zone = window.cron.zone_or(&time::UTC);
            upcoming
                .map(|(from, until)| Opening { from: format_time(from, zone), until: format_time(until, zone) })
                .collect()
        };
        Self {
            targets: blocks.targets.iter().map(|(name, it)| (name.clone(), target(name, it))).collect_map(),
            windows: blocks.windows.iter().map(|(name, it)| (name.clone(), openings(it))).collect_map(),
        }
    }

    pub(super) fn write(&self, out: &mut String) -> std::fmt::Result {
        for (name, TargetSummary { max_parallel, min_interval, check }) in &self.targets {
            let check = check.as_ref().map_or_else(String::new, |address| format!(", checked at {address}"));
            writeln!(out, "target   {name}: {max_parallel} at a time, at least {min_interval} between starts{check}")?;
        }
        for (name, openings) in &self.windows {
            writeln!(
                out,
                "window   {name}: {}",
                if openings.is_empty() { "no more openings" } else { "next openings" }
            )?;
            for Opening { from, until } in openings {
                writeln!(out, "         from {} until {}", from.replace('T', " "), until.replace('T', " "))?;
            }
        }
        Ok(())
    }
}

impl RolloutSummary {
    pub(super) fn new(rollout: &Rollout, blocks: &RolloutBlocks) -> Self {
        let describe_next_opening =
            |_| match blocks.task_windows(rollout).blocked_at(clock::wall()).map(|it| it.until.filter(|_| it.is_exact))
            {
                None => "now".to_owned(),
                Some(None) => "none".to_owned(),
                Some(Some(at)) => format_time(at, clock::zone()),
            };
        Self { keys: rollout.clone(), next_opening: rollout.windows().next().map(describe_next_opening) }
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let next_opening = self.next_opening.iter().map(|at| format!("next opening: {}", at.replace('T', " ")));
        (!self.keys.is_default()).then(|| self.keys.to_string()).into_iter().chain(next_opening)
    }
}

fn format_time(at: Timestamp, zone: &TimeZone) -> String {
    format!("{:.0}", time::in_zone(at, zone))
}
