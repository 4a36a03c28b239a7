//! `quorate task deploy` and `task rollback`: show what differs and the plan, ask, and apply exactly that revision.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use reqwest::StatusCode;
use serde_json::json;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::clean;
use super::super::confirm::{Approval, indented};
use super::super::exit::Exit;
use super::super::output::{Failure, pretty, print_stderr, print_stdout};
use super::super::pause::Force;
use super::create::read_task_file;
use super::history::change_line;
use super::names::one_name;
use super::upgrade::when_free;
use crate::api::Endpoint;
use crate::api::bodies::{DeployRequest, DeploymentBody, SentModule, TaskObject};
use crate::api::endpoints::{DEPLOY_TASK, GET_PLAN, ROLL_BACK_TASK};
use crate::config::TaskFile;
use crate::revision::Content;
use crate::roster::module_directory;
use crate::terraform::revision::pack_to_send;

/// The flags of both commands.
#[derive(Debug, Args)]
struct Flags {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Print JSON and do not ask; without -auto-approve nothing is changed
    #[arg(long)]
    json: bool,
}

/// Flags of `task deploy`.
#[derive(Debug, Args)]
pub(in super::super) struct DeployArgs {
    #[command(flatten)]
    flags: Flags,
    /// File with one task block; its local module and its variable files are sent along
    #[arg(long, value_name = "FILE")]
    task_file: Option<PathBuf>,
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
    let (name, request) = match &args.task_file {
        Some(file) => request_of(file)?,
        None => (one_name(&args.names, "deploy")?.to_owned(), DeployRequest::default()),
    };
    carry_out(&args.flags, &name, ("deploy", "deploying"), &DEPLOY_TASK.of(&name), &request)
}

pub(super) fn rollback(args: &RollbackArgs) -> Result<(), Failure> {
    let name = one_name(args.name.as_slice(), "rollback")?;
    let endpoint = ROLL_BACK_TASK.of(name).with_some("revision", args.number);
    carry_out(&args.flags, name, ("roll back", "rolling back"), &endpoint, &DeployRequest::default())
}

/// The name of the task in a file, and the request with its definition and its local module.
fn request_of(file: &Path) -> Result<(String, DeployRequest), Failure> {
    let TaskFile { mut object, spec, variable_files, .. } = read_task_file(file)?;
    let mut module = None;
    if let Some(directory) = module_directory(&spec) {
        // These files may lie in the module, and have secrets.
        let (private, mut content) = ([variable_files, vec![file.to_owned()]].concat(), Content::default());
        let (package, warnings) = pack_to_send(&spec.name, &directory, &private, &mut content).map_err(|why| {
            let hint = "A relative path starts at the current directory.";
            Failure::with(Exit::Config, format!("unable to send the module {}\n{why}\n{hint}", clean(&directory)))
        })?;
        for warning in warnings {
            print_stderr(&format!("==> Warning: {}", clean(&warning)));
        }
        let archive = STANDARD.encode(content.packages.remove(spec.name.as_str()).unwrap_or_default());
        module = Some(SentModule { hash: package.digest.into(), archive });
        object["module"] = json!(spec.module());
    }
    Ok((spec.name.to_string(), DeployRequest { task: Some(TaskObject(object)), module }))
}

fn carry_out(
    flags: &Flags,
    name: &str,
    (verb, doing): (&str, &str),
    endpoint: &Endpoint,
    request: &DeployRequest,
) -> Result<(), Failure> {
    let (client, shown) = (Client::without_timeout(&flags.address)?, clean(name));
    let post = |endpoint: Endpoint, request: &DeployRequest| {
        let answer = when_free(&client, name, || client.send(flags.force.on(endpoint.clone()), &json!(request)));
        answer.map_err(|error| {
            Failure::new(match &error {
                ClientError::Unreachable(..) | ClientError::Refusal { status: StatusCode::GATEWAY_TIMEOUT, .. } => {
                    format!(
                        "the request to {verb} '{shown}' got no answer\n{error}\n\
                         Before you repeat it, see whether the task has a new revision: quorate task history {shown}"
                    )
                }
                _ => format!("unable to {verb} '{shown}'\n{error}"),
            })
        })
    };
    let first = if flags.approval.is_given() { endpoint.clone() } else { endpoint.clone().with("run", "inspect") };
    if flags.json {
        return print_stdout(&pretty(&post(first, request)?));
    }
    print_stdout(&format!("==> Planning to {verb} '{shown}'...\n\n"))?;
    let mut deployment: DeploymentBody = client.typed(&post(first, request)?)?;
    let plan = deployment.plan.as_deref().unwrap_or_default();
    print_stdout(&format!("{}\n{}\n", indented(plan), indented(&differences(&deployment))))?;
    if !deployment.deployed {
        let question = format!("==> Do you want to {verb} '{shown}' and perform the actions described above?\n");
        if !flags.approval.given(&question, doing, name)? {
            return Ok(());
        }
        deployment = client.typed(&post(endpoint.clone().with("plan", &deployment.id), &DeployRequest::default())?)?;
    }
    let end = match deployment.ran {
        false => format!("it has not run with it yet: quorate task show {shown}"),
        true if client.call(GET_PLAN.of(name)).is_ok() => {
            format!("its plan waits for approval: quorate task approve {shown}")
        }
        true => "it is applied".to_owned(),
    };
    print_stdout(&format!("==> '{shown}' has revision {}; {end}\n", deployment.to))
}

/// One line for the revision, and one for each difference.
fn differences(DeploymentBody { from, to, changes, .. }: &DeploymentBody) -> String {
    let head = match from {
        None => "The task is new.".to_owned(),
        Some(from) if from == to => {
            format!("Revision {from} stays: nothing differs. Sensitive values are not compared.")
        }
        Some(from) => format!("Revision {from} -> {to}"),
    };
    [head].into_iter().chain(changes.iter().map(change_line)).collect::<Vec<_>>().join("\n  ")
}
