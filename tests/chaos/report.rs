//! The result of a run of the schedule.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::clients::Ledger;
use crate::deployer::{DEPLOYMENTS, RENAMES, ROLLBACKS};
use crate::keys::{STEPS, Steps};
use crate::options::Options;
use crate::recorder::Record;
use crate::watch::Gaps;
use crate::workload::{CHANGES, NAME_REUSES, Progress, REQUESTS};

pub(crate) struct Report<'a> {
    pub(crate) options: &'a Options,
    pub(crate) length: Duration,
    pub(crate) rounds: u32,
    /// How often each fault happened.
    pub(crate) fault_counts: BTreeMap<&'static str, u64>,
    pub(crate) gaps: Gaps,
    /// `None` if something had failed before.
    pub(crate) ledger: Option<Ledger>,
    pub(crate) rotations: Option<Steps>,
    pub(crate) progress: Option<Progress>,
}

impl Report<'_> {
    /// Prints the report. Returns all errors, also when too little has happened to prove anything.
    pub(crate) fn print(&self, record: &Record) -> Vec<String> {
        println!("{}", self.text(record));
        let mut failures: Vec<String> = record.overlaps.iter().map(|text| format!("overlap: {text}")).collect();
        if let Some(ledger) = &self.ledger {
            failures.extend(ledger.violations.iter().take(10).cloned());
            if ledger.acknowledged == 0 {
                failures.push("no change was acknowledged: the clients proved nothing".to_owned());
            }
        }
        if let Some(steps) = &self.rotations {
            failures.extend(steps.unexpected_responses.iter().take(5).cloned());
            for name in STEPS {
                if !steps.has(name) {
                    failures.push(format!("no key came to {name}: the operator proved nothing"));
                }
            }
        }
        if let Some(progress) = &self.progress {
            failures.extend(progress.findings.iter().take(10).cloned());
            for kind in [CHANGES, REQUESTS, NAME_REUSES, DEPLOYMENTS, ROLLBACKS, RENAMES] {
                if !progress.done.contains_key(kind) {
                    failures.push(format!("there were no {kind}: the run proved nothing"));
                }
            }
        }
        for task in ["tick", "long", "fenced", "flock", "net", "sync"] {
            if record.ended.get(task).is_none_or(|count| *count == 0) {
                failures.push(format!("task {task} never came to its end: the run proved nothing"));
            }
        }
        failures
    }

    fn text(&self, record: &Record) -> String {
        let Self { options, length, rounds, fault_counts, gaps, ledger, rotations, progress } = self;
        let mut text = format!("\nchaos report: {} s, {rounds} rounds, seed {}\n", length.as_secs(), options.seed);
        let _written =
            writeln!(text, "  runs are made by {}", if options.shared { "all members" } else { "the leader" });
        for (kind, count) in fault_counts {
            let _written = writeln!(text, "  {kind:<22}{count:>6}");
        }
        let ended: Vec<String> = record.ended.iter().map(|(task, count)| format!("{task} {count}")).collect();
        let _written = writeln!(text, "  runs: {} begun; to their own end: {}", record.all_runs(), ended.join(", "));
        let _written =
            writeln!(text, "  lines at the judge: {}; refused by the fence: {}", record.lines, record.rejected);
        let (overlaps, late_lines) = (record.overlaps.len(), record.late_lines.len());
        let _written = writeln!(text, "  overlaps: {overlaps}; beyond their authority: {late_lines}");
        if let Some(ledger) = ledger {
            let _written = writeln!(
                text,
                "  API changes acknowledged: {}, refused: {}, outcome unknown: {}; reads checked: {}; acknowledged and lost: {}",
                ledger.acknowledged,
                ledger.rejected,
                ledger.unknown,
                ledger.reads,
                ledger.violations.len()
            );
        }
        if let Some(progress) = progress {
            let creations = record.effects.iter().filter(|(effect, _)| effect.contains(" make="));
            let (all, again) = creations.fold((0, 0), |(all, again), (_, runs)| (all + 1, again + runs.len() - 1));
            let _written = writeln!(text, "  {:?}; events: {}", progress.done, progress.history.outcomes.len());
            let _written = writeln!(text, "  resources created: {all}; again after a run without success: {again}");
        }
        if let Some(steps) = rotations {
            let _written = writeln!(text, "  keys: {:?}, refused or not answered: {}", steps.done, steps.rejected);
        }
        let _written = writeln!(
            text,
            "  leaders: {} changes; longest without one while a majority was connected: {:.2} s",
            gaps.changes,
            gaps.longest.as_secs_f64()
        );
        text
    }
}
