//! `quorate snapshot inspect`: lists a snapshot's contents, or prints one task's Terraform state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::File;
use std::path::PathBuf;

use clap::Args;
use quorate_base::text_file;
use quorate_cluster::collections::Collect as _;
use quorate_core::keyring;
use quorate_core::records::{STATE, TASK, Values};
use quorate_core::registry::TaskOrigin;
use quorate_core::state::{StateIndex, content_key, index_key, parts};
use quorate_proto::at_rest::{Keys, OpenError, derive_storage_key};
use quorate_store::snapshot::{Header, Source};
use serde::Serialize;

use super::file::{self, VerifiedSnapshot};
use crate::cli::color::clean;
use crate::cli::output::{Failure, pretty, print_stdout, print_stdout_bytes};
use crate::cli::state::format_size;
use crate::cli::table::{Table, plain};
use crate::cli::view::View;

/// Flags of `snapshot inspect`.
#[derive(Debug, Args)]
pub(in crate::cli) struct InspectArgs {
    /// Print this task's Terraform state instead of listing the snapshot's contents
    #[arg(long, value_name = "TASK NAME")]
    state: Option<String>,
    /// Path to the key file for encryption at rest (`at_rest.key_file`). If the cluster has none, use its gossip key
    /// file (`encrypt_file`). Can be repeated
    #[arg(long, value_name = "FILE")]
    key_file: Vec<PathBuf>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Path to the snapshot file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// The command's output. Fields that cannot be decrypted are null.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    header: Header,
    size: u64,
    tasks: Vec<Task>,
    states: Vec<State>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Task {
    name: String,
    /// `files` or `api`.
    origin: Option<&'static str>,
}

#[derive(Debug, Default, Serialize)]
struct State {
    task: String,
    serial: Option<u64>,
    lineage: Option<String>,
    size: Option<u64>,
    versions: Option<usize>,
}

pub(super) fn run(args: &InspectArgs) -> Result<(), Failure> {
    let to_failure = |reason: String| Failure::new(format!("unable to inspect {}\n{reason}", args.file.display()));
    let keys = load_keys(&args.key_file).map_err(to_failure)?;
    let snapshot = file::open(&args.file).map_err(|error| to_failure(error.to_string()))?;
    if let Some(task) = &args.state {
        return print_stdout_bytes(&state_text(&snapshot, task, &keys).map_err(to_failure)?);
    }
    let report = build_report(&snapshot, &keys).map_err(to_failure)?;
    if args.json {
        return print_stdout(&pretty(&serde_json::json!(report)));
    }
    super::warn(&report.warnings);
    print_stdout(&render(&report, View::detect()))
}

/// Loads the key files. Each key may be an `at_rest` key or a gossip encryption key.
fn load_keys(files: &[PathBuf]) -> Result<Keys, String> {
    let mut keys = Vec::new();
    for file in files {
        let text = text_file::read(file, 64 << 10).map_err(|error| format!("{} {error}", file.display()))?;
        for (line, text) in text_file::key_lines(&text) {
            let key = keyring::parse_key(text);
            let key =
                key.ok_or_else(|| format!("line {line} of {} is not a base64-encoded 32-byte key", file.display()))?;
            keys.extend([*key.bytes(), derive_storage_key(key.bytes())]);
        }
    }
    Ok(Keys::new(&keys, false))
}

fn build_report(snapshot: &File, keys: &Keys) -> Result<Report, String> {
    let (mut tasks, mut states) = (Vec::new(), Vec::new());
    let VerifiedSnapshot { header, size, warnings: task_warnings } = file::verify(snapshot, |key, value| {
        if let Some(name) = key.strip_prefix(TASK.register.name) {
            let record = keys.decrypt(&key, value).ok().and_then(|value| TASK.decode(&value));
            if !record.as_ref().is_some_and(|record| record.deleted) {
                let origin = record.map(|it| if matches!(it.origin, TaskOrigin::Api { .. }) { "api" } else { "files" });
                tasks.push(Task { name: name.to_owned(), origin });
            }
        } else if let Some(task) = key.strip_prefix(STATE.name) {
            let index = keys.decrypt(&key, value).ok().and_then(|value| StateIndex::decode(Some(&value)).ok());
            states.extend(summarize_state(task, index.as_ref()));
        }
    })?;
    let warnings = [header.warnings(), task_warnings].concat();
    Ok(Report { header, size, tasks, states, warnings })
}

/// Summarizes a task's current state. Returns `None` if the index has no state.
fn summarize_state(task: &str, index: Option<&StateIndex>) -> Option<State> {
    let task = task.to_owned();
    let Some(index) = index else { return Some(State { task, ..State::default() }) };
    let (current, versions) = (index.version(None)?, Some(index.versions.len()));
    let (serial, lineage, size) = (Some(current.serial), Some(current.lineage.clone()), Some(current.size));
    Some(State { task, serial, lineage, size, versions })
}

/// Returns the decrypted values of these snapshot entries.
fn read_values(snapshot: &File, entry_keys: &BTreeSet<String>, keys: &Keys) -> Result<Values, String> {
    let mut entries = BTreeMap::new();
    let VerifiedSnapshot { header, .. } =
        file::verify(snapshot, |key, value| entries.extend(entry_keys.contains(&key).then_some((key, value))))?;
    if let Some(key) = header.missing.iter().find(|key| entry_keys.contains(*key)) {
        return Err(format!("{} was missing the value of {key}: use a snapshot from another agent", header.agent));
    }
    let decrypt = |(key, value): (String, Vec<u8>)| match keys.decrypt(&key, value) {
        Ok(value) => Ok((key, value)),
        Err(OpenError::NoKey(id)) => {
            Err(format!("the state is encrypted with key {id}: provide the key with -key-file"))
        }
        Err(error) => Err(format!("{key}: {error}")),
    };
    entries.into_iter().map(decrypt).collect()
}

fn state_text(snapshot: &File, task: &str, keys: &Keys) -> Result<Vec<u8>, String> {
    let read_value = |key: String| Ok::<_, String>(read_values(snapshot, &[key].into(), keys)?.into_values().next());
    let index = StateIndex::decode(read_value(index_key(task))?.as_deref());
    let index = index.map_err(|error| format!("the state of '{task}' cannot be read: {error}"))?;
    let current = index.version(None).ok_or_else(|| format!("the snapshot has no state for '{task}'"))?;
    let content = read_value(content_key(task, current.number))?;
    let content = content.ok_or_else(|| format!("the snapshot is missing the state content for '{task}'"))?;
    let entry_keys: BTreeSet<String> = parts::part_keys(&content).into_iter().collect_set();
    let mut entries = if entry_keys.is_empty() { Values::new() } else { read_values(snapshot, &entry_keys, keys)? };
    parts::reassemble(&content, |key| entries.remove(key))
        .map_err(|error| format!("the state of '{task}' cannot be read: {error}"))
}

fn render(Report { header, size: bytes, tasks, states, .. }: &Report, view: View) -> String {
    let source = match header.source {
        Source::Leader => "the leader",
        Source::Stale => "the copy of",
        Source::DataDir => "the data directory of",
    };
    let keys = if header.keys.is_empty() { "none needed".to_owned() } else { header.keys.join(", ") };
    let lines = [
        ("Time", header.time.clone()),
        ("Cluster", format!("{} ({:.16})", header.cluster_name, header.cluster_id)),
        ("Epoch", header.epoch.to_string()),
        ("Source", format!("{source} {}, saved by version {}", header.agent, header.version)),
        ("Size", format!("{}, {} records, verified", format_size(*bytes), header.registers)),
        ("Keys", keys),
        ("Tasks", tasks.len().to_string()),
        ("States", states.len().to_string()),
    ];
    let mut text = String::new();
    for (label, value) in lines {
        writeln!(text, "{label:<9}{}", clean(&value)).ok();
    }
    let mut rows: BTreeMap<&str, (&str, Option<&State>)> =
        tasks.iter().map(|task| (task.name.as_str(), (task.origin.unwrap_or("encrypted"), None))).collect_map();
    for state in states {
        rows.entry(&state.task).or_insert(("no task", None)).1 = Some(state);
    }
    if rows.is_empty() {
        return text;
    }
    let mut table = Table::new(&["TASK", "FROM", "SERIAL", "LINEAGE", "SIZE", "VERSIONS"]);
    for (task, (origin, state)) in rows {
        let state_cell = |format_field: fn(&State) -> Option<String>| match state {
            Some(state) => plain(format_field(state).unwrap_or_else(|| "encrypted".to_owned())),
            None => plain("-"),
        };
        table.row(vec![
            plain(task),
            plain(origin),
            state_cell(|state| state.serial.map(|serial| serial.to_string())),
            state_cell(|state| state.lineage.clone()),
            state_cell(|state| state.size.map(format_size)),
            state_cell(|state| state.versions.map(|versions| versions.to_string())),
        ]);
    }
    format!("{text}\n{}", table.render(view))
}
