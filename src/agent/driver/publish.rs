//! Publishes the state of the loop to the other parts of this agent: the API, the metrics, and the notices.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::MemberId;
use tokio::sync::watch;

use super::base::Base;
use super::consul::ConsulWatches;
use super::{Loop, drain};
use crate::agent::settings::Settings;
use crate::agent::snapshot::{ClusterHistory, ClusterSnapshot};
use crate::agent::tasks_snapshot::TasksSnapshot;
use crate::report::health::Health;
use crate::report::metrics::Metrics;
use crate::roster::{Differs, LastChanges, Roster};
use crate::task::report::TaskReport;
use crate::task::{TaskSpec, Tasks};

/// The published state, and the data that only it needs.
pub(super) struct Published {
    pub(super) history: ClusterHistory,
    pub(super) cluster: watch::Sender<Arc<ClusterSnapshot>>,
    pub(super) tasks: watch::Sender<Arc<TasksSnapshot>>,
    pub(super) health: watch::Sender<Health>,
    pub(super) metrics: Arc<Metrics>,
    /// Agents whose files define tasks differently, while this agent leads.
    pub(super) differences: BTreeMap<MemberId, BTreeMap<String, Differs>>,
    /// The error of the disk, while it is full.
    pub(super) disk_full: Option<String>,
    /// The state has changed. The loop publishes it before its next input.
    pub(super) is_outdated: bool,
    /// The last published progress of runs.
    moves: u64,
    definitions: Definitions,
}

/// The published data that changes only with the roster. Runs publish much more often.
#[derive(Default)]
struct Definitions {
    /// The version of the roster.
    version: Option<u64>,
    specs: Vec<Arc<TaskSpec>>,
    changed: Arc<LastChanges>,
    deleted: Vec<String>,
}

impl Definitions {
    fn update(&mut self, roster: &Roster, tasks: &Tasks) {
        let version = Some(roster.version());
        if self.version != version {
            *self = Self {
                version,
                specs: tasks.specs().collect(),
                changed: Arc::new(roster.last_changes().clone()),
                deleted: roster.deleted(),
            };
        }
    }
}

impl Published {
    /// At first, only the members are published.
    pub(super) fn new(settings: &Settings, base: &Base) -> Self {
        let sealed = settings.network.is_some().then(|| settings.storage.at_rest.seals());
        let mut history = ClusterHistory::new(settings.network.is_some(), sealed);
        let first = history.snapshot(&base.views.borrow(), false);
        Self {
            history,
            cluster: watch::Sender::new(first),
            tasks: watch::Sender::new(Arc::new(TasksSnapshot::default())),
            health: watch::Sender::new(Health::default()),
            metrics: base.metrics.clone(),
            differences: BTreeMap::new(),
            disk_full: None,
            is_outdated: false,
            moves: 0,
            definitions: Definitions::default(),
        }
    }
}

impl Loop {
    /// Publishes the state before the next input, once for all changes of this input.
    pub(super) fn publish_later(&mut self) {
        self.published.is_outdated = true;
    }

    /// Publishes the current state.
    pub(super) fn publish(&mut self) {
        self.published.is_outdated = false;
        let view = self.shown_view();
        let leading = self.leadership.epoch().is_some();
        self.published.metrics.observe_view(&view, leading);
        self.published.cluster.send_replace(self.published.history.snapshot(&view, leading));
        // A single agent also shows its tasks before it leads, as CTS does, and while its lease is suspended. There is
        // no other agent that could show them.
        let snapshot = if leading || !self.settings.clustered {
            self.published.definitions.update(&self.sources.roster, &self.tasks);
            TasksSnapshot {
                leading,
                tasks: self.task_reports(),
                specs: self.published.definitions.specs.iter().chain(self.tasks.being_removed()).cloned().collect(),
                differences: self.published.differences.clone(),
                consul: self.sources.consul.as_ref().and_then(ConsulWatches::report),
                trials: self.runs.current.trials().collect(),
                changed: self.published.definitions.changed.clone(),
                deleted: self.published.definitions.deleted.clone(),
                plans: self.runs.runner.plans.all(),
                executors: drain::shown(self.tasks.assigner()),
            }
        } else {
            TasksSnapshot::default()
        };
        self.published.tasks.send_replace(Arc::new(snapshot));
        self.published.health.send_replace(self.health_now(&view));
    }

    /// The reports of the tasks, with the progress of their runs.
    fn task_reports(&mut self) -> Vec<Arc<TaskReport>> {
        self.published.moves = self.runs.runner.observers.progress.moves();
        let progress = self.runs.runner.observers.progress.all();
        self.tasks.reports(|task| progress.get(task).copied())
    }

    /// Publishes the progress of runs, if there is any.
    pub(super) fn check_progress(&mut self) {
        if self.runs.runner.observers.progress.moves() != self.published.moves {
            self.publish();
        }
    }
}
