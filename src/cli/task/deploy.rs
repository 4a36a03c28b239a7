//! `quorate task deploy` and `task rollback`: show what differs and the plan, ask, and apply exactly that revision.

mod directory;
mod git;
mod missing;
mod sent;

use std::path::PathBuf;

use clap::Args;
use quorate_api::bodies::{DeployRequest, DeploymentBody};

use self::sent::SentTask;
use super::super::output::Failure;
use super::create::read_task_file;
use super::dialogue::{Change, Flags, change_task};
use super::history::{change_line, diff_lines};
use super::names::one_name;

/// Flags of `task deploy`.
#[derive(Debug, Args)]
pub(in super::super) struct DeployArgs {
    #[command(flatten)]
    flags: Flags,
    /// File with one task block; its local module and its variable files are sent along
    #[arg(long, value_name = "FILE")]
    task_file: Option<PathBuf>,
    /// Directory whose .hcl and .json files have task blocks; deploys those that have changed, earlier tasks first
    #[arg(long, value_name = "DIR", conflicts_with_all = ["task_file", "names"])]
    task_dir: Option<PathBuf>,
    /// Name of the task, to deploy it from the leader's files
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
    /// Number of the revision, as `task history` lists it; default: the last one before the newest that succeeded
    #[arg(value_name = "NUMBER")]
    number: Option<u64>,
}

pub(super) fn deploy(args: &DeployArgs) -> Result<(), Failure> {
    let flags = &args.flags;
    if let Some(dir) = &args.task_dir {
        return directory::deploy(flags, dir);
    }
    let Some(file) = &args.task_file else {
        return change_task(flags, Change::Deploy, one_name(&args.names, "deploy")?, &DeployRequest::default());
    };
    let task = read_task_file(file).and_then(|task| SentTask::pack(&task, std::slice::from_ref(&task)));
    let task = task.map_err(|failure| flags.refuse(failure))?;
    task.list_files(flags)?;
    change_task(flags, Change::Deploy, &task.spec.name, &task.request)
}

pub(super) fn rollback(args: &RollbackArgs) -> Result<(), Failure> {
    let name = one_name(args.name.as_slice(), "rollback")?;
    change_task(&args.flags, Change::Rollback(args.number), name, &DeployRequest::default())
}

/// One line for the revision, one for each difference, and the changed lines.
pub(super) fn differences(DeploymentBody { from, to, changes, diffs, warnings, .. }: &DeploymentBody) -> String {
    let head = match from {
        None => "The task is new.".to_owned(),
        Some(from) if from == to => {
            format!("Revision {from} stays: nothing differs. Sensitive values are not compared.")
        }
        Some(from) => format!("Revision {from} -> {to}"),
    };
    let lines = [head].into_iter().chain(changes.iter().map(change_line)).chain(diff_lines(diffs));
    lines.chain(warnings.iter().map(|text| format!("Warning: {text}"))).collect::<Vec<_>>().join("\n  ")
}
