//! The current runs of this agent's own leadership, wherever they are executed, and how their results reach the loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use uuid::Uuid;

use crate::run::delegation::Executor;
use crate::run::runner::RunOutcome;
use crate::task::{RunId, TaskSpec};

/// See the module.
pub(super) struct CurrentRuns {
    /// All current runs with their grace.
    graces: BTreeMap<RunId, Duration>,
    /// Those that other members execute.
    delegated: BTreeSet<RunId>,
    /// Tasks with a trial run, in lower case.
    trials: BTreeMap<String, Trial>,
    /// Gets each run that has ended.
    pub(super) finished: mpsc::UnboundedSender<(RunId, RunOutcome)>,
    /// Executes runs for other leaders.
    pub(super) executor: Arc<Executor>,
}

/// The change of a task that is being tried.
#[derive(Debug, Clone)]
struct Trial {
    spec: Arc<TaskSpec>,
    run: RunId,
    /// The task was changed and the change acknowledged during the trial. The older request must not undo it.
    is_outdated: bool,
}

impl CurrentRuns {
    /// Before the first run.
    pub(super) fn new(finished: mpsc::UnboundedSender<(RunId, RunOutcome)>, executor: Arc<Executor>) -> Self {
        Self { graces: BTreeMap::new(), delegated: BTreeSet::new(), trials: BTreeMap::new(), finished, executor }
    }

    pub(super) fn begin(&mut self, run: RunId, grace: Duration) {
        self.graces.insert(run, grace);
    }

    /// Another member executes this run.
    pub(super) fn set_delegated(&mut self, run: RunId) {
        self.delegated.insert(run);
    }

    /// The run is over. Returns whether another member executed it.
    pub(super) fn end(&mut self, run: RunId) -> bool {
        self.graces.remove(&run);
        self.delegated.remove(&run)
    }

    pub(super) fn contains(&self, run: RunId) -> bool {
        self.graces.contains_key(&run)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.graces.is_empty()
    }

    /// The grace of this run, if it is not over.
    pub(super) fn grace(&self, run: RunId) -> Option<Duration> {
        self.graces.get(&run).copied()
    }

    /// The graces of the runs that this agent itself executes.
    fn graces_here(&self) -> impl Iterator<Item = Duration> {
        self.graces.iter().filter(|(run, _)| !self.delegated.contains(run)).map(|(_, grace)| *grace)
    }

    /// The longest grace of a run that this agent itself executes.
    pub(super) fn longest_grace_here(&self) -> Duration {
        self.graces_here().max().unwrap_or_default()
    }

    /// Whether this agent itself executes no run of its own leadership.
    pub(super) fn none_here(&self) -> bool {
        self.graces_here().next().is_none()
    }

    /// Executes a run in a separate task, which reports the end to the loop.
    pub(super) fn wait_for(
        &self,
        run: RunId,
        task: String,
        carries: impl Future<Output = RunOutcome> + Send + 'static,
    ) {
        let finished = self.finished.clone();
        tokio::spawn(async move {
            // A hand-over waits for the end of every run, so a panic in one must be reported too.
            let carried = tokio::spawn(carries).await;
            drop(finished.send((run, carried.unwrap_or_else(|error| RunOutcome::broken(task, &error)))));
        });
    }

    // Trial runs.

    pub(super) fn begin_trial(&mut self, spec: Arc<TaskSpec>, run: RunId) {
        self.trials.insert(spec.name.to_ascii_lowercase(), Trial { spec, run, is_outdated: false });
    }

    /// The definitions that are being tried.
    pub(super) fn trial_specs(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        self.trials.values().map(|trial| &trial.spec)
    }

    /// The trial run of this task.
    pub(super) fn trial_of(&self, task: &str) -> Option<RunId> {
        self.trials.get(&task.to_ascii_lowercase()).map(|trial| trial.run)
    }

    /// The task was changed, so its trial run must not change it any more.
    pub(super) fn invalidate_trial(&mut self, task: &str) {
        if let Some(trial) = self.trials.get_mut(&task.to_ascii_lowercase()) {
            trial.is_outdated = true;
        }
    }

    /// The trial is over. Returns whether the task was changed meanwhile.
    pub(super) fn end_trial(&mut self, task: &str) -> bool {
        self.trials.remove(&task.to_ascii_lowercase()).is_some_and(|trial| trial.is_outdated)
    }

    /// All trial runs.
    pub(super) fn trials(&self) -> impl Iterator<Item = Uuid> {
        self.trials.values().map(|trial| trial.run.0)
    }
}
