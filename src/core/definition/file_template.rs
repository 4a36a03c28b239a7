//! A task's `template` blocks, and the rules that keep each file on one machine and in one task.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::TaskSpec;
use super::run_on::Executors;
use super::spec::Work;
use crate::extensible::is_default;

/// A file that each run renders from the task's inputs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTemplate {
    /// The template's text, also if the block has a `source`.
    pub contents: Arc<str>,
    /// The absolute path of the file.
    pub destination: String,
    /// The file's mode. `None` keeps that of an existing file.
    #[serde(default, skip_serializing_if = "is_default")]
    pub perms: Option<u32>,
    /// Whether the task's command is written in this block.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_command: bool,
}

impl fmt::Debug for FileTemplate {
    /// Omits the text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileTemplate").field("destination", &self.destination).finish_non_exhaustive()
    }
}

/// A task with templates could run on several members of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("in a cluster, a task with a `template` must run on one member, or it would update whichever machine runs it")]
pub struct UnboundTemplates(Executors);

impl UnboundTemplates {
    /// Returns what to change.
    pub fn advice(self) -> String {
        let run_on = "give the task run_on { ids = [\"ID\"] } with the one member that has the file";
        match self.0 {
            Executors::Members => format!("{run_on}, and add a task for each other machine"),
            Executors::Leader => format!(
                "set executors = \"members\" in `high_availability {{ cluster {{ .. }} }}` of all agents, and {run_on}"
            ),
        }
    }
}

impl TaskSpec {
    /// Whether the task has `template` blocks.
    pub fn has_templates(&self) -> bool {
        !self.run.templates.is_empty()
    }

    /// Whether the task has a `command` outside of its `template` blocks. It may read its input, so it runs even if no file
    /// changed.
    pub fn has_own_command(&self) -> bool {
        matches!(&self.work, Work::Command { argv } if !argv.is_empty())
            && !self.run.templates.iter().any(|template| template.has_command)
    }

    /// Returns the only member that may run the task, if its `run_on` has exactly one ID.
    pub fn only_executor(&self) -> Option<&str> {
        let ids = &self.run.run_on.ids;
        if ids.len() == 1 { ids.first().map(String::as_str) } else { None }
    }

    /// Checks that a cluster with these executors always writes the task's files on the same machine.
    pub fn check_template_placement(&self, executors: Executors) -> Result<(), UnboundTemplates> {
        let is_bound = executors == Executors::Members && self.only_executor().is_some();
        if is_bound || !self.has_templates() { Ok(()) } else { Err(UnboundTemplates(executors)) }
    }
}

/// Two templates write the same file on one agent.
#[derive(Debug, Clone, Copy)]
pub struct SharedDestination<'a> {
    /// The path of the file.
    pub destination: &'a str,
    /// The tasks of the earlier and the later template, which may be the same.
    pub tasks: [&'a TaskSpec; 2],
}

impl<'a> SharedDestination<'a> {
    /// Returns each template whose file an earlier one writes. A single agent ignores `run_on`.
    pub fn find(tasks: impl IntoIterator<Item = &'a TaskSpec>, is_clustered: bool) -> Vec<Self> {
        let mut writers = BTreeMap::new();
        let mut shared = Vec::new();
        for task in tasks {
            let agent = if is_clustered { task.only_executor() } else { None };
            for FileTemplate { destination, .. } in &task.run.templates {
                if let Some(first) = writers.insert((agent, destination), task) {
                    shared.push(Self { destination, tasks: [first, task] });
                }
            }
        }
        shared
    }
}

impl fmt::Display for SharedDestination<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = self.tasks.map(|task| &task.name);
        if first == second {
            write!(f, "two templates of task '{first}' have the destination {}", self.destination)
        } else {
            write!(f, "tasks '{first}' and '{second}' both write {} on the same agent", self.destination)
        }
    }
}
