//! `quorate task deploy -task-dir`: deploys every changed task in a directory.
//!
//! The first pass plans or validates all tasks without changing anything. The second deploys them in dependency order.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_api::bodies::{
    BatchBody, ChangeOutcome, ClusterTaskBody, ClusterTasksBody, DeployRequest, States, TaskDirectoryBody, TaskHistory,
};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_STATES, GET_TASK_HISTORY};
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_config::task_directory;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::revision::RevisionCause;
use quorate_core::rollout::chain::{ChainError, Chains};
use quorate_core::task::TaskName;
use serde_json::json;

use super::git;
use super::missing::{self, MissingTask, Successor};
use super::upload::PackedTask;
use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::env::Environment;
use crate::cli::exit::Exit;
use crate::cli::output::{Failure, pretty, print_stderr, print_stdout};
use crate::cli::task::dialogue::{Change, ChangeWorkflow, Flags, Report};
use crate::cli::task::{fetch_task, warnings};

pub(super) fn deploy(flags: &Flags, dir: &Path) -> Result<(), Failure> {
    let client = Client::without_timeout(&flags.address)?;
    let identity = git::task_directory(&Environment::read().cwd.join(dir));
    let mut directory = DirectoryDeployment {
        client,
        flags,
        identity,
        tasks: Vec::new(),
        cluster_tasks: Vec::new(),
        rolled_back: BTreeMap::new(),
    };
    directory.tasks = match read_tasks(dir, &directory.client) {
        Ok(tasks) if tasks.is_empty() => {
            let reason = format!("no .hcl or .json file in {} has a `task` block", dir.display());
            return directory.fail_empty(directory_error(reason));
        }
        Ok(tasks) => tasks,
        Err(failure) if matches!(dir.try_exists(), Ok(false)) => return directory.fail_empty(failure),
        Err(failure) => return Err(flags.report_failure(failure)),
    };
    let rolled_back = directory.tasks.iter().filter_map(|task| directory.rolled_back_reading(task));
    directory.rolled_back = rolled_back.map(|spec| (spec.name.clone(), spec)).collect_map();
    let mut reports = directory.plan_all()?;
    directory.fetch_cluster_tasks();
    // An operator needs the list before the prompt. In a pipeline log, it comes last.
    let early_missing = (!flags.approval.is_automatic()).then(|| directory.list_missing(&reports)).transpose()?;
    let result = if reports.iter().any(Report::is_error) {
        Err(Failure::new("unable to deploy the directory: a task failed its check, so nothing was changed"))
    } else if flags.is_plan_only() {
        Ok(())
    } else {
        directory.deploy_all(&mut reports)
    };
    let missing_tasks = early_missing.map_or_else(|| directory.list_missing(&reports), Ok)?;
    if flags.json {
        let tasks: Vec<_> = reports.iter().map(|report| &report.json).collect();
        print_stdout(&pretty(&json!({"tasks": tasks, "missing_tasks": missing_tasks})))?;
    }
    result
}

fn directory_error(reason: impl std::fmt::Display) -> Failure {
    Failure::with_exit(Exit::Config, format!("unable to read the task directory\n{reason}"))
}

/// Reads and packs the tasks in a directory, in dependency order.
fn read_tasks(dir: &Path, client: &Client) -> Result<Vec<PackedTask>, Failure> {
    let files = task_directory(dir, &Environment::read().cwd).map_err(directory_error)?;
    files.iter().for_each(warnings::print_from_file);
    let is_in_directory = |name: &TaskName| files.iter().any(|file| file.spec.name == *name);
    let chains = Chains::new(files.iter().map(|file| &file.spec));
    for spec in files.iter().map(|file| &file.spec) {
        for dependency in spec.depends_on().filter(|dependency| !is_in_directory(dependency)) {
            if fetch_task(client, dependency)?.is_none() {
                return Err(directory_error(ChainError::Unknown(spec.name.clone(), dependency.clone())));
            }
        }
        chains.check_allowing_missing(spec).map_err(directory_error)?;
    }
    let mut sorted: Vec<_> = files.iter().collect();
    sorted.stable_sort_by_key(|file| chains.rank(&file.spec));
    let mut checkouts = git::Checkouts::default();
    sorted.into_iter().map(|file| PackedTask::pack(file, &files, &mut checkouts)).collect()
}

/// Whether the first pass has found something to deploy.
fn is_pending(report: &Report) -> bool {
    matches!(report.outcome, ChangeOutcome::Planned | ChangeOutcome::Deferred)
}

struct DirectoryDeployment<'a> {
    client: Client,
    flags: &'a Flags,
    identity: TaskDirectoryBody,
    tasks: Vec<PackedTask>,
    /// The cluster's tasks before the second pass.
    cluster_tasks: Vec<ClusterTaskBody>,
    /// The [`Self::rolled_back_reading`] of each task that has one.
    rolled_back: BTreeMap<TaskName, TaskSpec>,
}

impl DirectoryDeployment<'_> {
    /// Returns the definition that an earlier release deployed from these same files with fewer quoted variables, if
    /// that deployment was rolled back. The leader would take the quotes for an edit. A lost response counts as a match.
    fn rolled_back_reading(&self, task: &PackedTask) -> Option<TaskSpec> {
        if task.spec.run.quoted.0.is_empty() {
            return None;
        }
        let history = self.client.fetch::<TaskHistory>(GET_TASK_HISTORY.with_path_param(task.spec.name.as_str()));
        if history.is_ok_and(|it| it.revisions.iter().all(|it| it.cause != RevisionCause::Rollback.as_str())) {
            return None;
        }
        task.spec.earlier_readings().into_iter().find(|reading| {
            let report = self.workflow(task).plan(&with_reading(self.request(task, false), reading));
            matches!(report.outcome, ChangeOutcome::Skipped | ChangeOutcome::Unknown)
        })
    }

    /// Plans each task. Returns the reports in the order of the tasks.
    fn plan_all(&self) -> Result<Vec<Report>, Failure> {
        let mut changed_tasks = BTreeSet::new();
        let mut reports = Vec::new();
        let mut unchanged_count = 0;
        self.flags.print("==> Checking the tasks...\n")?;
        for task in &self.tasks {
            let workflow = self.workflow(task);
            let has_pending_dependency = task.spec.depends_on().any(|dependency| changed_tasks.contains(dependency));
            let report = workflow.plan(&self.request(task, has_pending_dependency));
            if is_pending(&report) {
                self.flags.print(&format!("==> '{}' has changes\n", task.spec.name))?;
                task.list_files(self.flags)?;
            }
            if is_pending(&report) || report.is_error() {
                changed_tasks.insert(&task.spec.name);
            }
            // With -auto-approve the second pass prints the plans that it applies.
            if !self.flags.approval.is_automatic() {
                workflow.show_plan(&report)?;
            }
            if report.outcome == ChangeOutcome::Unchanged && !report.is_error() {
                workflow.print_warnings(&report);
                unchanged_count += 1;
            } else if report.outcome != ChangeOutcome::Planned {
                workflow.print_outcome(&report).unwrap_or_else(|failure| failure.print_stderr());
            }
            reports.push(report);
        }
        match unchanged_count {
            0 => {}
            1 => self.flags.print("==> 1 task is unchanged\n")?,
            count => self.flags.print(&format!("==> {count} tasks are unchanged\n"))?,
        }
        Ok(reports)
    }

    /// Prompts once, deploys the changed tasks, and updates their reports.
    fn deploy_all(&self, reports: &mut [Report]) -> Result<(), Failure> {
        let question = "==> Do you want to deploy these tasks and perform the actions described above?\n";
        let action = "deploying the directory";
        if reports.iter().any(is_pending) && !self.flags.approval.confirm(question, action, action)? {
            return Ok(());
        }
        self.record_unchanged(reports)?;
        let mut failed_task: Option<&TaskName> = None;
        let mut unapplied = BTreeSet::new();
        let mut has_error = false;
        for (task, report) in self.tasks.iter().zip(reports).filter(|(_, report)| is_pending(report)) {
            let name = &task.spec.name;
            *report = if let Some(failed_task) = failed_task {
                Report::skipped(name, &format!("the deployment stopped at '{failed_task}'"))
            } else if let Some(dependency) = task.spec.depends_on().find(|dependency| unapplied.contains(dependency)) {
                Report::skipped(name, &format!("it depends on '{dependency}', which has not been applied yet"))
            } else {
                self.deploy_one(task, report)?
            };
            self.workflow(task).print_outcome(report).unwrap_or_else(|failure| failure.print_stderr());
            match report.outcome {
                ChangeOutcome::Applied | ChangeOutcome::Unchanged => {}
                // A deployment never triggers a scheduled command task.
                ChangeOutcome::Waiting if task.spec.runs_only_on_schedule() => {}
                ChangeOutcome::Waiting | ChangeOutcome::Skipped => {
                    unapplied.insert(name);
                }
                _ => failed_task = Some(name),
            }
            if report.is_error() || report.outcome == ChangeOutcome::Skipped {
                has_error = true;
                unapplied.insert(name);
            }
        }
        if !has_error {
            return Ok(());
        }
        let names = unapplied.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Err(Failure::new(format!(
            "these tasks were not applied: {names}\nRerun this command to continue; it skips the tasks that are done."
        )))
    }

    /// Applies the plan from the first pass if an operator reviewed it and it is still valid. Otherwise plans again.
    fn deploy_one(&self, task: &PackedTask, plan_report: &Report) -> Result<Report, Failure> {
        let workflow = self.workflow(task);
        if plan_report.outcome == ChangeOutcome::Planned && !self.flags.approval.is_automatic() {
            let report = workflow.apply_plan(plan_report);
            if report.outcome != ChangeOutcome::Refused {
                return Ok(report);
            }
            self.flags.print(&format!("==> The plan for '{}' cannot be applied as it was shown\n", task.spec.name))?;
        }
        let report = workflow.run(&self.request(task, false))?;
        Ok(report.unwrap_or_else(|| Report::skipped(&task.spec.name, "its plan was not approved")))
    }

    /// Records the deployment of the tasks that need no revision, if their directory is new or a rollback was reverted.
    /// The first pass cannot do that, because it also runs for pull requests.
    fn record_unchanged(&self, reports: &mut [Report]) -> Result<(), Failure> {
        for (task, report) in self.tasks.iter().zip(reports).filter(|(_, report)| !is_pending(report)) {
            let is_recorded = self
                .cluster_tasks
                .iter()
                .find(|cluster_task| task.spec.name == cluster_task.name)
                .is_some_and(|cluster_task| {
                    let is_revert = cluster_task.repository_rolled_back && report.outcome == ChangeOutcome::Unchanged;
                    cluster_task.directory.as_ref() == Some(&self.identity) && !is_revert
                });
            if is_recorded {
                continue;
            }
            let mut request = self.request(task, false);
            request.batch.get_or_insert_default().record_only = true;
            let record_report = self.workflow(task).record(&request);
            if record_report.is_error() {
                *report = record_report;
                return self.workflow(task).print_outcome(report);
            }
        }
        Ok(())
    }

    /// Reads the cluster's tasks. A failure is only a warning, because the deployment works without them.
    fn fetch_cluster_tasks(&mut self) {
        match self.client.fetch::<ClusterTasksBody>(GET_CLUSTER_TASKS) {
            Ok(body) => self.cluster_tasks = body.tasks,
            Err(error) => print_stderr(&format!(
                "==> Warning: unable to check for renamed or deleted tasks: {}",
                clean(&error.to_string())
            )),
        }
    }

    /// Prints and returns the tasks that are no longer in the directory.
    fn list_missing(&self, reports: &[Report]) -> Result<Vec<MissingTask>, Failure> {
        let is_new =
            |task: &PackedTask| self.cluster_tasks.iter().all(|cluster_task| task.spec.name != cluster_task.name);
        let modules = self.tasks.iter().zip(reports).filter(|(task, _)| task.spec.module().is_some());
        let new_tasks: Vec<_> = modules.filter(|(task, _)| is_new(task)).collect();
        let successor = match new_tasks[..] {
            [(task, report)] if matches!(report.outcome, ChangeOutcome::Applied | ChangeOutcome::Failed) => {
                Successor::Applied(&task.spec.name)
            }
            [(task, _)] => Successor::Planned(&task.spec.name),
            _ => Successor::Unknown,
        };
        let defined_names: Vec<&str> = self.tasks.iter().map(|task| task.spec.name.as_str()).collect();
        // If the request fails, fall back to the advice for other backends, which works with any state.
        let states = LazyCell::new(|| self.client.fetch::<States>(GET_STATES).map_or_default(|it| it.states));
        let stores_state = |task: &str| states.iter().any(|it| it.task == task && it.current.is_some());
        let missing_tasks = missing::find(&self.cluster_tasks, &self.identity, &defined_names, successor, stores_state);
        self.flags.print(&missing::describe(&missing_tasks))?;
        Ok(missing_tasks)
    }

    /// Fails for a directory without tasks, after listing the tasks that it used to have.
    fn fail_empty(&mut self, failure: Failure) -> Result<(), Failure> {
        self.fetch_cluster_tasks();
        let missing_tasks = self.list_missing(&[])?;
        if self.flags.json {
            let error = json!({"message": failure.to_string()});
            let report = json!({"outcome": ChangeOutcome::Refused, "error": error, "missing_tasks": missing_tasks});
            print_stdout(&pretty(&report))?;
        }
        Err(failure)
    }

    fn workflow<'a>(&'a self, task: &'a PackedTask) -> ChangeWorkflow<'a> {
        ChangeWorkflow {
            client: &self.client,
            flags: self.flags,
            change: Change::Deploy,
            task: &task.spec.name,
            upload: Some(task),
        }
    }

    fn request(&self, task: &PackedTask, has_pending_dependency: bool) -> DeployRequest {
        let provides_outputs =
            self.tasks.iter().flat_map(|it| it.spec.output_dependencies()).any(|it| *it == task.spec.name);
        let directory = Some(self.identity.clone());
        let batch =
            BatchBody { gives_outputs: provides_outputs, has_pending_dependency, directory, record_only: false };
        let request = DeployRequest { batch: Some(batch), ..task.request.clone() };
        match self.rolled_back.get(&task.spec.name) {
            Some(reading) => with_reading(request, reading),
            None => request,
        }
    }
}

/// Gives a request the variables of an earlier reading. The leader skips or rejects the result, and never applies it.
fn with_reading(mut request: DeployRequest, reading: &TaskSpec) -> DeployRequest {
    if let (Some(object), Work::Terraform(work)) = (&mut request.task, &reading.work) {
        object.0["variables"] = json!(work.variables);
    }
    request.batch.get_or_insert_default().record_only = true;
    request
}
