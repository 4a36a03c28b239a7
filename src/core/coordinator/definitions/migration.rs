//! Finds the definition that a task last ran with below cluster version 7.
//!
//! Such a cluster stores only the hash of the leader's definition. If a new leader's definition has a different hash,
//! the task is *unconfirmed*. It keeps the old storage format and the stored hash until one of the following happens:
//!
//! - A follower reports the definition that matches the hash. That definition becomes the revision.
//! - All agents report the leader's definition, which means that an operator changed it everywhere.
//! - An operator changes or deploys the task.
//!
//! Until then, the task waits. However, the hash also covers agent-local secrets and paths, and old agents do not
//! report. Below version 7, a task that may differ only in those values therefore runs from the leader's configuration,
//! as it does under an old leader.

use super::leader_info;
use super::obstacles::hold_for_config_conflict;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::UnconfirmedDefinition;
use crate::hold::{HoldChange, Reason};
use crate::records::REVISION_CONTENT;
use crate::records::tasks::DefinitionMatch;
use crate::registry::{FilesReport, Reconciler, ReporterRole, TaskRegistry};
use crate::task::{Obstacle, ObstacleKind, TaskName};

/// Marks a task as undecodable if its variables are neither in this agent's configuration nor in a readable register.
pub(super) fn mark_missing_variables(state: &mut State) {
    let legacy_tasks = state.term.definitions.legacy_tasks.iter();
    let missing = legacy_tasks.filter(|(name, task)| task.is_missing_variables(name, state.registry.local_config()));
    let names: Vec<TaskName> = missing.map(|(name, _)| name.clone()).collect();
    for name in names {
        state.term.entry(&name).undecodable_key = Some(REVISION_CONTENT.register.key(&name));
    }
}

/// Whether this agent has a module or variables that a later revision has replaced.
pub(super) fn has_outdated_files(name: &TaskName, stored_registry: &TaskRegistry, state: &State) -> bool {
    let files = stored_registry.local_config().files(name, &stored_registry.entry(name));
    state
        .term
        .definitions
        .legacy_tasks
        .get(name)
        .is_some_and(|task| task.is_outdated(name, stored_registry.local_config(), &files))
}

/// Marks a task's definition as unconfirmed if it does not match the hash that the previous leader stored.
pub(super) fn check_definition(name: &TaskName, state: &mut State) {
    let leader = leader_info(state);
    let definitions = &mut state.term.definitions;
    let Some(legacy_task) = definitions.legacy_tasks.get(name) else { return };
    let local_config_match = legacy_task.match_definition(name, state.registry.local_config());
    if local_config_match != DefinitionMatch::Same
        && let Some(record) = legacy_task.record()
        && let Some(hash) = record.files_hash()
    {
        state.registry.keep_previous_origin(name, record, &leader);
        let revision = state.registry.entry(name).record.current;
        definitions
            .unconfirmed
            .insert(name.clone(), UnconfirmedDefinition { hash: hash.clone(), revision, local_config_match });
    }
}

/// Places a hold on a task if its stored module was generated for a different condition than the one in this leader's
/// configuration. Releases the hold if the conditions match. `stored_registry` is the registry before the failover.
pub(super) fn check_condition(name: &TaskName, stored_registry: &TaskRegistry, state: &mut State) {
    if !state.term.definitions.legacy_tasks.contains_key(name) || unconfirmed_definition(name, state).is_some() {
        return;
    }
    if condition_differs(name, state) {
        if state.registry.revision(name) == stored_registry.revision(name) {
            hold_for_config_conflict(
                name,
                "specify a different `condition` or `module_input` than the task's last runs used",
                state,
            );
        }
    } else if state.registry.has(name) {
        state.change_holds(name, &HoldChange::Release(Reason::OutdatedFiles));
    }
}

fn condition_differs(name: &TaskName, state: &State) -> bool {
    let legacy_task = state.term.definitions.legacy_tasks.get(name);
    legacy_task.is_some_and(|task| {
        task.condition_differs(name, state.registry.local_config(), &leader_info(state).origin.instance)
    })
}

/// Whether a task must stay in the earlier release's format, because this leader does not know its complete definition.
pub(super) fn is_incomplete(name: &TaskName, state: &State) -> bool {
    let lacks_definition = state.registry.is_known(name) && !state.registry.has(name);
    let is_held = state.tasks.view().task_holds(name).iter().any(|hold| hold.reason == Reason::OutdatedFiles);
    lacks_definition || unconfirmed_definition(name, state).is_some() || is_held && condition_differs(name, state)
}

/// Returns a task's unconfirmed definition, unless an operator has changed or deleted the task since the failover.
fn unconfirmed_definition<'a>(name: &TaskName, state: &'a State) -> Option<&'a UnconfirmedDefinition> {
    let unconfirmed_task = state.term.definitions.unconfirmed.get(name)?;
    let task = state.registry.entry(name);
    (task.latest()?.number == unconfirmed_task.revision && task.record.files_hash() == Some(&unconfirmed_task.hash))
        .then_some(unconfirmed_task)
}

/// Whether a task that the previous leader may have defined differently must wait instead of running from the leader's
/// configuration.
fn must_wait(unconfirmed_task: &UnconfirmedDefinition, state: &State) -> bool {
    state.term.definitions.stores_full_revisions || unconfirmed_task.local_config_match == DefinitionMatch::Different
}

/// Confirms each task whose definition can be determined from the followers' reports.
pub(super) fn confirm_from_reports(state: &mut State) {
    for (name, unconfirmed_task) in state.term.definitions.unconfirmed.clone() {
        if unconfirmed_definition(&name, state).is_none() || try_confirm(&name, &unconfirmed_task, state) {
            state.term.definitions.unconfirmed.remove(&name);
        }
        // The task's obstacle depends on which agents have reported.
        state.registry.mark_changed(&name);
    }
}

/// Adopts the definition that matches the stored hash, or the one that all agents agree on. Returns whether the task
/// was confirmed.
fn try_confirm(name: &TaskName, unconfirmed_task: &UnconfirmedDefinition, state: &mut State) -> bool {
    let leader = leader_info(state);
    let reports = &state.term.definitions.reports;
    let previous =
        reports.values().filter_map(|it| it.definitions.get(&unconfirmed_task.hash)).find(|spec| spec.name == *name);
    if let Some(previous) = previous {
        if !must_wait(unconfirmed_task, state) {
            return false;
        }
        let mut reconciler = Reconciler::new(&mut state.registry, &mut state.adoption, &leader);
        reconciler.adopt_last_definition(previous);
        for report in reports.values() {
            reconciler.record_reported_task(name, report, ReporterRole::NewMachine);
        }
        return true;
    }
    let local_config = state.registry.local_config();
    let matches_local =
        |report: &FilesReport| report.tasks.get(name).and_then(|files| files.definition) == local_config.digest(name);
    // Agents may have their own arguments for a command, so they may never agree.
    let is_command = local_config.spec(name).is_some_and(|spec| spec.module().is_none());
    let all_agree = unreported_followers(state).next().is_none() && (is_command || reports.values().all(matches_local));
    if all_agree {
        state.registry.confirm_local_definition(name, &leader);
    }
    all_agree
}

/// Returns the followers that have not reported to this leader.
fn unreported_followers(state: &State) -> impl Iterator<Item = &String> {
    let definitions = &state.term.definitions;
    let followers = definitions.agents.all.iter().filter(|agent| **agent != definitions.agents.leader);
    followers.filter(|agent| !definitions.reports.contains_key(*agent))
}

/// Confirms the leader's definitions on reload. Applies only below cluster version 7, where `task deploy` is
/// unavailable.
pub(super) fn confirm_by_reload(state: &mut State) {
    if state.term.definitions.stores_full_revisions {
        return;
    }
    let names: Vec<TaskName> = state.term.definitions.unconfirmed.keys().cloned().collect();
    for name in names {
        if unconfirmed_definition(&name, state).is_some() {
            state.registry.confirm_local_definition(&name, &leader_info(state));
            state.registry.mark_changed(&name);
        }
    }
    state.term.definitions.unconfirmed.clear();
}

/// Returns the obstacle for a task that is waiting because the previous leader may have defined it differently.
pub(super) fn obstacle(name: &TaskName, state: &State) -> Option<Obstacle> {
    if !must_wait(unconfirmed_definition(name, state)?, state) {
        return None;
    }
    let definitions = &state.term.definitions;
    let kind = ObstacleKind::RevisionUnusable;
    let message = format!(
        "the leader, {}, does not have the definition that the task last ran with. The task resumes when the \
         agent that has it is upgraded to this release",
        state.settings.local_id
    );
    let expects_report = unreported_followers(state).any(|agent| !definitions.agents.down.contains(agent));
    if definitions.stores_full_revisions && expects_report {
        return Some(kind.self_clearing(message));
    }
    let can_deploy = definitions.stores_full_revisions && !state.registry.needs_reload(name);
    let command = if can_deploy { format!("quorate task deploy {name}") } else { "quorate reload".to_owned() };
    Some(kind.cleared_by(
        command,
        format!("{message}. Otherwise, check the leader's configuration files and apply them on the leader"),
    ))
}
