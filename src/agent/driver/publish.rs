//! Publishes the agent's state to the API, metrics and notifiers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::member::MemberState;
use quorate_cluster::settings::LeadershipMode;
use quorate_cluster::{DiskFault, Event, View};
use quorate_core::coordinator::{Coordinator, LeadershipState, Snapshot};
use quorate_core::health::{ConfigReport, Dependency, DependencyChecks, HealthVerdict};
use quorate_core::registry::DefinitionDiff;
use quorate_core::task::TaskName;
use quorate_proto::{Epoch, MemberId};
use quorate_report::health::Health;
use quorate_report::metrics::Metrics;
use quorate_report::metrics::text::MetricsText as _;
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
pub(super) struct Publisher {
    pub(super) history: ClusterHistory,
    pub(super) cluster: watch::Sender<Arc<ClusterSnapshot>>,
    pub(super) tasks: watch::Sender<Arc<TasksSnapshot>>,
    pub(super) health: watch::Sender<Health>,
    pub(super) events: Arc<EventStream>,
    pub(super) verdict: HealthVerdict,
    pub(super) config: Arc<ConfigReport>,
    findings: DependencyChecks,
    metrics: Arc<Metrics>,
    /// Agents whose files define tasks differently, while this agent is the leader.
    differences: BTreeMap<MemberId, BTreeMap<TaskName, DefinitionDiff>>,
    disk_fault: Option<DiskFault>,
    /// The progress update counter at the last publication.
    progress_version: u64,
}

impl Publisher {
    /// Creates the initial state, which contains only the members.
    pub(super) fn new(settings: &Settings, peer: &PeerHandle) -> Self {
        let encrypts_at_rest = settings.network.is_some().then(|| settings.storage.at_rest.encrypts());
        let mut history = ClusterHistory::new(settings.network.is_some(), encrypts_at_rest);
        let initial_snapshot = history.snapshot(&peer.views.borrow(), false);
        Self {
            history,
            cluster: watch::Sender::new(initial_snapshot),
            tasks: watch::Sender::new(Arc::new(TasksSnapshot::default())),
            health: watch::Sender::new(Health::default()),
            events: Arc::default(),
            verdict: HealthVerdict::new(&peer.views.borrow(), settings.cluster.role),
            config: ConfigReport { blocks: settings.tasks.blocks.digests(), ..ConfigReport::default() }.into(),
            findings: DependencyChecks::default(),
            metrics: peer.metrics.clone(),
            differences: BTreeMap::new(),
            disk_fault: None,
            progress_version: 0,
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
        let (view, snapshot) = (self.view_to_publish(view, coordinator.leadership()), coordinator.snapshot());
        let is_leader = snapshot.is_some();
        self.progress_version = progress.update_count();
        self.forget_retired_agents(&view);
        let tasks = snapshot.map(|snapshot| {
            let Snapshot {
                tasks,
                specs,
                one_off_runs,
                deleted,
                config_differences,
                held_back_files,
                commits,
                pause,
                plans,
                workspace_warnings,
                removed_task_holds,
                revisions,
                executors,
            } = Snapshot::clone(snapshot);
            let progress = progress.all();
            let mut differences = self.differences.clone();
            differences.extend((!config_differences.is_empty()).then(|| (view.observer.clone(), config_differences)));
            TasksSnapshot {
                is_leader,
                tasks,
                specs,
                differences,
                held_back_files,
                commits,
                sources,
                unlisted_runs: one_off_runs,
                progress,
                deleted,
                pause,
                plans,
                workspace_warnings,
                removed_task_holds,
                revisions,
                executors,
            }
        });
        self.check_certificate();
        let unreadable = coordinator.leadership().unreadable_reason().map(|_| Dependency::StorageKey.failure());
        if self.verdict.update(&view, unreadable.or(self.disk_fault.as_ref().map(DiskFault::summary))) {
            self.metrics.observe_health(self.verdict.health());
            self.history.set_health(self.verdict.health().clone());
        }
        self.metrics.observe_view(&view, is_leader);
        self.tasks.send_replace(Arc::new(tasks.unwrap_or_default()));
        self.cluster.send_replace(self.history.snapshot(&view, is_leader));
        self.events.observe(&self.cluster.borrow());
        let (disk_fault, ineligible) =
            (self.disk_fault.as_ref().map(ToString::to_string), self.verdict.ineligible_reason().map(str::to_owned));
        let health = readiness::health(&view, coordinator.leadership(), is_leader, disk_fault.as_deref(), ineligible);
        if health.failed_checks().next().is_none() {
            self.verdict.mark_ready();
        }
        let report = self.verdict.local_report().clone();
        let config = self.config.clone();
        self.health.send_replace(Health { dependency_checks: self.findings.clone(), report, config, ..health });
    }

    pub(super) fn set_findings(&mut self, findings: DependencyChecks) {
        self.verdict.set_findings(&findings);
        self.findings = findings;
    }

    /// Checks whether the API certificate is about to expire. Returns whether the state must be published again.
    pub(super) fn check_certificate(&mut self) -> bool {
        self.verdict.set_certificate(self.metrics.api_certificate(), clock::wall().as_second())
    }

    /// Drops the differences of agents that neither run nor vote. An agent that returns reports them again.
    fn forget_retired_agents(&mut self, view: &View) {
        self.differences.retain(|id, _| {
            let member = view.members.iter().find(|member| member.id == *id);
            member.is_some_and(|it| it.voter || !matches!(it.state, MemberState::Down | MemberState::Left))
        });
    }

    /// Returns the view to publish, including the reason if this agent cannot become the leader.
    fn view_to_publish(&self, view: &Arc<View>, leadership: &LeadershipState) -> Arc<View> {
        let key_failure =
            self.findings.results().find_map(|(check, error)| error.filter(|_| check == Dependency::StorageKey));
        let Some(reason) = leadership.unreadable_reason().or(key_failure) else { return view.clone() };
        let mut annotated_view = View::clone(view);
        if annotated_view.leader.is_none() && leadership.unreadable_reason().is_some() {
            annotated_view.reason = reason.to_owned().into();
        }
        annotated_view.alarms.push(reason.to_owned());
        Arc::new(annotated_view)
    }

    /// Whether a run has made progress since the last publication.
    pub(super) fn has_unpublished_progress(&self, progress: &ProgressTable) -> bool {
        progress.update_count() != self.progress_version
    }

    /// Updates metrics and disk status from a cluster event. Returns whether the state must be published again.
    pub(super) fn observe(&mut self, event: &Event) -> bool {
        match event {
            Event::DiskFailed(fault) => self.disk_fault = Some(fault.clone()),
            Event::DiskRecovered(_) => self.disk_fault = None,
            Event::Claiming { .. } => self.metrics.record_election(),
            Event::MemberSuspect { .. } => self.metrics.record_suspicion(),
            Event::MemberRefuted { .. } => self.metrics.record_refutation(),
            _ => {}
        }
        matches!(event, Event::DiskFailed(_) | Event::DiskRecovered(_))
    }

    /// Adds this agent's new leadership term to the stored history.
    pub(super) fn start_term(&mut self, epoch: Epoch, peer: &PeerHandle) {
        self.differences.clear();
        let view = peer.views.borrow().clone();
        if view.mode != LeadershipMode::Quorum {
            return;
        }
        self.cluster.send_replace(self.history.snapshot(&view, false));
        let (local_id, observed_terms) = (view.observer.clone(), self.history.past_leaders());
        let current_term = observed_terms.last().filter(|term| term.leader == local_id && term.ended_at.is_none());
        let (started_at, reason) =
            current_term.map_or((clock::wall(), String::new()), |term| (term.started_at, term.election_reason.clone()));
        let new_term = PastLeader {
            leader: local_id,
            epoch,
            started_at,
            ended_at: None,
            election_reason: reason,
            end_reason: String::new(),
        };
        runtime::spawn(epochs::record_term(peer.replica.clone(), new_term, observed_terms));
    }

    /// Records how another agent's configuration differs from the leader's. Returns whether anything changed.
    pub(super) fn record_differences(
        &mut self,
        agent: MemberId,
        config_differences: BTreeMap<TaskName, DefinitionDiff>,
    ) -> bool {
        if self
            .differences
            .get(&agent)
            .map_or(config_differences.is_empty(), |previous| *previous == config_differences)
        {
            return false;
        }
        if config_differences.is_empty() {
            info!(member = %agent, "member's task configuration matches the leader's again");
            self.differences.remove(&agent);
        } else {
            let tasks: Vec<&str> = config_differences.keys().map(TaskName::as_str).collect();
            warn!(member = %agent, tasks = tasks.join(","), "member's configuration files define tasks differently from the leader's");
            self.differences.insert(agent, config_differences);
        }
        true
    }
}
