//! Feeds events to the [`Adoption`] state machine, and applies its decisions to the [`TaskRegistry`].

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use tracing::warn;

use super::adoption::{AdoptionContext, Event};
use super::submissions::SubmitOutcome;
use super::{
    Adoption, AdoptionEffect, Decision, Files, FilesReport, IgnoreReason, LeaderInfo, LocalSettings, ModuleScans,
    PendingChanges, RegistryError, ReporterRole, Secrets, Submission, Task, TaskOrigin, TaskRegistry,
};
use crate::definition::TaskSpec;
use crate::extensible::is_default;
use crate::task::TaskName;

/// Reconciles the stored revisions with the agents' files. Used only by the leader.
#[derive(Debug)]
pub struct Reconciler<'a> {
    pub(super) registry: &'a mut TaskRegistry,
    adoption: &'a mut Adoption,
    pub(super) leader: &'a LeaderInfo,
}

impl<'a> Reconciler<'a> {
    /// Borrows the registry and the state machine. For a dry run, pass clones of both.
    pub fn new(registry: &'a mut TaskRegistry, adoption: &'a mut Adoption, leader: &'a LeaderInfo) -> Self {
        Self { registry, adoption, leader }
    }

    /// Records a follower's reported files, and applies the changes that were waiting only for that follower.
    pub fn record_report(&mut self, report: &FilesReport, role: ReporterRole) {
        let names: BTreeSet<TaskName> = self.registry.tasks.keys().chain(report.tasks.keys()).cloned().collect_set();
        for name in &names {
            self.record_reported_task(name, report, role);
        }
    }

    /// Like [`Self::record_report`], for a single task.
    pub fn record_reported_task(&mut self, name: &TaskName, report: &FilesReport, role: ReporterRole) -> Decision {
        let files = match self.adoption_context(name).reported_change(report, role) {
            Ok(files) => files,
            Err(reason) => return Decision::Ignore(reason),
        };
        self.handle_event(name, Event::Reported { agent: &report.agent, files, role });
        self.decide_and_apply(name, &report.agent)
    }

    /// Records the leader's local files of a task, and applies them if they have changed and need not wait for other
    /// agents.
    pub fn record_local_config(&mut self, name: &TaskName, role: ReporterRole) -> Decision {
        if let Err(reason) = self.adoption_context(name).check_loaded() {
            return Decision::Ignore(reason);
        }
        let decides_alone = self.adoption_context(name).leader_decides_alone(role);
        self.handle_event(name, Event::CodeHashed);
        self.handle_event(name, Event::LocalFilesRead(role));
        let leader_decision = decides_alone.then(|| self.adoption_context(name).decide_for_leader_only());
        if let Some(decision) = &leader_decision {
            self.apply(name, decision);
        }
        let cluster_decision = self.decide_and_apply(name, &self.leader.agents.leader);
        leader_decision.unwrap_or(cluster_decision)
    }

    /// Re-evaluates all pending changes after an agent that can become the leader joins, leaves or dies.
    pub fn handle_agents_changed(&mut self) {
        for (name, _) in self.registry.tasks.clone().iter().filter(|(_, task)| task.has_unadopted_files()) {
            self.registry.mark_changed(name);
            self.decide_and_apply(name, &self.leader.agents.leader);
        }
    }

    /// Creates a revision from each per-agent override that all voters share. Every voter must have reported its files.
    pub fn adopt_shared_overrides(&mut self) {
        let tasks = self.registry.tasks.clone();
        for (name, _) in tasks.iter().filter(|(_, task)| !is_default(task.record.pending_changes.agent_overrides())) {
            self.handle_event(name, Event::VotersReported);
            self.decide_and_apply(name, &self.leader.agents.leader);
        }
    }

    /// Re-evaluates all tasks after the cluster version is raised, because more of them may be stored now.
    pub fn handle_version_raised(&mut self) {
        for name in self.registry.tasks.clone().keys() {
            self.registry.mark_changed(name);
            self.decide_and_apply(name, &self.leader.agents.leader);
        }
    }

    /// Replaces the leader's providers, and queues the tasks that list a new one, because they may be waiting for it. Call
    /// it before [`Self::reload`], which creates their revisions.
    pub fn load_providers(&mut self, machine: LocalSettings) {
        let previous = self.registry.local_config.machine().providers.clone();
        for (name, task) in &self.registry.tasks.clone() {
            let spec = task.desired().map(|revision| &revision.spec);
            if spec.is_some_and(|spec| machine.providers.used_by(spec) != previous.used_by(spec)) {
                self.registry.mark_changed(name);
            }
        }
        self.registry.set_local_settings(machine);
    }

    /// Applies the leader's reloaded configuration and modules, and retries the revisions that failed validation.
    /// `keeps_instances` tells for which tasks that retry [is deferred](TaskRegistry::retry_or_defer).
    pub fn reload(&mut self, specs: Vec<TaskSpec>, module_scans: ModuleScans, keeps_instances: impl Fn(&str) -> bool) {
        let old_registry = self.registry.clone();
        self.registry.set_local_specs(specs);
        self.registry.cache_module_scans(module_scans);
        for name in self.registry.names() {
            self.record_local_config(&name, ReporterRole::Leader);
            if let Some(previous) = old_registry.local_config.spec(&name) {
                self.drop_replaced_secrets(previous);
            }
            self.registry.retry_or_defer(&name, self.leader, keeps_instances(&name));
            if old_registry.local_config.spec(&name) != self.registry.local_config.spec(&name)
                || old_registry.needs_reload(&name)
                || self.registry.needs_reload(&name)
            {
                self.registry.mark_changed(&name);
            }
        }
    }

    /// Drops each API-supplied secret that a reload changed in the leader's configuration, because the configured value
    /// is now newer. The argument is the task's definition in the previous configuration.
    fn drop_replaced_secrets(&mut self, previous: &TaskSpec) {
        let Some(spec) = self.registry.local_config.spec(&previous.name) else { return };
        let (_, old) = Secrets::split(previous);
        let (_, new) = Secrets::split(spec);
        if old != new && self.registry.entry(&previous.name).is_file_defined() {
            let is_changed = |key: &String| new.0.contains_key(key) && new.0.get(key) != old.0.get(key);
            self.registry.edit(&previous.name, self.leader.origin.at, |task| {
                task.record.secrets.0.retain(|key, _| !is_changed(key));
            });
        }
    }

    /// Stores a planned revision, unless its task got another revision after the plan.
    pub fn submit(&mut self, submission: &Submission) -> Result<(), RegistryError> {
        let name = &submission.spec.name;
        match self.registry.submit(submission, self.leader)? {
            SubmitOutcome::FromFiles { files, with_definition } => {
                self.mark_adopted(name, files, with_definition);
                let task = self.registry.entry(name);
                if task.record.pending_changes.is_in_effect(&self.registry.local_config.files(name, &task)) {
                    self.record_local_config(name, ReporterRole::Leader);
                }
            }
            SubmitOutcome::SupersedesFiles => {
                self.handle_event(name, Event::Superseded);
                self.handle_event(name, Event::CodeHashed);
            }
            SubmitOutcome::Independent => {}
        }
        Ok(())
    }

    /// Creates a task from the leader's files without waiting for other agents, unless files already defined it. This
    /// is correct as long as no agent has reported its files. Files that need a reload create nothing.
    pub fn create_from_first_files(&mut self, name: &TaskName) -> Decision {
        if let Err(reason) = self.adoption_context(name).check_first_files() {
            if reason == IgnoreReason::NeedsReload {
                warn!(
                    task = name.as_str(),
                    "task not created yet because its files changed after this agent loaded them: run `quorate reload`"
                );
            }
            return Decision::Ignore(reason);
        }
        let decision = self.adoption_context(name).decide_for_leader_only();
        self.apply(name, &decision);
        // Files that wait must still count as a change.
        if !matches!(decision, Decision::Ignore(IgnoreReason::ClusterVersion | IgnoreReason::MissingBlock)) {
            self.assume_all_have_local_config(name);
        }
        decision
    }

    /// Discards all reports about a task, and assumes that every agent has the leader's files. Those files are then
    /// considered unchanged and create no revision.
    pub fn assume_all_have_local_config(&mut self, name: &TaskName) {
        self.handle_event(name, Event::Reset);
    }

    fn adoption_context<'b>(&'b self, name: &'b TaskName) -> AdoptionContext<'b> {
        AdoptionContext::new(name, self.registry, self.leader)
    }

    /// Passes an event to the state machine and stores the resulting state.
    pub(super) fn handle_event(&mut self, name: &TaskName, event: Event<'_>) {
        let Some(pending_changes) = self.next_pending_changes(name, event) else { return };
        self.registry.set_pending_changes(name, self.leader.origin.at, pending_changes);
    }

    /// Like [`Self::handle_event`], with another change of the task in the same edit.
    fn handle_event_and_edit(&mut self, name: &TaskName, event: Event<'_>, change: impl FnOnce(&mut Task)) {
        let Some(pending_changes) = self.next_pending_changes(name, event) else { return };
        self.registry.edit(name, self.leader.origin.at, |task| {
            change(task);
            task.record.pending_changes = pending_changes;
        });
    }

    fn next_pending_changes(&mut self, name: &TaskName, event: Event<'_>) -> Option<PendingChanges> {
        self.adoption.handle(event, &AdoptionContext::new(name, self.registry, self.leader))
    }

    /// Decides whether the files of `agent` take effect, and applies that decision.
    fn decide_and_apply(&mut self, name: &TaskName, agent: &str) -> Decision {
        let was_settled = self.registry.entry(name).record.pending_changes.is_settled();
        let decision = self.adoption_context(name).decide(agent);
        self.apply(name, &decision);
        if !was_settled {
            self.handle_event(name, Event::Decided);
        }
        self.registry.record_new_blocks(name, self.leader.origin.at);
        decision
    }

    /// Updates the registry if the decision is that files take effect.
    fn apply(&mut self, name: &TaskName, decision: &Decision) {
        if *decision == Decision::Ignore(IgnoreReason::ClusterVersion) {
            warn!(task = name.as_str(), "the task's configuration stays pending until the cluster version is raised");
        }
        let Decision::Adopt(files, effect) = decision.clone() else { return };
        let at = self.leader.origin.at;
        if files.definition.is_some() && self.registry.restore_absent(name, at) {
            return self.apply(name, &self.adoption_context(name).decide_after_return());
        }
        match effect {
            AdoptionEffect::Revise { revision, with_definition } => {
                self.registry.add(*revision, self.leader);
                self.mark_adopted(name, files, with_definition);
            }
            AdoptionEffect::Remove if self.leader.stores_modules => {
                self.handle_event_and_edit(name, Event::Removed(files), |task| task.leave_files(at));
            }
            AdoptionEffect::Remove => self.handle_event_and_edit(name, Event::Removed(files), Task::delete),
            AdoptionEffect::KeepOverride => {
                self.handle_event(name, Event::TookEffect(files));
                self.handle_event(name, Event::CodeHashed);
            }
        }
    }

    /// Records that the latest revision was created from the leader's `files`. For `with_definition`, see
    /// [`AdoptionEffect::Revise`].
    fn mark_adopted(&mut self, name: &TaskName, mut files: Files, with_definition: bool) {
        let local_spec = if with_definition { self.registry.local_config.spec(name).cloned() } else { None };
        // The revision keeps the packages that this agent is missing.
        let stored_parts = self.registry.entry(name).latest().map_or_default(|latest| latest.files().parts);
        for (key, digest) in stored_parts {
            files.parts.entry(key).or_insert(digest);
        }
        let definition = files.definition;
        let at = self.leader.origin.at;
        self.handle_event_and_edit(name, Event::TookEffect(files), |Task { record, .. }| {
            if let Some(local_spec) = local_spec {
                record.update_from_config(&local_spec);
                record.directory = None;
                record.absence = None;
                let (_, configured_secrets) = Secrets::split(&local_spec);
                record.secrets.0.retain(|name, _| !configured_secrets.0.contains_key(name));
            } else if definition.is_none() {
                record.begin_absence(at);
                if let TaskOrigin::Api { shadow, .. } = &mut record.origin {
                    *shadow = None;
                }
            }
        });
        self.handle_event(name, Event::CodeHashed);
    }
}
