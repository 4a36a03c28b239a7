//! Compares the history of runs that the API shows with the effects that the [`recorder`](crate::recorder) has seen.
//!
//! Each run has exactly one result. An effect (a tick, or the creation of a resource) is not repeated after a run that
//! succeeded with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use quorate::api::bodies::{OpenEnum, RunBody, Runs};
use test_support::ApiClient;

use crate::recorder::Record;

/// The tasks that are never deleted, so that their history stays.
pub(crate) const TASKS: [&str; 7] = ["tick", "long", "fenced", "flock", "net", "sync", "asked"];

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The outcome of each run that has ended.
    pub(crate) outcomes: BTreeMap<String, String>,
    contradictions: BTreeSet<String>,
}

/// Returns the latest runs of all tasks, or the full history of one, if a leader responds. The list is sorted by
/// wall-clock time, so runs from a leader whose clock is hours behind are never among the latest.
pub(crate) fn read(api_client: &ApiClient, task: Option<&str>) -> Option<Vec<RunBody>> {
    let path = format!("/v1/runs?limit=200{}", task.map_or_default(|task| format!("&task={task}")));
    let runs: Runs = api_client.get(&path).filter(|response| response.status == 200)?.json();
    runs.stale_since.is_none().then_some(runs.runs)
}

impl History {
    /// Records one response from a leader.
    pub(crate) fn record(&mut self, runs: &[RunBody]) {
        let mut listed = BTreeSet::new();
        for run in runs {
            if !listed.insert(&run.id) {
                self.contradictions.insert(format!("run {} of {} is listed twice", run.id, run.task));
            }
            let Some(outcome) = run.outcome.as_ref().map(OpenEnum::as_str) else { continue };
            if let Some(before) = self.outcomes.insert(run.id.clone(), outcome.to_owned()).filter(|it| it != outcome) {
                self.contradictions
                    .insert(format!("run {} of {} ended as {before} and as {outcome}", run.id, run.task));
            }
        }
    }

    /// Returns an error for each of these runs that has no result yet.
    pub(crate) fn missing(&self, runs: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
        let permanent_tasks = runs.iter().filter(|(task, _)| TASKS.contains(&task.as_str()));
        let all = permanent_tasks.flat_map(|(task, runs)| runs.iter().map(move |run| (task, run)));
        let missing = all.filter(|(_, run)| !self.outcomes.contains_key(*run));
        missing.map(|(task, run)| format!("run {run} of {task} has no event")).collect()
    }

    /// The contradictions and the repeated effects so far.
    pub(crate) fn findings(&self, record: &Record) -> Vec<String> {
        let repeated = record.effects.iter().filter_map(|(effect, runs)| {
            let (last, earlier) = runs.split_last()?;
            let done = earlier.iter().find(|run| self.outcomes.get(*run).is_some_and(|it| it == "success"))?;
            Some(format!("{effect} succeeded in run {done}, and run {last} repeated it"))
        });
        self.contradictions.iter().cloned().chain(repeated).collect()
    }
}

/// Proves that the history finds errors.
pub(crate) fn self_test() {
    let ended =
        |id: &str, outcome: &str| RunBody { outcome: Some(OpenEnum::parse(outcome)), ..RunBody::new(id, "sync") };
    let mut record = Record::default();
    record.add_line("sync 1 r1 a make=web-1", Instant::now());
    record.add_line("sync 2 r2 b make=web-1", Instant::now());
    let found = |responses: &[&[RunBody]]| {
        let mut history = History::default();
        for runs in responses {
            history.record(runs);
        }
        (history.findings(&record).len(), history.missing(&record.runs).len())
    };
    assert_eq!(found(&[&[ended("r1", "interrupted")], &[ended("r2", "success")]]), (0, 0));
    assert_eq!(found(&[&[ended("r1", "success"), ended("r2", "success")]]), (1, 0), "a resource exists twice");
    assert_eq!(found(&[&[ended("r2", "success")]]), (0, 1), "a run without an event");
    assert_eq!(found(&[&[ended("r1", "failure")], &[ended("r1", "interrupted")]]), (1, 1), "two results");
    assert_eq!(found(&[&[ended("r2", "success"), ended("r2", "success")]]), (1, 1), "two events");
}
