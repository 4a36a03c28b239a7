//! Publishes the agent's state to the API, metrics and notifiers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::settings::LeadershipMode;
use quorate_cluster::{Event, Feature, View};
use quorate_core::coordinator::{Coordinator, LeadershipState, Snapshot};
use quorate_core::definition::spec::Executors;
use quorate_core::roster::DefinitionDiff;
use quorate_core::task::TaskName;
use quorate_proto::{Epoch, MemberId};
use quorate_report::health::{Findings, Health};
use quorate_report::metrics::Metrics;
use quorate_report::tasks_snapshot::{SourceReport, TasksSnapshot};
use quorate_run::runner::ProgressTable;
use tokio::sync::watch;
use tracing::{info, warn};

use super::peer_handle::PeerHandle;
use super::readiness;
use crate::epochs;
use crate::event_stream::EventStream;
use crate::past_leader::PastLeader;
use crate::settings::Settings;
use crate::snapshot::{ClusterHistory, ClusterSnapshot};

/// The channels that publish the agent's state, and the data needed to build that state.
pub(super) struct Published {
    pub(super) history: ClusterHistory,
    pub(super) cluster: watch::Sender<Arc<ClusterSnapshot>>,
    pub(super) tasks: watch::Sender<Arc<TasksSnapshot>>,
    pub(super) health: watch::Sender<Health>,
    pub(super) events: Arc<EventStream>,
    pub(super) findings: Findings,
    metrics: Arc<Metrics>,
    /// Agents whose files define tasks differently, while this agent is the leader.
    differences: BTreeMap<MemberId, BTreeMap<TaskName, DefinitionDiff>>,
    /// The write error, while the disk is full.
    disk_full: Option<String>,
    /// The progress update counter at the last publication.
    progress_version: u64,
    /// Whether runs are delegated to members (`executors = "members"`).
    delegates: bool,
}

impl Published {
    /// Creates the initial state, which contains only the members.
    pub(super) fn new(settings: &Settings, peer: &PeerHandle) -> Self {
        let sealed = settings.network.is_some().then(|| settings.storage.at_rest.encrypts());
        let mut history = ClusterHistory::new(settings.network.is_some(), sealed);
        let first = history.snapshot(&peer.views.borrow(), false);
        Self {
            history,
            cluster: watch::Sender::new(first),
            tasks: watch::Sender::new(Arc::new(TasksSnapshot::default())),
            health: watch::Sender::new(Health::default()),
            events: Arc::default(),
            findings: Findings::default(),
            metrics: peer.metrics.clone(),
            differences: BTreeMap::new(),
            disk_full: None,
            progress_version: 0,
            delegates: settings.runs.executors == Executors::Members,
        }
    }

    /// Publishes the current state.
    pub(super) fn publish(
        &mut self,
        view: &Arc<View>,
        coordinator: &Coordinator,
        sources: BTreeMap<quorate_core::definition::SourceId, SourceReport>,
        progress: &ProgressTable,
    ) {
        let (mut view, shown) = (Self::view_to_publish(view, coordinator.leadership()), coordinator.snapshot());
        let too_old = view.version.require(Feature::Delegation).err();
        if let Some(why) = too_old.filter(|why| self.delegates && !why.agents.is_empty()) {
            Arc::make_mut(&mut view).alarms.push(format!("the leader executes all runs for now: {why}"));
        }
        let leading = shown.is_some();
        self.progress_version = progress.update_count();
        let tasks = shown.map(|shown| {
            let Snapshot {
                tasks,
                specs,
                one_off_runs: trials,
                deleted,
                config_differences: differs,
                pause,
                plans,
                revisions,
                executors,
            } = Snapshot::clone(shown);
            let progress = progress.all();
            let mut differences = self.differences.clone();
            differences.extend((!differs.is_empty()).then(|| (view.observer.clone(), differs)));
            TasksSnapshot {
                is_leader: leading,
                tasks,
                specs,
                differences,
                sources,
                unlisted_runs: trials,
                progress,
                deleted,
                pause,
                plans,
                revisions,
                executors,
            }
        });
        self.metrics.observe_view(&view, leading);
        self.tasks.send_replace(Arc::new(tasks.unwrap_or_default()));
        self.cluster.send_replace(self.history.snapshot(&view, leading));
        self.events.observe(&self.cluster.borrow());
        let health = readiness::health(&view, coordinator.leadership(), leading, self.disk_full.as_deref());
        self.health.send_replace(Health { findings: self.findings.clone(), ..health });
    }

    /// Returns the view to publish, including the reason if this agent cannot become the leader.
    fn view_to_publish(view: &Arc<View>, leadership: &LeadershipState) -> Arc<View> {
        let Some(why) = leadership.unreadable_reason() else { return view.clone() };
        let mut shown = View::clone(view);
        if shown.leader.is_none() {
            why.clone_into(&mut shown.reason);
        }
        shown.alarms.push(why.to_owned());
        Arc::new(shown)
    }

    /// Whether a run has made progress since the last publication.
    pub(super) fn has_unpublished_progress(&self, progress: &ProgressTable) -> bool {
        progress.update_count() != self.progress_version
    }

    /// Updates metrics and disk status from a cluster event. Returns whether the state must be published again.
    pub(super) fn observe(&mut self, event: &Event) -> bool {
        match event {
            Event::DiskFull { why } => self.disk_full = Some(why.clone()),
            Event::DiskOk => self.disk_full = None,
            Event::Claiming { .. } => self.metrics.record_election(),
            Event::MemberSuspect { .. } => self.metrics.record_suspicion(),
            Event::MemberRefuted { .. } => self.metrics.record_refutation(),
            _ => {}
        }
        matches!(event, Event::DiskFull { .. } | Event::DiskOk)
    }

    /// Adds this agent's new leadership term to the stored history.
    pub(super) fn start_term(&mut self, epoch: Epoch, peer: &PeerHandle) {
        self.differences.clear();
        let view = peer.views.borrow().clone();
        if view.mode != LeadershipMode::Quorum {
            return;
        }
        self.cluster.send_replace(self.history.snapshot(&view, false));
        let (me, seen) = (view.observer.clone(), self.history.leaderships());
        let newest = seen.last().filter(|of| of.leader == me && of.until.is_none());
        let (from, why) = newest.map_or((clock::utc(), String::new()), |of| (of.from, of.why.clone()));
        let own = PastLeader { leader: me, epoch, from, until: None, why, end: String::new() };
        runtime::spawn(epochs::record_term(peer.replica.clone(), own, seen));
    }

    /// Records how another agent's configuration differs from the leader's. Returns whether anything changed.
    pub(super) fn record_differences(&mut self, agent: MemberId, differs: BTreeMap<TaskName, DefinitionDiff>) -> bool {
        if self.differences.get(&agent).map_or(differs.is_empty(), |known| *known == differs) {
            return false;
        }
        if differs.is_empty() {
            info!(member = %agent, %agent, "member's task configuration matches the leader's again");
            self.differences.remove(&agent);
        } else {
            let tasks: Vec<&str> = differs.keys().map(TaskName::as_str).collect();
            warn!(member = %agent, %agent, tasks = tasks.join(","), "member's configuration files define tasks differently from the leader's");
            self.differences.insert(agent, differs);
        }
        true
    }
}
