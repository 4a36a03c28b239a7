//! `quorate task wait`: blocks until tasks have applied a change.

use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{AwaitedTask, WaitBody};
use quorate_api::endpoints::WAIT;
use quorate_base::clock;
use quorate_core::definition::duration;
use quorate_core::rollout::wait::InstanceName;
use serde_json::json;

use crate::cli::address::Address;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;
use crate::cli::output::{Failure, pretty, print_stderr, print_stdout};
use crate::cli::status::sync;
use crate::cli::table::WIDTH;
use crate::cli::time::LocalTime;

/// The long-poll timeout. Short, so that the command can show progress.
const POLL_TIMEOUT: &str = "1s";
/// The retry interval while no leader responds.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Flags of `task wait`.
#[derive(Debug, Args)]
pub(in crate::cli) struct WaitArgs {
    #[command(flatten)]
    address: Address,
    /// Wait until this service instance is healthy and every task that watches the service has applied it.
    /// Accepts an instance ID, pod name, allocation ID or address
    #[arg(long, value_name = "INSTANCE", value_parser = InstanceName::parse, conflicts_with = "removed")]
    added: Vec<InstanceName>,
    /// Wait until every task has applied the removal of this service instance
    #[arg(long, value_name = "INSTANCE", value_parser = InstanceName::parse)]
    removed: Vec<InstanceName>,
    /// Maximum time to wait before exiting with code 11
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Task names or patterns. Defaults to all tasks that are triggered by instance changes
    #[arg(value_name = "PATTERN")]
    patterns: Vec<String>,
}

/// Waits, and prints the outcome.
pub(super) fn wait(args: &WaitArgs) -> Result<(), Failure> {
    let body = poll_until_done(args)?;
    if args.json {
        print_stdout(&pretty(&json!(body)))?;
    } else if body.done {
        print_stdout(&(clean(&success_message(args, &body)) + "\n"))?;
    }
    if body.done { Ok(()) } else { Err(Failure::new(timeout_message(args, &body))) }
}

/// Polls until the wait completes or times out, printing progress to standard error. Returns the last response.
fn poll_until_done(args: &WaitArgs) -> Result<WaitBody, ClientError> {
    let client = Client::for_polling(&args.address)?;
    let deadline = clock::now().mono.saturating_add(args.timeout);
    let mut last_body = WaitBody::default();
    let mut printed_lines = Vec::new();
    loop {
        match poll(&client, args, &last_body.id) {
            Ok(body) => last_body = WaitBody { seen: body.seen.max(last_body.seen), ..body },
            // The very first connection was refused, so the address is probably wrong.
            Err(error) if error.is_connection_refused() && printed_lines.is_empty() => return Err(error),
            Err(error) if error.is_transient() => {
                last_body.unanswered = error.to_string().lines().next().map(str::to_owned);
            }
            Err(error) => return Err(error),
        }
        if last_body.done || clock::now().mono >= deadline {
            return Ok(last_body);
        }
        let lines = pending_lines(&last_body);
        for line in lines.iter().filter(|line| !args.json && !printed_lines.contains(*line)) {
            print_stderr(&format!("==> Waiting for {}", clean(line)));
        }
        printed_lines = lines;
        if last_body.unanswered.is_some() {
            std::thread::sleep(RETRY_PAUSE);
            client.try_another_agent();
        }
    }
}

/// Sends one poll. Includes every instance so that the agent rejects extra ones: dropping them would report a false
/// success.
fn poll(client: &Client, args: &WaitArgs, id: &str) -> Result<WaitBody, ClientError> {
    let endpoint = WAIT.with("timeout", POLL_TIMEOUT).with_optional("resume", (!id.is_empty()).then_some(id));
    let endpoint = args.added.iter().fold(endpoint, |it, name| it.with("added", name));
    let endpoint = args.removed.iter().fold(endpoint, |it, name| it.with("removed", name));
    let endpoint = args.patterns.iter().fold(endpoint, |it, pattern| it.with("task", pattern));
    let (_, value) = client.get_with_status(endpoint)?;
    // Without a leader, an agent cannot verify a token that it has not seen before.
    match value["error"]["message"].as_str() {
        Some(reason) => Ok(WaitBody { id: id.to_owned(), unanswered: Some(reason.to_owned()), ..WaitBody::default() }),
        None => client.deserialize(&value),
    }
}

/// Returns one line for each item that is still pending. Failed services rarely concern a wait for one instance, so that
/// shows their reasons only when it times out.
fn pending_lines(body: &WaitBody) -> Vec<String> {
    if let Some(reason) = &body.unanswered {
        return vec![format!("a response: {reason}")];
    }
    let failure_lines = |task: &AwaitedTask| -> Vec<String> {
        task.per_service.failure_lines().iter().map(|line| format!("task '{}': {line}", task.name)).collect()
    };
    let pending_tasks = body.tasks.iter().filter(|task| !task.done);
    pending_tasks
        .map(|task| match task.obstacles.first() {
            Some(obstacle) => {
                format!("task '{}': {} ({})", task.name, task.text, obstacle.advice.reason)
            }
            None => format!("task '{}': {}", task.name, task.text),
        })
        .chain(body.tasks.iter().filter(|task| !task.done && body.seen.is_none()).flat_map(failure_lines))
        .chain(body.hint.iter().map(|hint| format!("an unknown instance. {hint}")))
        .collect()
}

fn success_message(args: &WaitArgs, body: &WaitBody) -> String {
    let tasks = body.tasks.iter().map(|task| task.name.as_str()).collect::<Vec<_>>().join(", ");
    match (args.added.first(), args.removed.first()) {
        (Some(name), _) => format!("Instance '{name}' was added: {tasks}"),
        (_, Some(name)) if body.seen == Some(true) => format!("Instance '{name}' was removed: {tasks}"),
        (_, Some(name)) => {
            let hint = body.hint.as_ref().map_or_default(|hint| format!(" {hint}"));
            format!("Instance '{name}' was never seen, so check its name.{hint} Not found in: {tasks}")
        }
        (None, None) => format!("Applied: {tasks}"),
    }
}

fn timeout_message(args: &WaitArgs, body: &WaitBody) -> String {
    let goal = match (args.added.first(), args.removed.first()) {
        (Some(name), _) => format!("instance '{name}' was not added"),
        (_, Some(name)) => format!("instance '{name}' was not removed"),
        (None, None) => "the changes were not applied".to_owned(),
    };
    let mut lines = vec![clean(&format!("timed out after {}: {goal}", duration::show(args.timeout)))];
    lines.extend(body.unanswered.as_deref().map(clean));
    let now = LocalTime::now();
    for task in body.tasks.iter().filter(|task| !task.done) {
        lines.push(clean(&format!("task '{}': {}", task.name, task.text)));
        // A guard's advice includes that of an obstacle which must clear first.
        let included = task.obstacles.iter().find_map(|it| it.advice.cause.as_ref().filter(|cause| **cause != it.name));
        let obstacles = task.obstacles.iter().filter(|it| Some(&it.name) != included).flat_map(|obstacle| {
            sync::format_advice(&format!("obstacle: {}", obstacle.name), &obstacle.advice, WIDTH - 8, now)
        });
        let services = task.per_service.lines().into_iter().map(|line| clean(&line));
        lines.extend(obstacles.chain(services).map(|line| format!("    {line}")));
    }
    lines.join("\n")
}
