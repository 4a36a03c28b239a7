//! `quorate pause`, `quorate resume`, and the `-force` flag that lets other commands override a pause.

use clap::Args;
use quorate_api::Endpoint;
use quorate_api::bodies::{PauseBody, PauseStatus, PauseWanted};
use quorate_api::endpoints::{GET_PAUSE, PAUSE, RESUME};
use quorate_core::definition::duration;
use quorate_core::task::ObstacleKind;
use serde_json::json;

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::output::{Failure, pretty, print_stdout};
use super::status::sync;
use super::table::WIDTH;
use super::time;
use crate::cli::time::LocalTime;

/// Flags of `pause`.
#[derive(Debug, Args)]
pub(super) struct PauseArgs {
    /// Reason for the pause, shown in `quorate status` and the UI
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Resume automatically after this duration, such as 90m or 2h [default: stay paused until resumed]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<String>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    address: Address,
}

/// Flags of `resume`.
#[derive(Debug, Args)]
pub(super) struct ResumeArgs {
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    address: Address,
}

/// The `-force` flag for commands that start a run.
#[derive(Debug, Clone, Args)]
pub(super) struct Force {
    /// Proceed even if the cluster is paused or the task's change window is closed
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Adds the flag to a request.
    pub(super) fn apply_to(&self, endpoint: Endpoint) -> Endpoint {
        endpoint.flag("force", self.force)
    }

    /// Returns whether a pause blocks the run, and prints a note if so. Returns `false` if the check fails, because the
    /// leader enforces the pause anyway.
    pub(super) fn run_must_wait(&self, client: &Client) -> Result<bool, Failure> {
        let fetch_pause = || client.fetch::<PauseStatus>(GET_PAUSE).ok()?.pause;
        let Some(pause) = (!self.force).then(fetch_pause).flatten() else { return Ok(false) };
        let pause = clean(&describe(&pause, LocalTime::now()));
        print_stdout(&format!(
            "==> The cluster is paused {pause}\n    The task will run when the cluster is resumed.\n\n"
        ))?;
        Ok(true)
    }

    /// Returns a note if the requested run is held back by a change window or a pause, or else an empty string. A hold would
    /// outlast those, so the note includes it.
    pub(super) fn window_note(&self, client: &Client, name: &str) -> String {
        let Some(task) = (!self.force).then(|| super::task::fetch_task(client, name).ok()?).flatten() else {
            return String::new();
        };
        let find = |kinds: &[ObstacleKind]| task.obstacles.iter().find(|it| it.name.is_any(kinds));
        let Some(window) = find(&[ObstacleKind::Window, ObstacleKind::Paused]) else { return String::new() };
        let lines = std::iter::once(window).chain(find(&[ObstacleKind::Held])).flat_map(|obstacle| {
            let head = format!("The run is waiting ({})", obstacle.name);
            sync::format_advice(&head, &obstacle.advice, WIDTH - 4, LocalTime::now())
        });
        format!("    {}\n", lines.collect::<Vec<_>>().join("\n    "))
    }
}

fn parse_duration(text: &str) -> Result<String, String> {
    match duration::parse(text) {
        Ok(duration) if !duration.is_zero() => Ok(text.to_owned()),
        _ => Err("expected a positive duration, such as 90m, 2h or 3d".to_owned()),
    }
}

/// Describes a pause: who set it, its start and end times, and the reason.
pub(super) fn describe(pause: &PauseBody, now: LocalTime) -> String {
    let since = time::parse(&pause.since).map_or_else(|| "?".to_owned(), |at| time::format_time(at, now));
    let until = match pause.until.as_deref().and_then(time::parse) {
        Some(until) => {
            format!("{} ({} left)", time::format_time(until, now), time::format_duration(until - now.timestamp))
        }
        None => "`quorate resume`".to_owned(),
    };
    let colon = if pause.reason.is_empty() { "" } else { ": " };
    format!("by {} since {since}, until {until}{colon}{}", pause.by, pause.reason)
}

pub(super) fn run_pause(args: &PauseArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let request = PauseWanted { reason: args.reason.clone().unwrap_or_default(), duration: args.duration.clone() };
    let value = client.send(PAUSE, &json!(request));
    let value = value.map_err(|error| Failure::new(format!("unable to pause\n{error}")))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let PauseStatus { pause, running, .. } = client.deserialize(&value)?;
    let pause = pause.map_or_default(|pause| clean(&describe(&pause, LocalTime::now())));
    let active_runs = if running.is_empty() {
        "No run is active.".to_owned()
    } else {
        format!("Active runs will finish (use 'task cancel' to stop one): {}", clean(&running.join(", ")))
    };
    print_stdout(&format!("==> The cluster is paused {pause}\n    {active_runs}\n"))
}

pub(super) fn run_resume(args: &ResumeArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let value = client.call(RESUME).map_err(|error| Failure::new(format!("unable to resume\n{error}")))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    print_stdout(match client.deserialize::<PauseStatus>(&value)?.ended {
        Some(_) => "==> The cluster has resumed. Each task that was triggered during the pause will run once.\n",
        None => "==> The cluster is not paused.\n",
    })
}
