//! `quorate state list|pull|push|history|restore|move|delete|dismiss`: manages the Terraform state that the cluster stores.

mod rename;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use jiff::Timestamp;
use quorate_api::bodies::{States, TaskState};
use quorate_api::endpoints::{DISMISS_STATE, GET_STATE, GET_STATE_HISTORY, GET_STATES, PUSH_STATE, RESTORE_STATE};
use quorate_base::text_file::ReadError;
use quorate_core::state::holds::size_warning;
use quorate_core::state::{CONTENT_MAX, StateSummary, UnsavedStateSummary, VersionSummary};

use super::address::Address;
use super::client::Client;
use super::color::{Style, clean};
use super::list_args::ListArgs;
use super::output::{Failure, pretty, print_stderr, print_stdout, print_stdout_bytes};
use super::table::{Table, cell, plain};
use super::time;
use super::view::{View, ViewArgs};
use crate::cli::time::LocalTime;

/// The maximum number of lines in an unsaved-state note. The note contains a command, which must not be truncated.
const NOTE_LINES_MAX: usize = 8;

/// Subcommands of `state`.
#[derive(Debug, Subcommand)]
pub(super) enum StateCommand {
    /// List the Terraform states of all tasks
    #[command(override_usage = "quorate state list [-help] [options]")]
    List(StateListArgs),
    /// Print a task's Terraform state
    #[command(override_usage = "quorate state pull [-help] [options] <task name>")]
    Pull(PullArgs),
    /// Replace a task's Terraform state. Fails while the task is running
    #[command(override_usage = "quorate state push [-help] [options] <task name> <file>")]
    Push(PushArgs),
    /// List the stored versions of a task's state
    #[command(override_usage = "quorate state history [-help] [options] <task name>")]
    History(HistoryArgs),
    /// Restore an earlier version of a task's state
    #[command(override_usage = "quorate state restore [-help] -version N [options] <task name>")]
    Restore(RestoreArgs),
    /// Move a state to a new task name when renaming a task
    #[command(override_usage = "quorate state move [-help] [options] <old name> <new name>")]
    Move(rename::MoveArgs),
    /// Delete a state and all its versions, without destroying resources
    #[command(override_usage = "quorate state delete [-help] [options] <task name>")]
    Delete(rename::DeleteArgs),
    /// Unblock a task that is on hold, and clear its state warnings. First fix the cause that `state list` shows.
    /// If the task is not on hold, this also gives up on its incomplete Terraform actions. If its state is lost, the
    /// task runs with what the backend has
    #[command(override_usage = "quorate state dismiss [-help] [options] <task name>")]
    Dismiss(DismissArgs),
}

/// Flags of `state list`.
#[derive(Debug, Args)]
pub(super) struct StateListArgs {
    #[command(flatten)]
    list: ListArgs,
    #[command(flatten)]
    view: ViewArgs,
}

/// Flags of `state pull`.
#[derive(Debug, Args)]
pub(super) struct PullArgs {
    #[command(flatten)]
    address: Address,
    /// Print this version instead of the current one; `state history` lists the versions
    #[arg(long, value_name = "N")]
    version: Option<u64>,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
}

/// Flags of `state push`.
#[derive(Debug, Args)]
pub(super) struct PushArgs {
    #[command(flatten)]
    address: Address,
    /// Push even if the file belongs to a different state (lineage), is outdated (serial), or is missing resources
    #[arg(long)]
    force: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
    /// Path to the state file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Flags of `state history`.
#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    view: ViewArgs,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
}

/// Flags of `state restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    address: Address,
    /// Restore even if the version is missing resources of the current state, which the task then forgets
    #[arg(long)]
    force: bool,
    /// Version to restore, from `state history`
    #[arg(long, value_name = "N")]
    version: u64,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
}

/// Flags of `state dismiss`.
#[derive(Debug, Args)]
pub(super) struct DismissArgs {
    #[command(flatten)]
    address: Address,
    /// Give up a state that the leader is still trying to push. Only for a machine that never returns
    #[arg(long)]
    force: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    task: String,
}

pub(super) fn run(command: StateCommand) -> Result<(), Failure> {
    match command {
        StateCommand::List(args) => list(&args),
        StateCommand::Pull(args) => pull(&args),
        StateCommand::Push(args) => push(&args),
        StateCommand::History(args) => history(&args),
        StateCommand::Restore(args) => restore(&args),
        StateCommand::Move(args) => rename::move_state(&args),
        StateCommand::Delete(args) => rename::delete(&args),
        StateCommand::Dismiss(args) => dismiss(&args),
    }
}

fn list(StateListArgs { list: args, view }: &StateListArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let value = client.call(GET_STATES)?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    let states: States = client.deserialize(&value)?;
    print_stdout(&render_list(&states.states, LocalTime::now(), view.detect()))
}

fn history(args: &HistoryArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let value = client.call(GET_STATE_HISTORY.with_path_param(&args.task))?;
    let TaskState { state, .. } = client.deserialize(&value)?;
    if state.versions.is_empty() && state.errored.is_empty() && super::task::fetch_task(&client, &args.task)?.is_none()
    {
        return Err(Failure::new(format!("there is no task or state with the name '{}'", clean(&args.task))));
    }
    if args.json {
        return print_stdout(&pretty(&value));
    }
    print_stdout(&render_history(&state, LocalTime::now(), args.view.detect()))
}

fn pull(args: &PullArgs) -> Result<(), Failure> {
    let client = Client::for_states(&args.address)?;
    let task = clean(&args.task);
    let content = client
        .get_bytes(GET_STATE.with_path_param(&args.task).with_optional("version", args.version))
        .map_err(|error| Failure::new(format!("unable to pull the state of '{task}'\n{error}")))?;
    print_stdout_bytes(&content)
}

fn push(args: &PushArgs) -> Result<(), Failure> {
    let task = clean(&args.task);
    let to_failure = |reason: String| Failure::new(format!("unable to push the state of '{task}'\n{reason}"));
    let content = read_state_file(&args.file).map_err(to_failure)?;
    let client = Client::for_states(&args.address)?;
    let response = client.put_bytes(PUSH_STATE.with_path_param(&args.task).flag("force", args.force), &content);
    if let Some(warning) = response.map_err(|error| to_failure(error.to_string()))?["warning"].as_str() {
        print_stderr(&format!("==> Warning: {}", clean(warning)));
    }
    if let Some(warning) = size_warning(content.len() as u64, CONTENT_MAX as u64) {
        print_stderr(&format!("==> Warning: {warning}"));
    }
    print_stdout(&format!("==> The state of '{task}' was pushed\n"))
}

/// Reads a state file and converts it to UTF-8, as Terraform expects. Fails if the state is too large.
fn read_state_file(file: &Path) -> Result<Vec<u8>, String> {
    // A UTF-16 file can be twice the size of the state.
    match super::file_argument::read(file, 2 * CONTENT_MAX as u64 + 2) {
        Ok(text) if text.len() <= CONTENT_MAX => Ok(text.into_bytes()),
        Ok(_) | Err(ReadError::TooLarge(_)) => Err(format!(
            "{} exceeds the maximum size of {CONTENT_MAX} bytes ({} MiB)",
            file.display(),
            CONTENT_MAX >> 20
        )),
        Err(error) => Err(format!("{} {error}", file.display())),
    }
}

fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let client = Client::for_states(&args.address)?;
    let (task, version) = (clean(&args.task), args.version);
    let to_failure = |error| Failure::new(format!("unable to restore the state of '{task}'\n{error}"));
    let old_history: TaskState = client.fetch(GET_STATE_HISTORY.with_path_param(&args.task)).map_err(to_failure)?;
    client
        .call(RESTORE_STATE.with_path_param(&args.task).with("version", version).flag("force", args.force))
        .map_err(to_failure)?;
    print_stdout(&format!("==> Version {version} of the state of '{task}' was restored\n"))?;
    let Some(previous) = old_history.state.current.filter(|previous| *previous != version) else { return Ok(()) };
    print_stdout(&format!(
        "    To undo this before the task runs again, run:\n    quorate state restore -force -version {previous} {task}\n"
    ))
}

fn dismiss(args: &DismissArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    let task = clean(&args.task);
    client.call(DISMISS_STATE.with_path_param(&args.task).flag("force", args.force)).map_err(|error| {
        Failure::new(format!("unable to dismiss the holds and unsaved states of '{task}'\n{error}"))
    })?;
    print_stdout(&format!(
        "==> Cleared any holds and warnings for '{task}'; unsaved state files were left in place\n    \
         Unless the task was held, any incomplete Terraform actions will not be repeated\n    \
         If its state was lost, the task now runs with what the backend has\n"
    ))
}

fn render_list(states: &[StateSummary], now: LocalTime, view: View) -> String {
    if states.is_empty() {
        return "the cluster stores no state yet\n".to_owned();
    }
    let mut table = Table::new(&["TASK", "SERIAL", "LINEAGE", "SIZE", "WRITTEN", "VERSIONS", "LOCK"]);
    for state in states {
        let current = state.versions.iter().find(|version| Some(version.version) == state.current);
        let version_cell =
            |format_field: fn(&VersionSummary) -> String| plain(current.map_or_else(|| "-".to_owned(), format_field));
        table.row(vec![
            plain(&state.task),
            version_cell(|version| version.serial.to_string()),
            version_cell(|version| version.lineage.clone()),
            version_cell(|version| format_size(version.size)),
            plain(current.map_or_else(|| "-".to_owned(), |version| format_timestamp(version.written_ms, now))),
            plain(state.versions.len().to_string()),
            match &state.lock {
                Some(lock) if view.is_brief() => cell(Style::Warn, &lock.agent),
                Some(lock) => cell(Style::Warn, format!("{} (epoch {})", lock.agent, lock.epoch)),
                None => plain("-"),
            },
        ]);
        if let Some(warning) = current.and_then(|version| size_warning(version.size, CONTENT_MAX as u64)) {
            table.note(Style::Warn, &warning, NOTE_LINES_MAX);
        }
        for unsaved_state in &state.errored {
            table.note(Style::Bad, &unsaved_state.text, NOTE_LINES_MAX);
            table.lines(Style::Bad, vec![file_line(unsaved_state)]);
            for line in orphan_lines(unsaved_state) {
                table.note(Style::Warn, &line, NOTE_LINES_MAX);
            }
        }
    }
    table.hide_details(view, &["LINEAGE"]);
    table.render(view)
}

fn render_history(state: &StateSummary, now: LocalTime, view: View) -> String {
    if state.versions.is_empty() && state.errored.is_empty() {
        return format!("the cluster has no state for '{}'\n", clean(&state.task));
    }
    let mut table = Table::new(&["VERSION", "SERIAL", "LINEAGE", "SIZE", "WRITTEN", "BY"]);
    for version in &state.versions {
        let is_current = Some(version.version) == state.current;
        let is_last_good = view.is_terminal && Some(version.version) == state.last_applied.0;
        let note = if is_current {
            " (current)"
        } else if is_last_good {
            " (last successful apply)"
        } else {
            ""
        };
        table.row(vec![
            cell(if is_current { Style::Good } else { Style::Plain }, format!("{}{note}", version.version)),
            plain(version.serial.to_string()),
            plain(&version.lineage),
            plain(format_size(version.size)),
            plain(format_timestamp(version.written_ms, now)),
            plain(format_author(version, view)),
        ]);
    }
    if state.versions.windows(2).all(|pair| pair[0].lineage == pair[1].lineage) {
        table.hide_details(view, &["LINEAGE"]);
    }
    let mut text = table.render(view);
    for unsaved_state in &state.errored {
        for line in [clean(&unsaved_state.text), file_line(unsaved_state)] {
            text.extend([view.paint(Style::Bad, &line), "\n".to_owned()]);
        }
        text.extend(orphan_lines(unsaved_state).iter().map(|line| clean(line) + "\n"));
    }
    text
}

/// Offers the push, unless that would undo a later change.
fn file_line(unsaved_state: &UnsavedStateSummary) -> String {
    let UnsavedStateSummary { agent, path, command, orphaned, .. } = unsaved_state;
    clean(&match orphaned.0 {
        Some(_) => format!("The file is on {agent}: {path}"),
        None => format!("To replace the stored state with that file, on {agent}: {command}"),
    })
}

/// One line for each resource that only this unsaved state has.
fn orphan_lines(unsaved_state: &UnsavedStateSummary) -> Vec<String> {
    let Some(orphans) = &unsaved_state.orphaned.0 else { return Vec::new() };
    if orphans.count == 0 {
        return vec!["nothing is orphaned: the stored state has every resource of that file".to_owned()];
    }
    let mut lines: Vec<String> =
        orphans.addresses.iter().map(|address| format!("may be orphaned: {address}")).collect();
    let unlisted = orphans.count.saturating_sub(lines.len() as u64);
    lines.extend((unlisted > 0).then(|| format!("may be orphaned: {unlisted} not shown here")));
    lines
}

fn format_author(version: &VersionSummary, view: View) -> String {
    match version.epoch {
        Some(_) if view.is_brief() => format!("a run on {}", version.agent),
        Some(epoch) => format!("a run on {} (epoch {epoch})", version.agent),
        None => format!("an operator, via {}", version.agent),
    }
}

fn format_timestamp(ms: u64, now: LocalTime) -> String {
    let timestamp = i64::try_from(ms).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    timestamp.map_or_else(|| "-".to_owned(), |timestamp| time::format_time(timestamp, now))
}

/// Formats a byte count in human-readable units.
pub(super) fn format_size(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{}.{} KiB", bytes / 1024, bytes % 1024 * 10 / 1024),
        _ => format!("{}.{} MiB", bytes >> 20, ((bytes % (1 << 20)) * 10) >> 20),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::LockSummary;

    use super::super::status::samples::sample;
    use super::*;

    fn version(version: u64, epoch: Option<u64>) -> VersionSummary {
        VersionSummary {
            version,
            lineage: "3f0c8b1e-2d7a-4c55-9e53-0b7f7d6e4a11".to_owned(),
            serial: version + 3,
            size: 1 << (version * 5),
            md5: String::new(),
            blake3: String::new(),
            written_ms: 1_795_402_800_000,
            run: None,
            epoch,
            agent: "cts-01".to_owned(),
        }
    }

    fn state() -> StateSummary {
        let path = "/w/errored-07.tfstate".to_owned();
        let command = format!("quorate state push fw {path}");
        let aside = UnsavedStateSummary {
            lineage: "l".to_owned(),
            serial: 9,
            size: 3,
            run: "07".to_owned(),
            epoch: 6,
            agent: "cts-02".to_owned(),
            path,
            found_ms: 0,
            orphaned: quorate_core::state::Unencoded(None),
            text: "task fw: a run of cts-02 could not save its state".to_owned(),
            command,
        };
        let lock =
            LockSummary { id: "i".to_owned(), run: "07".to_owned(), epoch: 7, agent: "cts-01".to_owned(), since_ms: 0 };
        StateSummary {
            last_applied: quorate_core::state::Unencoded(Some(2)),
            task: "fw".to_owned(),
            current: Some(5),
            versions: vec![version(5, None), version(2, Some(6))],
            lock: Some(lock),
            errored: vec![aside],
        }
    }

    #[test]
    fn no_push_is_offered_that_would_undo_a_later_change() {
        let (_, now) = sample();
        let mut state = state();
        state.errored[0].orphaned.0 = Some(quorate_core::state::Orphans::default());
        for text in [render_history(&state, now, View::PIPED), render_list(&[state], now, View::PIPED)] {
            assert!(text.contains("/w/errored-07.tfstate") && !text.contains("state push"), "{text}");
        }
    }

    #[test]
    fn the_list_has_the_expected_text() {
        let (_, now) = sample();
        let empty = StateSummary {
            task: "db".to_owned(),
            current: None,
            versions: vec![],
            lock: None,
            errored: vec![],
            ..state()
        };
        let expected = "\
TASK  SERIAL  LINEAGE                               SIZE      WRITTEN   VERSIONS  LOCK
fw    8       3f0c8b1e-2d7a-4c55-9e53-0b7f7d6e4a11  32.0 MiB  03:00:00  2         cts-01 (epoch 7)
    task fw: a run of cts-02 could not save its state
    To replace the stored state with that file, on cts-02: quorate state push fw /w/errored-07.tfstate
db    -       -                                     -         -         0         -
";
        assert_eq!(render_list(&[state(), empty], now, View::PIPED), expected);
        assert_eq!(render_list(&[], now, View::PIPED), "the cluster stores no state yet\n");
    }

    #[test]
    fn the_history_shows_the_writer_of_each_version() {
        let (_, now) = sample();
        let text = render_history(&state(), now, View::PIPED);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].starts_with("5 (current)  8"), "{text}");
        assert!(lines[1].contains("an operator, via"), "{text}");
        assert!(lines[2].starts_with("2            5") && lines[2].contains("1.0 KiB"), "{text}");
        assert!(render_history(&state(), now, View::terminal(120)).contains("2 (last successful apply)"));
        assert_eq!(lines[3], "task fw: a run of cts-02 could not save its state");
        assert!(lines[..3].iter().all(|line| line.chars().count() <= 100), "{text}");
    }

    #[test]
    fn sizes_are_human_readable() {
        for (bytes, text) in [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (10_485_760, "10.0 MiB")] {
            assert_eq!(format_size(bytes), text);
        }
    }
}
