//! `quorate drain`: stops or resumes assigning runs to a member, for example for host maintenance.

use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{Cluster, DrainWanted, Drained, Executors};
use quorate_api::endpoints::{DRAIN, GET_CLUSTER, GET_EXECUTORS};
use quorate_base::clock;
use quorate_core::definition::duration;
use serde_json::json;

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::output::{Failure, pretty, print_stdout};

/// The polling interval for `-wait`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Flags of `drain`.
#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    #[command(flatten)]
    address: Address,
    /// Stop draining, so that the member receives runs again
    #[arg(long)]
    off: bool,
    /// Wait up to this long for the member's active runs to finish, such as 90s or 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "off")]
    wait: Option<Duration>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// ID of the member [default: the agent that receives the request]
    #[arg(value_name = "ID")]
    id: Option<String>,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|_| "expected a duration such as 90s or 1h".to_owned())
}

pub(super) fn run(args: &DrainArgs) -> Result<(), Failure> {
    let address = if args.id.is_some() { args.address.clone() } else { args.address.pinned() };
    let client = Client::new(&address)?;
    let to_failure = |error: String| {
        let action = if args.off { "disable drain mode" } else { "drain the member" };
        Failure::new(format!("unable to {action}\n{error}"))
    };
    let member = match &args.id {
        Some(id) => id.clone(),
        None => client.fetch::<Cluster>(GET_CLUSTER)?.observed_by,
    };
    let body = json!(DrainWanted { member, drained: !args.off });
    let value = client.send(DRAIN, &body);
    let value = value.map_err(|error| to_failure(error.to_string()))?;
    let response: Drained = client.deserialize(&value)?;
    print_stdout(&if args.json { pretty(&value) } else { render(&response) })?;
    match args.wait {
        Some(wait) if response.running > 0 => wait_until_idle(&client, &response.member, wait, args.json),
        _ => Ok(()),
    }
}

fn render(response: &Drained) -> String {
    let member = clean(&response.member);
    if !response.drained {
        return format!("==> {member} accepts runs again\n");
    }
    let active_runs = match response.running {
        0 => "no runs are active".to_owned(),
        1 => "1 run is still active and will finish".to_owned(),
        count => format!("{count} runs are still active and will finish"),
    };
    format!("==> {member} is not accepting new runs; {active_runs}\n")
}

/// Waits until the member executes no runs.
fn wait_until_idle(client: &Client, member: &str, wait: Duration, quiet: bool) -> Result<(), Failure> {
    let deadline = clock::now().mono + wait;
    loop {
        let value = client.call(GET_EXECUTORS);
        let running = match value.and_then(|value| client.deserialize::<Executors>(&value)) {
            // A member that is not in the list has no known runs.
            Ok(response) => Ok(response.executors.iter().find(|it| it.id == member).map_or(0, |it| it.running)),
            Err(error) => Err(error),
        };
        if matches!(running, Ok(0)) {
            let member = clean(member);
            return if quiet { Ok(()) } else { print_stdout(&format!("==> All runs on {member} have finished\n")) };
        }
        if clock::now().mono >= deadline {
            let reason = match running {
                Ok(count) => format!("{count} still active; the member stays drained"),
                Err(error) => error.to_string(),
            };
            return Err(Failure::new(format!("timed out waiting for the runs on {}: {reason}", clean(member))));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_runs_are_reported() {
        let response =
            |drained, running| Drained { member: "a2".to_owned(), drained, running, request_id: String::new() };
        assert_eq!(render(&response(false, 0)), "==> a2 accepts runs again\n");
        assert_eq!(render(&response(true, 0)), "==> a2 is not accepting new runs; no runs are active\n");
        assert!(render(&response(true, 1)).contains("1 run is still active and will finish"));
        assert!(render(&response(true, 3)).contains("3 runs are still active"));
    }
}
