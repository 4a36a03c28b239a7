//! `quorate task upgrade`: shows what the newest module and providers would change, asks, and applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use serde_json::Value;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::{clean, clean_lines};
use super::super::confirm::{Approval, indented};
use super::super::interrupt::during_run;
use super::super::output::{Failure, pretty, print_stdout};
use super::super::pause::Force;
use super::names::one_name;
use crate::api::Endpoint;
use crate::api::bodies::{ClusterTasksBody, ErrorCode, RevisionBody, Upgrade};
use crate::api::endpoints::{GET_CLUSTER_TASKS, GET_PLAN, UPGRADE_TASK};

/// Interval of the check whether the run of the task has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Flags of `task upgrade`.
#[derive(Debug, Args)]
pub(in super::super) struct UpgradeArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Print JSON and do not ask; without -auto-approve nothing is changed
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn upgrade(args: &UpgradeArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "upgrade")?;
    let (client, shown) = (Client::without_timeout(&args.address)?, clean(name));
    let post = |endpoint: Endpoint| -> Result<Value, Failure> {
        let answer = when_free(&client, name, || client.call(args.force.on(endpoint.clone().of(name))));
        answer.map_err(|error| Failure::new(format!("unable to upgrade '{shown}'\n{error}")))
    };
    if args.json {
        return print_stdout(&pretty(&post(if args.approval.is_given() {
            UPGRADE_TASK
        } else {
            UPGRADE_TASK.with("run", "inspect")
        })?));
    }
    print_stdout(&format!("==> Fetching the newest module and providers that '{shown}' allows...\n\n"))?;
    let Upgrade { from, to, plan, .. } = client.typed(&post(UPGRADE_TASK.with("run", "inspect"))?)?;
    let id = clean(&to.id);
    if from.as_ref().is_some_and(|from| from.id == to.id) {
        return print_stdout(&format!("==> '{shown}' has the newest revision already: {id}\n"));
    }
    let versions = indented(&differences(from.as_ref(), &to));
    print_stdout(&format!("{}\n{versions}\n", indented(&plan.unwrap_or_default())))?;
    let question = format!(
        "==> Do you want to upgrade '{shown}' and perform the actions described above?\n     - They may differ if the \
         task's inputs change in between.\n"
    );
    if !args.approval.given(&question, "upgrading", name)? {
        return Ok(());
    }
    let Upgrade { ran, .. } = client.typed(&post(UPGRADE_TASK.with("revision", &to.id))?)?;
    let waits = || client.call(GET_PLAN.of(name)).is_ok();
    let end = match ran {
        false => "it is disabled, so nothing was applied".to_owned(),
        true if waits() => format!("its plan waits for approval: quorate task approve {shown}"),
        true => "it is applied".to_owned(),
    };
    print_stdout(&format!("==> '{shown}' has revision {id}; {end}\n"))
}

/// A task that has a run refuses the request, so this waits for the end of that run.
pub(super) fn when_free(
    client: &Client,
    name: &str,
    request: impl Fn() -> Result<Value, ClientError>,
) -> Result<Value, ClientError> {
    let is_busy = || {
        let tasks = client.call(GET_CLUSTER_TASKS.with("task", name));
        let tasks =
            tasks.and_then(|tasks| client.typed::<ClusterTasksBody>(&tasks)).map(|all| all.tasks).unwrap_or_default();
        tasks.iter().any(|task| task.name == name && ["running", "retrying"].contains(&task.activity.state.as_str()))
    };
    loop {
        while is_busy() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let answer = during_run(name, &request);
        // The plan of another caller makes the task active too, and the list of tasks does not show it.
        if !answer.as_ref().is_err_and(|error| error.has_code(ErrorCode::TaskActive)) {
            return answer;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The version of each module and provider.
fn versions(revision: &RevisionBody) -> BTreeMap<String, String> {
    let modules = revision.modules.iter().map(|module| (format!("module {}", module.name), module.label()));
    modules
        .chain(revision.providers.iter().map(|(name, version)| (format!("provider {name}"), version.clone())))
        .collect()
}

/// One line for the revision, and one for each module or provider that differs.
fn differences(from: Option<&RevisionBody>, to: &RevisionBody) -> String {
    let (before, after) = (from.map(versions).unwrap_or_default(), versions(to));
    let mut lines = vec![format!("Revision {} -> {}", from.map_or("none", |from| &from.id), to.id)];
    for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let [old, new] = [&before, &after].map(|all| all.get(name).map_or("none", String::as_str));
        if old != new {
            lines.push(format!("  {name}: {old} -> {new}"));
        }
    }
    clean_lines(&lines.join("\n"))
}

/// The line of `task show`. `since`: when it was made, for people.
pub(super) fn line(revision: &RevisionBody, since: &str) -> String {
    let RevisionBody { id, number, agent, cause, stored, .. } = revision;
    let size = if *stored { "" } else { "; too large to be stored, so each agent needs the same files" };
    format!("{id} (number {number}, {cause}, from {agent}, {since}){size}")
}

/// The versions in one line.
pub(super) fn versions_line(revision: &RevisionBody) -> String {
    versions(revision).iter().map(|(name, version)| format!("{name} {version}")).collect::<Vec<_>>().join(", ")
}
