//! `quorate task logs`: prints the log of a run.

mod resume;
mod transcript;

use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{RunBody, RunState, RunText, Runs};
use quorate_api::endpoints::{GET_RUN, GET_RUN_LOG, GET_RUNS};
use quorate_core::task::Trigger;
use quorate_core::task::report::RunResult;
use quorate_report::error_summary;

use super::super::address::Address;
use super::super::client::Client;
use super::super::client_error::ClientError;
use super::super::color::{clean, clean_output};
use super::super::output::{Failure, pretty, print_stderr, print_stdout, stdout_is_terminal};
use super::single_task_name;

/// The retry count and interval for fetching a run's result after its log is complete.
const RESULT_RETRIES: (u32, Duration) = (50, Duration::from_millis(200));

/// Flags of `task logs`.
#[derive(Debug, Args)]
pub(in super::super) struct LogsArgs {
    #[command(flatten)]
    address: Address,
    /// ID of the run, from `task show -verbose` [default: the latest run]
    #[arg(long, value_name = "ID")]
    run: Option<String>,
    /// Stream the log until the run finishes. Exits with 0 if the run succeeded, or 11 if not
    #[arg(short, long)]
    follow: bool,
    /// Output the run and its log in JSON format
    #[arg(long, conflicts_with = "follow")]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn logs(args: &LogsArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "logs")?;
    let client = Client::new(&args.address)?;
    let run = match args.run.as_deref().and_then(|run_id| find_by_full_id(&client, run_id, name)) {
        Some(run) => run,
        None => choose_and_warn(&fetch_runs(&client, name)?, args.run.as_deref(), name)?,
    };
    if args.json {
        return print_stdout(&pretty(&client.call(GET_RUN.with_path_param(&run.id))?));
    }
    let is_complete = print_log(&client, &run.id, name, args.follow)?;
    if is_complete && args.follow { check_result(&client, &run) } else { Ok(()) }
}

/// Prints a run's log. Returns `false` if the reader closed the pipe early.
pub(super) fn print_log(client: &Client, run: &str, name: &str, follow: bool) -> Result<bool, Failure> {
    let (mut out, is_terminal) = (std::io::stdout().lock(), stdout_is_terminal());
    let mut buffer = Vec::new();
    let outcome = resume::read(client, GET_RUN_LOG.with_path_param(run).flag("follow", follow), |bytes| {
        if !is_terminal {
            return out.write_all(bytes).and_then(|()| out.flush());
        }
        buffer.extend_from_slice(bytes);
        let complete_len = complete_utf8_len(&buffer);
        let text = String::from_utf8_lossy(&buffer[..complete_len]);
        out.write_all(clean_output(&text).as_bytes()).and_then(|()| out.flush())?;
        buffer.drain(..complete_len);
        Ok(())
    });
    match outcome {
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Ok(Err(error)) => Err(Failure::new(format!("cannot write to standard output: {error}"))),
        Ok(Ok(())) => Ok(true),
        Err(error) => Err(read_failure(&error, name)),
    }
}

/// Looks up a run by its full ID. This also finds drift checks, which are not in the run list.
fn find_by_full_id(client: &Client, run_id: &str, name: &str) -> Option<RunBody> {
    let id = uuid::Uuid::parse_str(run_id).ok()?;
    let response: RunText = client.fetch(GET_RUN.with_path_param(&id.to_string())).ok()?;
    Some(response.run).filter(|run| run.task == name)
}

/// Waits for a run's result, which is available shortly after its log ends, and fails if the run failed.
fn check_result(client: &Client, run: &RunBody) -> Result<(), Failure> {
    let trigger = run.trigger.as_deref().and_then(Trigger::parse);
    let is_inspection = run.state == RunState::Ended && run.outcome.is_none() || trigger == Some(Trigger::DriftCheck);
    if is_inspection {
        return Ok(());
    }
    let mut last_response = None;
    for _ in 0..RESULT_RETRIES.0 {
        last_response = match client.call(GET_RUN.with_path_param(&run.id)) {
            // A command's repeat leaves no data if it succeeds.
            Err(ClientError::Api { status, .. }) if status == 404 && trigger == Some(Trigger::Drift) => return Ok(()),
            result => result.ok(),
        };
        let response: Option<RunText> = last_response.as_ref().and_then(|value| client.deserialize(value).ok());
        if let Some(finished_run) = response.map(|response| response.run).filter(|run| run.outcome.is_some()) {
            return require_success(&finished_run);
        }
        std::thread::sleep(RESULT_RETRIES.1);
    }
    let reason = if last_response.is_some() { "its result is unknown" } else { "no agent has its data anymore" };
    Err(Failure::new(format!("the log of run {} has ended\n{reason}", clean(&run.id))))
}

/// Fails if a finished run was unsuccessful. Includes the cause if the run failed before it produced a log.
pub(super) fn require_success(run: &RunBody) -> Result<(), Failure> {
    let outcome = run.outcome.clone().unwrap_or_default();
    if outcome.is_any(&[RunResult::Success, RunResult::Planned]) {
        return Ok(());
    }
    let cause = run.error.as_deref().map(|error| match run.log {
        Some(_) => format!("\nCause: {}", clean(&error_summary::summarize(error))),
        None => format!("\n{}", clean(error)),
    });
    Err(Failure::new(format!(
        "run {} was not successful: {}{}",
        clean(&run.id),
        clean(outcome.as_str()),
        cause.unwrap_or_default()
    )))
}

fn read_failure(error: &ClientError, name: &str) -> Failure {
    Failure::new(format!("unable to read the log of '{}'\n{error}", clean(name)))
}

fn fetch_runs(client: &Client, name: &str) -> Result<Vec<RunBody>, Failure> {
    let runs: Runs =
        client.fetch(GET_RUNS.with("limit", 1000).with("task", name)).map_err(|error| read_failure(&error, name))?;
    Ok(runs.runs)
}

/// Like [`choose`], but warns if the latest run failed without a log, so that an older log is not mistaken for it.
fn choose_and_warn(runs: &[RunBody], run_id: Option<&str>, name: &str) -> Result<RunBody, Failure> {
    if let Some(warning) = unlogged_error(runs).filter(|_| run_id.is_none()) {
        print_stderr(&warning);
    }
    choose(runs, run_id, name)
}

/// Returns a warning with the latest run's error, if that run has no log.
fn unlogged_error(runs: &[RunBody]) -> Option<String> {
    let latest_run = runs.first().filter(|run| run.log.is_none_or(|log| log.bytes == 0))?;
    let error = clean(latest_run.error.as_deref()?);
    Some(format!("==> Warning: the latest run ended without a log: {error}\n    Any log below is from an older run."))
}

/// Finds a run by ID or ID prefix. Defaults to the latest run that has a log.
fn choose(runs: &[RunBody], run_id: Option<&str>, name: &str) -> Result<RunBody, Failure> {
    let display_name = clean(name);
    let Some(run_id) = run_id else {
        // A run that just started may have an empty log.
        let has_output = |run: &&RunBody| run.log.is_some_and(|log| log.bytes > 0);
        let latest_run = runs.iter().find(has_output).or_else(|| runs.iter().find(|run| run.log.is_some()));
        return match (latest_run, runs.is_empty()) {
            (Some(run), _) => Ok(run.clone()),
            (None, true) => Err(Failure::new(format!("task '{display_name}' does not exist, or has not run yet"))),
            (None, false) => Err(Failure::new(format!("no logs are retained for task '{display_name}'"))),
        };
    };
    let matches: Vec<&RunBody> = runs.iter().filter(|run| !run_id.is_empty() && run.id.starts_with(run_id)).collect();
    match matches[..] {
        [run] => Ok(run.clone()),
        [] => Err(Failure::new(format!("task '{display_name}' has no run '{}'", clean(run_id)))),
        _ => Err(Failure::new(format!(
            "{} runs of task '{display_name}' match the prefix '{}'",
            matches.len(),
            clean(run_id)
        ))),
    }
}

/// Returns the length of `bytes`, excluding a trailing incomplete UTF-8 character.
fn complete_utf8_len(bytes: &[u8]) -> usize {
    match std::str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::LogBody;
    use quorate_api::bodies::OpenEnum;

    use super::*;

    fn run(id: &str, has_log: bool) -> RunBody {
        let log = has_log.then_some(LogBody { bytes: 1, left_out: 0, open: false });
        RunBody { state: RunState::Ended.into(), log, ..RunBody::new(id, "web") }
    }

    #[test]
    fn a_run_is_selected_by_id_prefix_or_defaults_to_the_latest_with_a_log() {
        let runs = [run("1a2b", false), run("1c3d", true), run("9e8f", true)];
        assert_eq!(choose(&runs, None, "web").unwrap().id, "1c3d");
        assert_eq!(choose(&runs, Some("9"), "web").unwrap().id, "9e8f");
        assert_eq!(choose(&runs, Some("1a2b"), "web").unwrap().id, "1a2b");
        let refused = |runs: &[RunBody], run_id| format!("{:?}", choose(runs, run_id, "web").unwrap_err());
        assert!(refused(&runs, Some("1")).contains("2 runs of task 'web' match the prefix '1'"));
        assert!(refused(&runs, Some("")).contains("task 'web' has no run ''"));
        assert!(refused(&runs[..1], None).contains("no logs are retained for task 'web'"));
        assert!(refused(&[], None).contains("task 'web' does not exist, or has not run yet"));
    }

    #[test]
    fn an_older_log_does_not_hide_the_error_of_the_newest_run() {
        let failed = |has_log| RunBody { error: Some("Vault is sealed".to_owned()), ..run("1a2b", has_log) };
        assert!(unlogged_error(&[failed(false), run("9e8f", true)]).unwrap().contains("Vault is sealed"));
        assert_eq!(unlogged_error(&[failed(true)]), None);
        assert_eq!(unlogged_error(&[run("9e8f", true), failed(false)]), None);
        assert_eq!(unlogged_error(&[run("9e8f", false)]), None);
    }

    #[test]
    fn only_success_and_planned_outcomes_are_treated_as_success() {
        let outcomes = ["success", "planned", "failure", "cancelled", "timed-out", "interrupted"];
        let finished_run =
            |outcome: &str| RunBody { outcome: Some(OpenEnum::parse(outcome)), ..RunBody::new("1a2b", "web") };
        assert_eq!(
            outcomes.map(|outcome| require_success(&finished_run(outcome)).is_ok()),
            [true, true, false, false, false, false]
        );
        let without_log = RunBody { error: Some("Vault is sealed".to_owned()), ..finished_run("failure") };
        assert!(format!("{:?}", require_success(&without_log)).contains("Vault is sealed"));
    }

    #[test]
    fn a_multibyte_character_is_not_split() {
        let text = "a\u{1f600}".as_bytes();
        assert_eq!([complete_utf8_len(&text[..1]), complete_utf8_len(&text[..3]), complete_utf8_len(text)], [1, 1, 5]);
        assert_eq!(complete_utf8_len(b"\xff"), 1);
    }
}
