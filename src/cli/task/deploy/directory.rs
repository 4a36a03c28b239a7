//! `quorate task deploy -task-dir`: deploys every changed task in a directory.
//!
//! The first pass plans or validates all tasks without changing anything. The second deploys them in dependency order.
//! Both work on independent tasks side by side, unless an operator confirms the plans.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_api::bodies::{
    BatchBody, ChangeOutcome, ClusterTaskBody, ClusterTasksBody, DeployRequest, ErrorCode, States, TaskDirectoryBody,
};
use quorate_api::endpoints::{GET_CLUSTER_TASKS, GET_STATES};
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_config::task_directory;
use quorate_core::rollout::chain::{ChainError, Chains};
use quorate_core::task::TaskName;
use serde_json::json;

use super::commit::{self, JobCommit};
use super::git;
use super::missing::{self, MissingTask};
use super::progress::Progress;
use super::schedule::{Next, PARALLEL_MAX, Schedule, Step};
use super::upload::PackedTask;
use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::env::Environment;
use crate::cli::exit::Exit;
use crate::cli::output::{Failure, pretty, print_stderr, print_stdout};
use crate::cli::task::dialogue::{Change, ChangeWorkflow, Flags, Report};
use crate::cli::task::{fetch_task, warnings};

pub(super) fn deploy(flags: &Flags, dir: &Path, allow_older: bool) -> Result<(), Failure> {
    let client = Client::without_timeout(&flags.address)?;
    let path = Environment::read().cwd.join(dir);
    let identity = git::task_directory(&path);
    let mut directory = DirectoryDeployment { client, flags, identity, tasks: Vec::new(), cluster: None, commit: None };
    directory.tasks = match read_tasks(dir, &directory.client) {
        Ok(tasks) if tasks.is_empty() => {
            let reason = format!("no .hcl or .json file in {} has a `task` block", dir.display());
            return directory.fail_empty(directory_error(reason));
        }
        Ok(tasks) => tasks,
        Err(failure) if matches!(dir.try_exists(), Ok(false)) => return directory.fail_empty(failure),
        Err(failure) => return Err(flags.report_failure(failure)),
    };
    directory.fetch_cluster_tasks();
    let recorded = directory.cluster.as_ref().and_then(|cluster| cluster.commits.as_deref());
    directory.commit = recorded.and_then(|recorded| JobCommit::read(&path, &directory.identity, recorded, allow_older));
    directory.check_commit().map_err(|failure| flags.report_failure(failure))?;

    let missing_tasks = directory.find_missing();
    let mut reports = directory.plan_all(&missing::modules(&missing_tasks))?;
    // An operator needs the list before the prompt. In a pipeline log, it comes last.
    let is_automatic = flags.approval.is_automatic();
    let list_missing = |is_due| if is_due { flags.print(&missing::describe(&missing_tasks)) } else { Ok(()) };
    list_missing(!is_automatic)?;
    let result = if reports.iter().any(|report| report.is_error() && !is_refused_alone(report)) {
        Err(Failure::new("unable to deploy the directory: a task failed its check, so nothing was changed"))
    } else if !flags.is_plan_only() {
        directory.deploy_all(&mut reports)
    } else if reports.iter().any(Report::is_error) {
        Err(Failure::new("a deployment of the directory would not apply every task"))
    } else {
        Ok(())
    };
    list_missing(is_automatic)?;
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

/// Whether a task is refused because it may undo a rollback or be a rename. That says nothing about the other tasks.
fn is_refused_alone(report: &Report) -> bool {
    report.json["error"]["code"] == json!(ErrorCode::RolledBack) || report.json["error"]["code"] == MAY_BE_RENAMED
}

/// The error code of a new module task that is refused while another has left the directory.
const MAY_BE_RENAMED: &str = "may-be-renamed";

struct DirectoryDeployment<'a> {
    client: Client,
    flags: &'a Flags,
    identity: TaskDirectoryBody,
    tasks: Vec<PackedTask>,
    /// The cluster's tasks before the first pass, if they could be read.
    cluster: Option<ClusterTasksBody>,
    /// The commit that is checked out, if the cluster records commits.
    commit: Option<JobCommit>,
}

impl DirectoryDeployment<'_> {
    /// Stops a job with an older commit. With `-auto-approve`, also records the commit, so that no older job changes a task
    /// that the first pass has found unchanged.
    fn check_commit(&self) -> Result<(), Failure> {
        let Some(commit) = &self.commit else { return Ok(()) };
        match commit.objection() {
            Some(reason) if self.flags.is_plan_only() => print_stderr(&format!("==> Warning: {reason}")),
            Some(reason) => return Err(commit::refusal(reason)),
            None if self.flags.approval.is_automatic() => commit.record(&self.client)?,
            None => {}
        }
        Ok(())
    }

    fn schedule(&self, limit: usize) -> Schedule {
        let positions = self.tasks.iter().enumerate().map(|(index, task)| (&task.spec.name, index)).collect_map();
        let dependencies =
            |task: &PackedTask| task.spec.depends_on().filter_map(|it| positions.get(it).copied()).collect();
        Schedule::new(self.tasks.iter().map(dependencies).collect(), limit)
    }

    /// Plans each task. Returns the reports in the order of the tasks. `missing_modules` have left the directory.
    fn plan_all(&self, missing_modules: &[&str]) -> Result<Vec<Report>, Failure> {
        let mut changed_tasks = BTreeSet::new();
        let mut reports = BTreeMap::new();
        let mut printed_count = 0;
        self.flags.print("==> Checking the tasks...\n")?;
        let send = |index: usize, request| {
            let task = &self.tasks[index];
            self.possible_rename(task, missing_modules).unwrap_or_else(|| self.workflow(task).plan(&request))
        };
        let limit = if self.flags.approval.is_automatic() { PARALLEL_MAX } else { 1 };
        self.schedule(limit).run(send, |step| match step {
            Step::Start(index) => {
                let task = &self.tasks[index];
                Ok(Next::Send(self.request(task, task.spec.depends_on().any(|it| changed_tasks.contains(it)))))
            }
            Step::Finish(index, report) => {
                if is_pending(&report) || report.is_error() {
                    changed_tasks.insert(&self.tasks[index].spec.name);
                }
                reports.insert(index, report);
                while let Some(report) = reports.get(&printed_count) {
                    self.print_check(&self.tasks[printed_count], report)?;
                    printed_count += 1;
                }
                Ok::<_, Failure>(Next::Done)
            }
        })?;
        match reports.values().filter(|report| report.outcome == ChangeOutcome::Unchanged && !report.is_error()).count()
        {
            0 => {}
            1 => self.flags.print("==> 1 task is unchanged\n")?,
            count => self.flags.print(&format!("==> {count} tasks are unchanged\n"))?,
        }
        Ok(reports.into_values().collect())
    }

    /// Refuses a new module task that may be another under a new name, because it would create everything twice.
    fn possible_rename(&self, task: &PackedTask, missing_modules: &[&str]) -> Option<Report> {
        let name = &task.spec.name;
        if task.spec.module().is_none() || !task.spec.enabled {
            return None;
        }
        let reason = if self.cluster.is_none() {
            let exists = fetch_task(&self.client, name).is_ok_and(|task| task.is_some());
            (!exists).then(|| "the cluster's tasks could not be read, so this may be a renamed task".to_owned())?
        } else {
            (self.cluster_task(name).is_none() && !missing_modules.is_empty()).then(|| {
                format!(
                    "it would create the resources of '{}' again if that task was renamed. First move the state, or \
                     delete the old task",
                    missing_modules.join("', '")
                )
            })?
        };
        if self.flags.is_plan_only() {
            print_stderr(&format!("==> Warning: a deployment will refuse '{name}': {}", clean(&reason)));
            return None;
        }
        let mut report = Report::refused(name, &reason);
        report.json["error"]["code"] = MAY_BE_RENAMED.into();
        Some(report)
    }

    /// Prints what the first pass has found for a task.
    fn print_check(&self, task: &PackedTask, report: &Report) -> Result<(), Failure> {
        let workflow = self.workflow(task);
        if is_pending(report) {
            self.flags.print(&format!("==> '{}' has changes\n", task.spec.name))?;
            task.list_files(self.flags)?;
        }
        // With -auto-approve the second pass prints the plans that it applies.
        if !self.flags.approval.is_automatic() {
            workflow.show_plan(report)?;
        }
        if report.outcome == ChangeOutcome::Unchanged && !report.is_error() {
            workflow.print_warnings(report);
        } else if report.outcome != ChangeOutcome::Planned {
            workflow.print_outcome(report).unwrap_or_else(|failure| failure.print_stderr());
        }
        Ok(())
    }

    /// Prompts once, deploys the changed tasks, and updates their reports.
    fn deploy_all(&self, reports: &mut [Report]) -> Result<(), Failure> {
        let question = "==> Do you want to deploy these tasks and perform the actions described above?\n";
        let action = "deploying the directory";
        if reports.iter().any(is_pending) && !self.flags.approval.confirm(question, action, action)? {
            return Ok(());
        }
        let is_automatic = self.flags.approval.is_automatic();
        if let Some(commit) = self.commit.as_ref().filter(|_| !is_automatic) {
            commit.record(&self.client)?;
        }
        self.record_unchanged(reports)?;
        let mut progress = Progress::default();
        let send = |index: usize, request| self.workflow(&self.tasks[index]).plan_and_apply(&request);
        self.schedule(1).run(send, |step| {
            let (Step::Start(index) | Step::Finish(index, _)) = step;
            let (task, report) = (&self.tasks[index], &mut reports[index]);
            let workflow = self.workflow(task);
            *report = match step {
                Step::Start(_) if !is_pending(report) => {
                    progress.record_undeployed(task, report);
                    return Ok(Next::Done);
                }
                Step::Start(_) if let Some(reason) = progress.reason_to_skip(task) => {
                    Report::skipped(&task.spec.name, &reason)
                }
                Step::Start(_) if is_automatic => return Ok(Next::Send(self.request(task, false))),
                Step::Start(_) => self.deploy_reviewed(task, report)?,
                Step::Finish(_, report) => {
                    workflow.print_heading()?;
                    workflow.show_plan(&report)?;
                    report
                }
            };
            workflow.print_outcome(report).unwrap_or_else(|failure| failure.print_stderr());
            progress.record(task, report);
            Ok::<_, Failure>(if report.outcome == ChangeOutcome::Applied { Next::Widen } else { Next::Done })
        })?;
        progress.into_result()
    }

    /// Applies the plan that an operator reviewed in the first pass, if it is still valid. Otherwise plans again.
    fn deploy_reviewed(&self, task: &PackedTask, plan_report: &Report) -> Result<Report, Failure> {
        let workflow = self.workflow(task);
        if plan_report.outcome == ChangeOutcome::Planned {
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
        for (task, report) in self.tasks.iter().zip(reports).filter(|(_, it)| !is_pending(it) && !it.is_error()) {
            let is_recorded = self.cluster_task(&task.spec.name).is_some_and(|cluster_task| {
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

    /// Reads the cluster's tasks. A failure is only a warning, because existing tasks are deployed without them.
    fn fetch_cluster_tasks(&mut self) {
        match self.client.fetch::<ClusterTasksBody>(GET_CLUSTER_TASKS) {
            Ok(body) => self.cluster = Some(body),
            Err(error) => print_stderr(&format!(
                "==> Warning: unable to check for renamed or deleted tasks, or a newer commit: {}",
                clean(&error.to_string())
            )),
        }
    }

    fn cluster_task(&self, name: &str) -> Option<&ClusterTaskBody> {
        self.cluster.as_ref()?.tasks.iter().find(|task| task.name == name)
    }

    /// Returns the tasks that are no longer in the directory.
    fn find_missing(&self) -> Vec<MissingTask> {
        let specs = self.tasks.iter().map(|task| &task.spec);
        let new_modules =
            specs.clone().filter(|spec| spec.module().is_some() && self.cluster_task(&spec.name).is_none());
        let successor = match new_modules.collect::<Vec<_>>()[..] {
            [only] => Some(only.name.as_str()),
            _ => None,
        };
        let defined_names: Vec<&str> = specs.map(|spec| spec.name.as_str()).collect();
        // If the request fails, fall back to the advice for other backends, which works with any state.
        let states = LazyCell::new(|| self.client.fetch::<States>(GET_STATES).map_or_default(|it| it.states));
        let stores_state = |task: &str| states.iter().any(|it| it.task == task && it.current.is_some());
        let cluster_tasks = self.cluster.as_ref().map_or_default(|cluster| &cluster.tasks[..]);
        missing::find(cluster_tasks, &self.identity, &defined_names, successor, stores_state)
    }

    /// Fails for a directory without tasks, after listing the tasks that it used to have.
    fn fail_empty(&mut self, failure: Failure) -> Result<(), Failure> {
        self.fetch_cluster_tasks();
        let missing_tasks = self.find_missing();
        self.flags.print(&missing::describe(&missing_tasks))?;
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
        let batch = BatchBody {
            gives_outputs: provides_outputs,
            has_pending_dependency,
            directory: Some(self.identity.clone()),
            record_only: false,
            recorded_commit: self.commit.as_ref().map(|commit| commit.id().to_owned()),
        };
        DeployRequest { batch: Some(batch), ..task.request.clone() }
    }
}
