//! Dependencies between tasks, declared with `after` or `module_input "outputs"`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_cluster::collections::{Collect as _, Sort as _};

use crate::definition::{Query, TaskSpec};
use crate::ids::TaskName;

/// An invalid dependency between tasks. The rejected change has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The first task depends on the second, which does not exist.
    #[error("task '{0}' depends on task '{1}', which does not exist")]
    Unknown(TaskName, TaskName),
    /// The first task uses the outputs of the second, which runs a command.
    #[error("task '{0}' uses the outputs of task '{1}', but only a module has outputs, and '{1}' runs a command")]
    NoModule(TaskName, TaskName),
    /// A dependency cycle. Each task depends on the next, and the first is repeated at the end.
    #[error("tasks depend on each other in a cycle: {}", .0.join(" after "))]
    Cycle(Vec<TaskName>),
    /// The task cannot be removed because the listed tasks depend on it.
    #[error("task '{}' cannot be removed, because other tasks depend on it: {}. Change or remove them first", .0, .1.join(", "))]
    HasDependents(TaskName, Vec<TaskName>),
}

/// A task without instances between two tasks that have them. New instances bypass the middle task even if it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "task '{later}' gets a new instance as soon as '{earlier}' has it, even if '{between}' has not run or has failed"
)]
pub struct OrderingGap<'a> {
    /// The task that gets the instance first.
    pub earlier: &'a TaskName,
    /// The task that the instance bypasses.
    pub between: &'a TaskName,
    /// The task that gets the instance too early.
    pub later: &'a TaskName,
}

impl OrderingGap<'_> {
    /// Returns a hint on how to close the gap.
    pub fn advice(&self) -> String {
        let Self { earlier, between, .. } = self;
        format!("give task '{between}' the same `condition \"services\"` as '{earlier}', so that instances wait for it")
    }
}

/// Task definitions, indexed by name.
#[derive(Debug)]
pub struct Chains<'a>(BTreeMap<&'a str, &'a TaskSpec>);

impl<'a> Chains<'a> {
    /// Indexes the definitions. If a name occurs twice, the last definition takes precedence.
    pub fn new(tasks: impl IntoIterator<Item = &'a TaskSpec>) -> Self {
        Self(tasks.into_iter().map(|task| (task.name.as_str(), task)).collect_map())
    }

    /// Validates a task's dependencies.
    pub fn check(&self, task: &'a TaskSpec) -> Result<(), ChainError> {
        if let Some(unknown) = task.depends_on().find(|name| !self.0.contains_key(name.as_str())) {
            return Err(ChainError::Unknown(task.name.clone(), unknown.clone()));
        }
        self.check_allowing_missing(task)
    }

    /// Validates a task's dependencies, but allows references to tasks that are defined elsewhere.
    pub fn check_allowing_missing(&self, task: &'a TaskSpec) -> Result<(), ChainError> {
        let is_command = |name: &&TaskName| self.0.get(name.as_str()).is_some_and(|it| it.module().is_none());
        if let Some(command) = task.output_dependencies().find(is_command) {
            return Err(ChainError::NoModule(task.name.clone(), command.clone()));
        }
        let predecessors = self.reachable_from(task, TaskSpec::depends_on);
        let Some(last) = predecessors.get(&task.name) else { return Ok(()) };
        let reverse_path =
            std::iter::successors(
                Some(last),
                |name| if ***name == task.name { None } else { predecessors.get(**name) },
            );
        let mut cycle: Vec<TaskName> = [&task.name].into_iter().chain(reverse_path.copied()).cloned().collect();
        cycle.reverse();
        Err(ChainError::Cycle(cycle))
    }

    /// Validates a new or changed task and its dependents.
    pub fn check_change(&self, task: &'a TaskSpec) -> Result<(), ChainError> {
        self.check(task)?;
        self.dependents(&task.name).try_for_each(|dependent| self.check(dependent))
    }

    /// Checks that no other task depends on `task`.
    pub fn check_removal(&self, task: &TaskName) -> Result<(), ChainError> {
        let names: Vec<TaskName> = self.dependents(task).map(|other| other.name.clone()).collect();
        if names.is_empty() { Ok(()) } else { Err(ChainError::HasDependents(task.clone(), names)) }
    }

    /// Returns the tasks that `after` orders before `task`, directly or transitively.
    pub fn upstream_tasks(&self, task: &'a TaskSpec) -> impl Iterator<Item = &'a TaskSpec> {
        let names = self.reachable_from(task, |task| task.run.rollout.after.iter()).into_keys();
        names.filter(|name| **name != task.name).filter_map(|name| self.0.get(name.as_str()).copied())
    }

    /// Returns the tasks that `after` orders after `task`, directly or transitively.
    pub fn downstream_tasks(&self, task: &'a TaskSpec) -> impl Iterator<Item = &'a TaskSpec> {
        self.0.values().copied().filter(|other| self.upstream_tasks(other).any(|earlier| earlier.name == task.name))
    }

    /// Returns the gaps in which `task` is the later task.
    pub fn gaps(&self, task: &'a TaskSpec) -> Vec<OrderingGap<'a>> {
        if !has_instances(task) {
            return Vec::new();
        }
        let dependencies = task.run.rollout.after.iter().filter_map(|name| self.0.get(name.as_str()).copied());
        let gap = |between: &'a TaskSpec| {
            let earlier = self.upstream_tasks(between).filter(|it| has_instances(it)).max_by_key(|it| self.rank(it))?;
            Some(OrderingGap { earlier: &earlier.name, between: &between.name, later: &task.name })
        };
        dependencies.filter(|it| !has_instances(it)).filter_map(gap).collect()
    }

    /// Returns a topological rank: a task ranks higher than each of its dependencies.
    pub fn rank(&self, task: &'a TaskSpec) -> usize {
        self.reachable_from(task, TaskSpec::depends_on).len()
    }

    /// Returns a task with its transitive dependencies and dependents, in dependency order. Empty if the task is not in
    /// a chain.
    pub fn chain_of(&self, task: &'a TaskSpec) -> Vec<&'a TaskSpec> {
        let dependencies: BTreeSet<&TaskName> =
            self.reachable_from(task, TaskSpec::depends_on).into_keys().collect_set();
        let is_dependent = |other| self.reachable_from(other, TaskSpec::depends_on).contains_key(&task.name);
        let mut chain: Vec<&TaskSpec> = self.0.values().copied().collect();
        chain.retain(|other| other.name == task.name || dependencies.contains(&other.name) || is_dependent(other));
        chain.stable_sort_by_key(|task| self.rank(task));
        if chain.len() > 1 { chain } else { Vec::new() }
    }

    fn dependents(&self, task: &TaskName) -> impl Iterator<Item = &'a TaskSpec> {
        self.0.values().copied().filter(move |other| other.name != *task && other.depends_on().any(|name| name == task))
    }

    /// Returns the tasks reachable from `start` through `edges`, each with its predecessor on the shortest path.
    fn reachable_from<Names: Iterator<Item = &'a TaskName>>(
        &self,
        start: &'a TaskSpec,
        edges: impl Fn(&'a TaskSpec) -> Names,
    ) -> BTreeMap<&'a TaskName, &'a TaskName> {
        let (mut predecessors, mut queue) = (BTreeMap::new(), VecDeque::from([start]));
        while let Some(task) = queue.pop_front() {
            for name in edges(task) {
                predecessors.entry(name).or_insert_with(|| {
                    queue.extend(self.0.get(name.as_str()));
                    &task.name
                });
            }
        }
        predecessors
    }
}

/// Whether the condition or a `module_input` of a task lists instances.
pub fn has_instances(task: &TaskSpec) -> bool {
    task.queries().iter().any(Query::lists_instances)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::spec::{ModuleInput, Work};

    #[test]
    fn dependency_errors_list_the_tasks_involved() {
        let refusal = |tasks: &[TaskSpec]| Chains::new(tasks).check(&tasks[0]).unwrap_err().to_string();
        let cycle = [task("a", &["b"]), task("b", &["c", "d"]), task("c", &[]), task("d", &["a"])];
        assert!(refusal(&cycle).ends_with(": a after b after d after a"), "{}", refusal(&cycle));
        assert!(refusal(&[task("a", &["a"])]).ends_with(": a after a"));
        assert_eq!(refusal(&[task("a", &["x"])]), "task 'a' depends on task 'x', which does not exist");
        let taker = TaskSpec { inputs: vec![ModuleInput::Outputs(["b".into()].into())], ..task("a", &[]) };
        assert!(refusal(&[taker, task("b", &[])]).contains("'b' runs a command"));
        let removal = Chains::new(&cycle).check_removal(&"c".into());
        assert_eq!(removal, Err(ChainError::HasDependents("c".into(), vec!["b".into()])));
    }

    #[test]
    fn a_diamond_dependency_is_not_a_cycle_and_siblings_are_not_in_the_chain() {
        let tasks = [task("dns", &["lb", "fw"]), task("lb", &["fw"]), task("fw", &[]), task("log", &["fw"])];
        let chains = Chains::new(&tasks);
        assert_eq!(chains.check_change(&tasks[1]), Ok(()));
        let names: Vec<&str> = chains.chain_of(&tasks[1]).iter().map(|task| task.name.as_str()).collect();
        assert_eq!(names, ["fw", "lb", "dns"]);
    }

    fn task(name: &str, after: &[&str]) -> TaskSpec {
        let mut task = TaskSpec::new(name, Work::Command { argv: Vec::new() });
        task.run.rollout.after = after.iter().map(|name| (*name).into()).collect();
        task
    }
}
