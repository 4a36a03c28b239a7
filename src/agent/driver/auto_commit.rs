//! A provider with `auto_commit` can have only one task, as in CTS: a commit would include half of the changes of another.
//! The configuration checks that for its files. This module checks it together with the tasks of the API.

use std::collections::BTreeMap;

use super::Loop;
use crate::agent::request::ChangeError;
use crate::clock;
use crate::roster::Roster;
use crate::task::TaskSpec;
use crate::task::spec::Work;

impl Loop {
    /// Refuses a new task if its provider commits and has a task already.
    pub(super) fn check_auto_commit(&self, spec: &TaskSpec) -> Result<(), ChangeError> {
        for id in self.committing_providers(spec) {
            let running = self.tasks.being_removed().chain(self.runs.current.trial_specs()).cloned();
            if let Some(other) = self.tasks.specs().chain(running).find(|task| providers(task).contains(id)) {
                return Err(ChangeError::Invalid(conflict(id, &other.name, &spec.name)));
            }
        }
        Ok(())
    }

    /// Refuses reloaded files if one of their tasks would share such a provider. Only the leader knows all tasks.
    pub(super) fn check_reloaded_auto_commit(&self, files: &[TaskSpec]) -> Result<(), String> {
        if self.leadership.may_change().is_err() {
            return Ok(());
        }
        let mut roster = self.sources.roster.clone();
        roster.reload(files.to_vec(), clock::wall().timestamp());
        self.auto_commit_conflict(&roster).map_or(Ok(()), Err)
    }

    /// Describes the first provider that commits and has two tasks.
    pub(super) fn auto_commit_conflict(&self, roster: &Roster) -> Option<String> {
        if !roster.files().iter().any(|task| self.committing_providers(task).next().is_some()) {
            return None;
        }
        let (tasks, mut users) = (roster.tasks(), BTreeMap::new());
        // The tasks of the API come last, and had the provider first.
        for task in tasks.iter().rev() {
            for id in self.committing_providers(task) {
                if let Some(other) = users.insert(id, &task.name) {
                    return Some(conflict(id, other, &task.name));
                }
            }
        }
        None
    }

    fn committing_providers<'a>(&'a self, task: &'a TaskSpec) -> impl Iterator<Item = &'a String> {
        let settings = &self.runs.runner.terraform.settings;
        providers(task).iter().filter(|id| settings.provider(id).is_some_and(|it| it.flag("auto_commit")))
    }
}

fn providers(task: &TaskSpec) -> &[String] {
    match &task.work {
        Work::Terraform(work) => &work.providers,
        Work::Command { .. } => &[],
    }
}

fn conflict(provider: &str, first: &str, second: &str) -> String {
    format!(
        "provider {provider:?} has `auto_commit`, so only one task may use it, and task '{first}' does: give task \
         '{second}' a provider of its own, with an `alias`"
    )
}
