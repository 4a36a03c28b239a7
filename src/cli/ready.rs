//! `quorate ready`: maps `/readyz` or `/livez` to an exit code, for scripts and container health checks.

use std::time::Duration;

use clap::Args;
use quorate_api::Endpoint;
use quorate_api::endpoints::{GET_LIVE, GET_READY};
use quorate_base::clock;
use quorate_core::definition::duration;
use serde::Deserialize;

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::output::{Failure, pretty, print_stdout};

/// The polling interval for `-wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The per-request timeout, so that a powered-off host cannot extend `-wait` by much. Long enough for a DNS lookup to
/// try a second server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);

/// Flags of `ready`.
#[derive(Debug, Args)]
pub(super) struct ReadyArgs {
    #[command(flatten)]
    address: Address,
    /// Check liveness only: whether the agent responds
    #[arg(long)]
    live: bool,
    /// Wait up to this long for the agent to become ready, such as 90s or 2m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Skip a readiness check, such as `eligible` for an agent that is meant to do less than the others. Can be repeated
    #[arg(long, value_name = "CHECK", conflicts_with = "live")]
    exclude: Vec<String>,
    /// Output the agent's response in JSON format
    #[arg(long, conflicts_with = "live")]
    json: bool,
}

impl ReadyArgs {
    fn endpoint(&self) -> Endpoint {
        self.exclude.iter().fold(GET_READY, |endpoint, name| endpoint.with("exclude", name))
    }
}

#[derive(Deserialize)]
struct ReadyResponse {
    reasons: Vec<Reason>,
}

#[derive(Deserialize)]
struct Reason {
    check: String,
    reason: String,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|_| "expected a duration such as 90s or 2m".to_owned())
}

pub(super) fn run(args: &ReadyArgs) -> Result<(), Failure> {
    let client = Client::without_leader_wait(&args.address.pinned())?;
    let client = if args.wait.is_some() { client.with_timeout(ATTEMPT_TIMEOUT) } else { client };
    let deadline = args.wait.map(|wait| clock::now().mono + wait);
    loop {
        let is_last_attempt = || deadline.is_none_or(|deadline| clock::now().mono >= deadline);
        if args.json {
            match client.get_with_status(args.endpoint()) {
                Ok((true, body)) => return print_stdout(&pretty(&body)),
                Ok((false, body)) if is_last_attempt() => {
                    return print_stdout(&pretty(&body)).and(Err(Failure::new("")));
                }
                Err(error) if is_last_attempt() => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        } else {
            match check(&client, args) {
                Ok(message) => return print_stdout(message),
                Err(failure) if is_last_attempt() => return Err(failure),
                Err(_) => {}
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn check(client: &Client, args: &ReadyArgs) -> Result<&'static str, Failure> {
    if args.live {
        client.get_bytes(GET_LIVE)?;
        return Ok("alive\n");
    }
    let (ready, body) = client.get_with_status(args.endpoint())?;
    if ready {
        return Ok("ready\n");
    }
    let ReadyResponse { reasons } = client.deserialize(&body)?;
    let lines = reasons.iter().map(|reason| format!("{}: {}", clean(&reason.check), clean(&reason.reason)));
    Err(Failure::new(format!("not ready\n{}", lines.collect::<Vec<_>>().join("\n"))))
}
