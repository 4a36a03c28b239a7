//! Applies the ownership rules to the [`TaskRegistry`] whenever files, voters or revisions change.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use tracing::warn;

use super::adoption::{AdoptionContext, AdoptionEffect, FilesGap, WaitReason};
use super::local_settings::portable_spec;
use super::ownership::Progress;
use super::submissions::SubmitOutcome;
use super::task_revision::PROVIDERS_PART;
use super::{
    Adoption, Files, FilesReport, LeaderInfo, LocalSettings, ModuleScans, Ownership, RegistryError, Secrets,
    Submission, Task, TaskOrigin, TaskRegistry,
};
use crate::definition::TaskSpec;
use crate::task::TaskName;

/// Reconciles the stored revisions with the agents' files. Used only by the leader.
#[derive(Debug)]
pub struct Reconciler<'a> {
    pub(super) registry: &'a mut TaskRegistry,
    pub(super) adoption: &'a mut Adoption,
    pub(super) leader: &'a LeaderInfo,
}

impl<'a> Reconciler<'a> {
    /// Borrows the registry and the leader's memory. For a dry run, pass clones of both.
    pub fn new(registry: &'a mut TaskRegistry, adoption: &'a mut Adoption, leader: &'a LeaderInfo) -> Self {
        Self { registry, adoption, leader }
    }

    /// Compares a new leader's files with a task. Differing files are not its edit.
    pub fn take_over(&mut self, name: &TaskName) {
        // Without stored revisions each leader runs its own files, but one that lacks the task leaves it to the others.
        if self.leader.stores_modules || self.registry.local_config.spec(name).is_none() {
            self.adoption.gaps.insert_mut(name.clone(), FilesGap::All);
        }
        self.reconcile(name);
    }

    /// Converts what a leader on release 0.9 has stored about a task's files. Call it before [`Self::take_over`].
    pub fn take_over_from_0_9(&mut self, name: &TaskName) {
        let task = self.registry.entry(name);
        let agents = &self.leader.agents;
        let revisions = task.revisions.iter().filter(|_| task.is_file_defined()).map(|revision| revision.files());
        let retained = revisions.chain([task.record.ownership.agreed_files().clone()]);
        // A single agent's files differ only if an operator changed them.
        let retained = retained.filter(|_| agents.all.len() > 1).collect();
        self.update(name, |ownership| ownership.take_over_from_0_9(retained, &agents.down));
    }

    /// Records that the leader's files, if they differ, must not take effect until an operator selects them.
    pub fn mark_local_files_outdated(&mut self, name: &TaskName) {
        let task = self.registry.entry(name);
        let (files, down) = (self.registry.local_config.files(name, &task), &self.leader.agents.down);
        if self.leader.stores_modules && !task.record.ownership.is_in_effect(&files) {
            self.update(name, |ownership| ownership.mark_outdated(files, down));
        }
    }

    /// Records a follower's reported files, and applies the changes that were waiting only for that follower.
    pub fn record_report(&mut self, report: FilesReport) {
        let previous = self.adoption.report(&report.agent);
        let is_new = |name: &&TaskName| {
            previous.is_none_or(|previous| {
                previous.tasks.get(*name) != report.tasks.get(*name)
                    || previous.unloaded.contains(*name) != report.unloaded.contains(*name)
            })
        };
        let names = self.registry.tasks.keys().chain(report.tasks.keys());
        let names: BTreeSet<TaskName> = names.filter(is_new).cloned().collect_set();
        self.adoption.reports.insert(report.agent.clone(), report.into());
        for name in &names {
            self.reconcile(name);
        }
    }

    /// Re-evaluates all tasks after an agent that can become the leader joins, leaves or dies.
    pub fn handle_agents_changed(&mut self) {
        self.adoption.reports.retain(|agent, _| self.leader.agents.all.contains(agent));
        for name in self.registry.tasks.clone().keys() {
            self.reconcile(name);
        }
    }

    /// Re-evaluates all tasks after the cluster version is raised, because more of them may be stored now.
    pub fn handle_version_raised(&mut self) {
        for name in self.registry.tasks.clone().keys() {
            self.registry.mark_changed(name);
            self.reconcile(name);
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
    ///
    /// Returns the tasks whose new edit has no effect, because an operator owns them.
    pub fn reload(
        &mut self,
        specs: Vec<TaskSpec>,
        module_scans: ModuleScans,
        keeps_instances: impl Fn(&str) -> bool,
    ) -> Vec<TaskName> {
        let old_registry = self.registry.clone();
        let ignored_edits = std::mem::take(&mut self.adoption.ignored_edits);
        let mut unapplied = Vec::new();
        if !self.leader.stores_modules {
            self.adoption.gaps = rpds::RedBlackTreeMapSync::default();
        }
        self.registry.set_local_specs(specs);
        self.registry.cache_module_scans(module_scans);
        for name in self.registry.names() {
            let was_ignored = self
                .registry
                .entry(&name)
                .operator_revision()
                .is_some_and(|it| ignored_edits.get(&name) == Some(&it.number));
            let is_edited = was_ignored || self.is_edited_since(&old_registry, &name);
            self.reconcile(&name);
            let context = self.context(&name);
            if is_edited && context.operator_change().is_some() && !context.current_situation().matches_revision {
                warn!(task = name.as_str(), "the edit has no effect, because an operator owns the task");
                unapplied.push(name.clone());
            }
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
        unapplied
    }

    /// Whether the leader's files for a task have changed in more than `enabled` and the providers, and still define it.
    fn is_edited_since(&self, before: &TaskRegistry, name: &TaskName) -> bool {
        let task = self.registry.entry(name);
        let [old, new] = [before, &*self.registry].map(|registry| {
            let spec = registry.local_config.spec(name).map(|spec| TaskSpec { enabled: true, ..portable_spec(spec) });
            (spec, registry.local_config.files(name, &task).parts)
        });
        let is_edited = |(key, part)| key != PROVIDERS_PART && old.1.get(key).is_some_and(|old_part| old_part != part);
        new.0.is_some() && new.0 != old.0 || new.1.iter().any(is_edited)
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
        if let SubmitOutcome::FromFiles { files, with_definition } = self.registry.submit(submission, self.leader)? {
            self.mark_adopted(name, files, with_definition);
            if let Some(replaced) = submission.base_revision() {
                let down = &self.leader.agents.down;
                self.update(name, |ownership| ownership.mark_outdated(replaced.files(), down));
            }
        }
        self.reconcile(name);
        Ok(())
    }

    /// Creates a task from the leader's files without waiting for other agents, unless files already defined it. This
    /// is correct as long as no agent has reported its files. Returns whether the files still wait, such as for a reload.
    pub fn create_from_first_files(&mut self, name: &TaskName) -> bool {
        let is_defined = self.registry.entry(name).record.ownership.files_in_effect().definition.is_some();
        if is_defined || self.registry.local_config.spec(name).is_none() {
            return false;
        }
        let result = self.adopt(name);
        match result {
            // These files replace none.
            Ok(()) => self.update(name, |ownership| *ownership = Ownership::new(ownership.files_in_effect().clone())),
            Err(WaitReason::NeedsReload) => warn!(
                task = name.as_str(),
                "task not created yet because its files changed after this agent loaded them: run `quorate reload`"
            ),
            Err(_) => {}
        }
        result.is_err()
    }

    /// Applies the rules to a task.
    pub fn reconcile(&mut self, name: &TaskName) {
        let (task, at) = (self.registry.entry(name), self.leader.origin.at);
        let mut ownership = task.record.ownership.clone();
        let context = self.context(name);
        let situation = context.current_situation();
        ownership.end_shared_overrides(&situation);
        let verdict = ownership.decide(&situation);
        if verdict.has_caught_up
            && let Some(revision) = task.operator_revision()
        {
            ownership.caught_up = revision.number;
        }
        self.update(name, |stored| *stored = ownership);
        if verdict.progress == Progress::Due && self.adopt(name) == Err(WaitReason::ClusterVersion) {
            warn!(task = name.as_str(), "the task's configuration stays pending until the cluster version is raised");
        }

        let context = self.context(name);
        let situation = context.current_situation();
        let mut ownership = context.task.record.ownership.clone();
        ownership.record_voters(&situation);
        match context.missing_packages(&situation) {
            Some(keys) if keys.is_empty() => drop(self.adoption.gaps.remove_mut(name)),
            Some(keys) => self.adoption.gaps.insert_mut(name.clone(), FilesGap::Packages(keys)),
            None => {}
        }
        self.update(name, |stored| *stored = ownership);
        if verdict.progress != Progress::InEffect {
            // The reason why the files wait may have changed.
            self.registry.mark_changed(name);
        }
        self.registry.adopt_written_buffer(name, self.leader);
        self.registry.record_new_blocks(name, at);
    }

    fn context<'b>(&'b self, name: &'b TaskName) -> AdoptionContext<'b> {
        AdoptionContext::new(name, self.adoption, self.registry, self.leader)
    }

    /// Changes what is stored about a task's files. A failover calls this for every task, so it copies no unchanged one.
    fn update(&mut self, name: &TaskName, change: impl FnOnce(&mut Ownership)) {
        let task = self.registry.entry(name);
        let mut ownership = task.record.ownership.clone();
        change(&mut ownership);
        if task.record.ownership != ownership
            || task.desired().is_some_and(|it| !task.record.matches_schedule(&it.spec))
        {
            self.registry.edit(name, self.leader.origin.at, |task| task.record.ownership = ownership);
        }
    }

    /// Makes the leader's files take effect.
    fn adopt(&mut self, name: &TaskName) -> Result<(), WaitReason> {
        let LeaderInfo { agents, origin, stores_modules, .. } = self.leader;
        let mut effect = self.context(name).effect()?;
        if self.registry.local_config.spec(name).is_some() && self.registry.restore_absent(name, origin.at) {
            let task = self.registry.entry(name);
            if task.record.ownership.is_in_effect(&self.registry.local_config.files(name, &task)) {
                self.update(name, |ownership| ownership.mark_outdated(Files::default(), &agents.down));
                return Ok(());
            }
            effect = self.context(name).effect()?;
        }
        let task = self.registry.entry(name);
        let mut files = self.registry.local_config.files(name, &task);
        match effect {
            AdoptionEffect::Revise { revision, with_definition } => {
                self.registry.add(*revision, self.leader);
                self.mark_adopted(name, files, with_definition);
            }
            AdoptionEffect::Remove => self.registry.edit(name, origin.at, |task| {
                if *stores_modules {
                    task.leave_files(origin.at);
                    task.record.ownership.set_in_effect(files, &agents.down);
                } else {
                    task.delete();
                    task.record.ownership = Ownership::default();
                }
            }),
            AdoptionEffect::KeepRevision => {
                let is_own = task.is_file_defined() && !task.record.deleted;
                let local_spec = self.registry.local_config.spec(name).filter(|_| is_own).cloned();
                let mut parts = task.record.ownership.files_in_effect().parts.clone();
                // The files of a deleted task have no module.
                if is_own || !self.registry.local_config.redefines(name, &task) {
                    parts.append(&mut files.parts);
                }
                self.record_files(name, Files { parts, ..files }, |task| {
                    local_spec.inspect(|spec| task.record.update_from_config(spec));
                });
            }
        }
        Ok(())
    }

    /// Records that the latest revision was created from the leader's `files`, which therefore own the task. For
    /// `with_definition`, see [`AdoptionEffect::Revise`].
    fn mark_adopted(&mut self, name: &TaskName, mut files: Files, with_definition: bool) {
        let local_spec = if with_definition { self.registry.local_config.spec(name).cloned() } else { None };
        // The revision keeps the packages that this agent is missing.
        let stored_parts = self.registry.entry(name).latest().map_or_default(|latest| latest.files().parts);
        for (key, digest) in stored_parts {
            files.parts.entry(key).or_insert(digest);
        }
        self.record_files(name, files, |task| {
            if let Some(number) = task.operator_revision().map(|revision| revision.number) {
                task.record.ownership.caught_up = number;
            }
            if let Some(local_spec) = local_spec {
                let record = &mut task.record;
                record.update_from_config(&local_spec);
                record.directory = None;
                record.absence = None;
                let (_, configured_secrets) = Secrets::split(&local_spec);
                record.secrets.0.retain(|name, _| !configured_secrets.0.contains_key(name));
            }
        });
    }

    /// Records that `files` took effect, in one edit with another change of the task.
    fn record_files(&mut self, name: &TaskName, files: Files, change: impl FnOnce(&mut Task)) {
        let LeaderInfo { agents, origin, .. } = self.leader;
        self.registry.edit(name, origin.at, |task| {
            change(task);
            if files.definition.is_none() {
                task.record.begin_absence(origin.at);
                if let TaskOrigin::Api { shadow, .. } = &mut task.record.origin {
                    *shadow = None;
                }
            }
            task.record.ownership.set_in_effect(files, &agents.down);
        });
    }
}
