//! `quorate task deploy` and `task rollback`: show the diff and the plan, prompt, and apply exactly that revision.

mod commit;
mod directory;
mod git;
mod ignored;
mod missing;
mod progress;
mod schedule;
mod upload;

use std::path::PathBuf;

use clap::Args;
use quorate_api::bodies::{DeployRequest, DeploymentBody};

pub(super) use self::upload::PackedTask;
use super::super::exit::Exit;
use super::super::output::Failure;
use super::create::read_task_file;
use super::dialogue::{Change, Flags, change_task};
use super::history::{change_line, diff_lines};
use super::names::single_task_name;

/// Flags of `task deploy`.
#[derive(Debug, Args)]
pub(in super::super) struct DeployArgs {
    #[command(flatten)]
    flags: Flags,
    /// Path to a file containing one task block. The task's local module and variable files are uploaded with it
    #[arg(long, value_name = "FILE")]
    task_file: Option<PathBuf>,
    /// Path to a directory of .hcl and .json task files. Deploys the changed tasks in dependency order
    #[arg(long, value_name = "DIR", conflicts_with_all = ["task_file", "names"])]
    task_dir: Option<PathBuf>,
    /// With -task-dir, deploy a Git commit that is older than the directory's latest
    #[arg(long, requires = "task_dir", conflicts_with_all = ["task_file", "names"])]
    allow_older: bool,
    /// Name of a task to deploy from the leader's configuration files
    #[arg(value_name = "TASK NAME", conflicts_with = "task_file")]
    names: Vec<String>,
}

/// Flags of `task rollback`.
#[derive(Debug, Args)]
pub(in super::super) struct RollbackArgs {
    #[command(flatten)]
    flags: Flags,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    name: Option<String>,
    /// Revision number from `task history`. Defaults to the last successful revision before the latest one
    #[arg(value_name = "NUMBER")]
    number: Option<u64>,
}

pub(super) fn deploy(args: &DeployArgs) -> Result<(), Failure> {
    let flags = &args.flags;
    if let Some(dir) = &args.task_dir {
        return directory::deploy(flags, dir, args.allow_older);
    }
    let Some(file) = &args.task_file else {
        if args.names.is_empty() {
            let text = "this command requires a task name, -task-file or -task-dir\n\
                        For additional help try 'quorate task deploy --help'";
            return Err(Failure::with_exit(Exit::MissingArgument, text));
        }
        return change_task(
            flags,
            Change::Deploy,
            single_task_name(&args.names, "deploy")?,
            &DeployRequest::default(),
            None,
        );
    };
    let task = read_task_file(file)
        .and_then(|task| PackedTask::pack(&task, std::slice::from_ref(&task), &mut git::Checkouts::default()));
    let task = task.map_err(|failure| flags.report_failure(failure))?;
    task.list_files(flags)?;
    change_task(flags, Change::Deploy, &task.spec.name, &task.request, Some(&task))
}

pub(super) fn rollback(args: &RollbackArgs) -> Result<(), Failure> {
    let name = single_task_name(args.name.as_slice(), "rollback")?;
    change_task(&args.flags, Change::Rollback(args.number), name, &DeployRequest::default(), None)
}

/// Renders the revision change, one line per difference, and the file diffs.
pub(super) fn render_diff(DeploymentBody { from, to, changes, diffs, .. }: &DeploymentBody) -> String {
    let heading = match from {
        None => "The task is new.".to_owned(),
        Some(from) if from == to => {
            format!("Revision {from} is unchanged. Sensitive values are not compared.")
        }
        Some(from) => format!("Revision {from} -> {to}"),
    };
    let lines = [heading].into_iter().chain(changes.iter().map(change_line)).chain(diff_lines(diffs));
    lines.collect::<Vec<_>>().join("\n  ")
}
