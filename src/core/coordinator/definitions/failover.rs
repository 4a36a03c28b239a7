//! Reconciles a new leader's configuration files with the stored tasks.
//!
//! | case | what the leader knows | effect of its files |
//! |---|---|---|
//! | normal | the revision, and the files in effect | they take effect once every voter has them |
//! | restore | the revision, but not whether the files are newer | if they differ, an operator decides |
//! | migration | only a hash of the definition | they supply the definition; if they differ, an operator decides |

use tracing::{error, warn};

use super::obstacles::{hold_for_config_conflict, refresh_hold_command, update_obstacles};
use super::{
    agents, apply_registry_changes, compare_addresses, leader_info, revisions, store_reporters, uses_local_config,
};
use crate::coordinator::leadership_term::recovery::Recovery;
use crate::coordinator::runs::Runs;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::Definitions;
use crate::records::REVISION_CONTENT;
use crate::records::tasks::StoredTasks;
use crate::registry::{Adoption, LeaderInfo, ModuleScans, TaskRegistry};
use crate::rules::Rule;
use crate::task::TaskName;

/// The context that all tasks share during one failover.
struct FailoverContext {
    leader: LeaderInfo,
    /// The stored tasks, before the leader's configuration is applied.
    stored_registry: TaskRegistry,
    /// Whether no leader has reconciled its configuration with the tasks yet, because the cluster is new or stored no
    /// revisions.
    is_first_reconcile: bool,
}

/// Builds a new leader's task registry from the stored tasks and its own configuration, and passes the tasks to the
/// scheduler.
pub(in crate::coordinator) fn fail_over(mut stored: StoredTasks, module_scans: ModuleScans, state: &mut State) {
    if uses_local_config(state) {
        stored.discard_revisions();
    }
    let previous_registry = state.registry.clone();
    state.registry = stored.registry(&previous_registry);
    state.registry.cache_module_scans(module_scans);
    state.adoption = Adoption::default();

    let is_first_reconcile = stored.reporters.is_empty();
    // Earlier releases did not record restores, but every restore pauses the cluster.
    let is_restored = stored.reporters.restore_epoch != state.view.restore_epoch.0
        && (!is_first_reconcile || state.term.pause.current().is_some());
    let mut reporters = stored.reporters;
    let follows_0_9 = reporters.take_over();
    reporters.restore_epoch = state.view.restore_epoch.0;
    state.term.definitions = Definitions {
        agents: agents(&state.view),
        reporters,
        cluster_version: state.view.version.number,
        local_tasks: stored.local_tasks,
    };
    mark_missing_variables(state);

    let failover =
        FailoverContext { leader: leader_info(state), stored_registry: state.registry.clone(), is_first_reconcile };
    for name in failover.stored_registry.names() {
        if follows_0_9 && !state.term.is_undecodable(&name) {
            state.reconciler(&failover.leader).take_over_from_0_9(&name);
        }
        if is_restored {
            failover.recover_restored_task(&name, state);
        } else if state.term.definitions.local_tasks.contains_key(&name) {
            failover.recover_local_task(&name, state);
        } else {
            failover.recover_stored_task(&name, state);
        }
    }
    for (_, key) in state.term.undecodable() {
        warn!(key, "failed to decode a task record; a newer version may have written it");
    }
    failover.fill_scheduler(&previous_registry, state);
}

/// Persists and publishes the changes made during failover. Call it after the scheduler gets the histories and before
/// it gets the lease.
pub(in crate::coordinator) fn finish_failover(runs: &mut Runs, recovery: &Recovery, state: &mut State) {
    for name in state.registry.names() {
        revisions::record_outcomes_in_history(&name, state);
    }
    compare_addresses(state);
    apply_registry_changes(None, runs, recovery, state);
    store_reporters(state);
    for name in state.registry.names() {
        update_obstacles(&name, state);
        refresh_hold_command(&name, state);
    }
}

/// Marks a task as undecodable if its variables are neither in this agent's configuration nor in a readable register.
fn mark_missing_variables(state: &mut State) {
    let local_tasks = state.term.definitions.local_tasks.iter();
    let missing = local_tasks.filter(|(name, task)| task.is_missing_variables(name, state.registry.local_config()));
    for name in missing.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        state.term.entry(&name).undecodable_key = Some(REVISION_CONTENT.register.key(&name));
    }
}

impl FailoverContext {
    /// Recovers a task whose entire definition is stored.
    fn recover_stored_task(&self, name: &TaskName, state: &mut State) {
        let is_due = self.create_if_unknown(name, state);
        self.report_local_config(name, is_due, state);
    }

    /// Recovers a task after a restore. Places a hold if the leader's configuration and the snapshot disagree.
    fn recover_restored_task(&self, name: &TaskName, state: &mut State) {
        let is_in_snapshot = !self.stored_registry.entry(name).is_empty();
        let is_due = if is_in_snapshot {
            self.create_if_unknown(name, state)
        } else {
            state.reconciler(&self.leader).create_from_first_files(name)
        };
        let files_differ = state.registry.has(name) && !Adoption::has_current_files(&state.registry, name);
        if is_in_snapshot {
            state.reconciler(&self.leader).mark_local_files_outdated(name);
        }
        self.report_local_config(name, is_due, state);

        let has_module = self.stored_registry.local_config().spec(name).is_some_and(|spec| spec.module().is_some());
        if files_differ && state.settings.rules.is_enabled(Rule::RestoreComparesFiles) {
            hold_for_config_conflict(
                name,
                "differ from the restored revision, and it is unknown which is newer",
                state,
            );
        } else if !is_in_snapshot && has_module && state.settings.stores_terraform_state {
            let reason = "define this task but the snapshot does not, so a run may create duplicate resources";
            hold_for_config_conflict(name, reason, state);
        }
        if state.term.definitions.local_tasks.contains_key(name) {
            state.registry.mark_changed(name);
        }
    }

    /// Recovers a task that is stored without its definition. Places a hold if it last ran with other files than the
    /// leader's.
    fn recover_local_task(&self, name: &TaskName, state: &mut State) {
        let is_due = self.create_if_unknown(name, state);
        // With a single agent, the files can only differ because an operator changed them.
        let may_be_outdated =
            self.leader.stores_modules && self.leader.agents.all.len() > 1 && state.registry.has(name);
        let files_differ = may_be_outdated
            && (state.term.definitions.local_tasks[name].had_other_definition(name, state.registry.local_config())
                || !Adoption::has_current_files(&state.registry, name));
        if files_differ {
            state.reconciler(&self.leader).mark_local_files_outdated(name);
        }
        self.report_local_config(name, is_due, state);
        if files_differ {
            let reason = "differ from those that the task last ran with, and it is unknown which are newer";
            hold_for_config_conflict(name, reason, state);
        }
        state.registry.mark_changed(name);
    }

    /// Creates a task from the leader's configuration if no agent has reported its files yet, or if the task record is
    /// undecodable. Returns whether that creation still waits, such as for a reload.
    fn create_if_unknown(&self, name: &TaskName, state: &mut State) -> bool {
        (self.is_first_reconcile || state.term.is_undecodable(name))
            && state.reconciler(&self.leader).create_from_first_files(name)
    }

    /// Compares the leader's local files with a stored task, unless the task record is undecodable or the files are due
    /// to create the task.
    fn report_local_config(&self, name: &TaskName, is_due: bool, state: &mut State) {
        if !is_due && !state.term.is_undecodable(name) {
            state.reconciler(&self.leader).take_over(name);
        }
    }

    /// Passes all tasks to the scheduler. This includes tasks that the leader's configuration just removed, because
    /// removal needs their history. The given registry contains the scheduler's previous tasks.
    fn fill_scheduler(&self, previous_registry: &TaskRegistry, state: &mut State) {
        let mut specs = state.registry.tasks();
        // API-created tasks are listed last, but used the provider or file first.
        if let Some(conflict) = state.registry.local_config().machine().conflict(specs.iter().rev()) {
            error!("this agent's configuration conflicts with a task created through the API: {conflict}");
        }
        let removed = self.stored_registry.stored_tasks().keys().filter(|name| !state.registry.has(name));
        specs.extend(removed.filter_map(|name| self.stored_registry.task(name)));
        for name in previous_registry.stored_tasks().keys() {
            let is_recreated = self.leader.stores_modules && previous_registry.id(name) != state.registry.id(name);
            if is_recreated {
                state.tasks.definitions().remove(name, state.time.moment());
            }
        }
        state.tasks.definitions().replace(specs, state.time.moment());
    }
}
