//! The state machine that decides when configuration files take effect. Its rules are in `docs/revisions.md`.
//!
//! [`Adoption::handle`] takes an [`Event`] about one task, and [`AdoptionContext::decide`] returns a [`Decision`]. Both
//! only read the [`TaskRegistry`]; the [`Reconciler`](super::Reconciler) applies the decisions.
//!
//! The state that must survive a failover is the [`PendingChanges`] in each task's record. Only this module can record
//! a report there or open a pending change. The registry closes pending changes when it stores a revision, and keeps
//! the list of module packages current.

mod decision;
mod edits;
mod pending_changes;
mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

pub use self::decision::{AdoptionEffect, Decision, IgnoreReason};
pub use self::pending_changes::{Agents, Files, PendingChanges, ReporterRole};
pub use self::reports::{FilesReport, Reporters};
use super::task_revision::Differences;
use super::{LeaderInfo, ModuleScan, Task, TaskRegistry, TaskRevision};
use crate::definition::TaskSpec;
use crate::task::TaskName;

/// Decides when config files take effect. Each leader starts with a new one.
#[derive(Debug, Clone, Default)]
pub struct Adoption {
    /// The items in the leader's files that are older than those in effect and have not been edited since.
    outdated: BTreeMap<TaskName, Differences>,
}

/// Something that happened to the files of one task.
#[derive(Debug)]
pub(super) enum Event<'a> {
    /// A follower reported files that the leader did not know it had.
    Reported { agent: &'a str, files: Files, role: ReporterRole },
    /// The leader read its local files.
    LocalFilesRead(ReporterRole),
    /// The leader hashed its task block and module code, so that later edits can be distinguished from other changes.
    CodeHashed,
    /// These files took effect.
    TookEffect(Files),
    /// These files, which don't define the task, removed it.
    Removed(Files),
    /// An operator submitted a revision that is newer than the leader's files.
    Superseded,
    /// All earlier reports are discarded, and every agent is assumed to have the leader's files.
    Reset,
    /// The voters may have changed, and the files of each one are known.
    VotersReported,
    /// A decision was carried out, so the agents may agree now.
    Decided,
}

/// One task as the state machine sees it: what is stored, the leader's files, and the agents.
pub(super) struct AdoptionContext<'a> {
    name: &'a TaskName,
    task: Arc<Task>,
    registry: &'a TaskRegistry,
    leader: &'a LeaderInfo,
}

impl Adoption {
    /// Handles an event. Returns the state to store in the task record, or `None` if the event adds no information.
    pub(super) fn handle(&mut self, event: Event<'_>, context: &AdoptionContext<'_>) -> Option<PendingChanges> {
        let AdoptionContext { name, task, registry, leader } = context;
        let agents = &leader.agents;
        let mut pending_changes = task.record.pending_changes.clone();
        match event {
            Event::Reported { agent, files, role } => {
                pending_changes.record_files(task, agent, files, role, false, agents);
            }
            Event::LocalFilesRead(role) => {
                let files = context.local_file_hashes();
                let has_caught_up = self.update_outdated(&files, context);
                pending_changes.record_files(task, &agents.leader, files, role, has_caught_up, agents);
            }
            Event::CodeHashed if !pending_changes.is_in_effect(&context.local_file_hashes()) => return None,
            Event::CodeHashed => pending_changes.record_code(&registry.local_config.code_hashes(name, task)),
            Event::TookEffect(files) => {
                self.outdated.remove(*name);
                pending_changes.set_in_effect(files);
            }
            Event::Removed(files) => {
                self.outdated.remove(*name);
                pending_changes.reset_parts(&BTreeMap::new());
                pending_changes.set_in_effect(files);
            }
            Event::Superseded => pending_changes.supersede(context.local_file_hashes(), agents),
            Event::Reset => pending_changes.assume_all_have(context.local_file_hashes()),
            Event::VotersReported => pending_changes.promote_shared_override(task, agents),
            Event::Decided => pending_changes.update_agreed_files(agents),
        }
        Some(pending_changes)
    }

    /// Updates the keys, variables and files in which the leader's `files` are outdated. An edit takes an item off the
    /// list. Returns whether edits have emptied it.
    fn update_outdated(&mut self, files: &Files, context: &AdoptionContext<'_>) -> bool {
        let AdoptionContext { name, task, .. } = context;
        if task.record.pending_changes.is_in_effect(files) {
            self.outdated.remove(*name);
            return false;
        }
        let in_effect = if task.record.deleted { None } else { task.last_from_files() };
        let differences = TaskRevision::differences(context.local_revision().as_ref(), in_effect.map(AsRef::as_ref));
        let Some(outdated) = self.outdated.get_mut(*name) else {
            self.outdated.insert((*name).clone(), differences);
            return false;
        };
        outdated.retain(|item, value| differences.get(item) == Some(value));
        outdated.is_empty()
    }

    /// Returns one of this leader's keys, variables or files that newer files have superseded.
    pub fn first_outdated_item(&self, name: &str) -> Option<&String> {
        self.outdated.get(name)?.keys().next()
    }

    /// Whether the leader's files for a task match its revision or the files that last took effect.
    pub fn has_current_files(registry: &TaskRegistry, name: &str) -> bool {
        let task = registry.entry(name);
        let files = registry.local_config.files(name, &task);
        let matches_revision =
            |it: &TaskRevision| PendingChanges::new(it.files(), Files::default()).is_in_effect(&files);
        task.record.pending_changes.is_in_effect(&files)
            || task.desired().is_some_and(|desired| matches_revision(desired))
    }

    /// Returns an agent with a pending change to a task, and the agents that have not loaded it. The leader is omitted
    /// if its next run will find the change on disk.
    pub fn pending_change<'a>(
        registry: &'a TaskRegistry,
        name: &str,
        agents: &Agents,
    ) -> Option<(&'a str, Vec<String>)> {
        let task = registry.tasks.get(name)?;
        let pending_changes = &task.record.pending_changes;
        let (agent, mut missing) = pending_changes.first_pending_change(agents)?;
        if pending_changes.are_equal(&registry.local_config.next_run_files(name, task), pending_changes.files_of(agent))
        {
            missing.retain(|other| *other != agents.leader);
        }
        (!missing.is_empty()).then_some((agent, missing))
    }

    /// Returns the leader's definition of a task if it is a pending change that waits for no other agent.
    pub fn due_definition<'a>(registry: &'a TaskRegistry, name: &str, agents: &Agents) -> Option<&'a TaskSpec> {
        let is_due = registry.tasks.get(name)?.record.pending_changes.is_due(agents);
        if is_due { registry.local_config.spec(name) } else { None }
    }

    /// Returns the tasks whose files on `agent` are not in effect, each with the agents that have different files.
    pub fn pending_tasks(registry: &TaskRegistry, agent: &str, agents: &Agents) -> BTreeMap<TaskName, Vec<String>> {
        let lagging_agents = |task: &Task| {
            let pending_changes = &task.record.pending_changes;
            let files = pending_changes.files_of(agent);
            let missing = agents.all.iter().filter(|other| pending_changes.files_of(other) != files);
            (!pending_changes.is_in_effect(files)).then(|| missing.cloned().collect())
        };
        registry.tasks.iter().filter_map(|(name, task)| Some((name.clone(), lagging_agents(task)?))).collect_map()
    }
}

impl<'a> AdoptionContext<'a> {
    pub(super) fn new(name: &'a TaskName, registry: &'a TaskRegistry, leader: &'a LeaderInfo) -> Self {
        Self { name, task: registry.entry(name), registry, leader }
    }

    /// Returns the task's files from a report, unless they are already known or the follower must reload first.
    pub(super) fn reported_change(&self, report: &FilesReport, role: ReporterRole) -> Result<Files, IgnoreReason> {
        if report.unloaded.contains(self.name) {
            return Err(IgnoreReason::NeedsReload);
        }
        let pending_changes = &self.task.record.pending_changes;
        let mut files = report.tasks.get(self.name).cloned().unwrap_or_default();
        // A deleted task has no module, but the follower may not have known of the deletion.
        if self.task.record.deleted
            && (files.definition.is_none() || files.definition == pending_changes.files_in_effect().definition)
        {
            files.parts.clear();
        }
        let is_new = *pending_changes.files_of(&report.agent) != files || role == ReporterRole::NewMachine;
        if is_new { Ok(files) } else { Err(IgnoreReason::Unchanged) }
    }

    fn local_file_hashes(&self) -> Files {
        self.registry.local_config.files(self.name, &self.task)
    }

    /// Returns the definition that the leader's files would produce, or `None` if they would remove the task.
    fn local_spec(&self) -> Option<&TaskSpec> {
        let local_config = &self.registry.local_config;
        if local_config.defines(self.name, &self.task) {
            local_config.spec(self.name)
        } else {
            self.task.latest().map(|it| &it.spec)
        }
    }

    /// Returns what the leader read from the module directory that [`Self::local_spec`] references.
    fn local_module_scan(&self) -> Option<&ModuleScan> {
        self.registry.local_config.module_scan(self.local_spec()?)
    }

    /// Returns the revision that the leader's files would create.
    fn local_revision(&self) -> Option<TaskRevision> {
        let module_scan = self.local_module_scan().filter(|module_scan| module_scan.differs_from(&self.task));
        Some(self.registry.build_revision(
            self.local_spec()?,
            module_scan.and_then(|module_scan| module_scan.packed.as_deref()),
            self.leader,
        ))
    }
}
