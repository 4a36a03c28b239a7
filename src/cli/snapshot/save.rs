//! `quorate snapshot save`: saves a snapshot from the leader, an agent's local replica, or a stopped agent's data
//! directory.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_api::endpoints::SAVE_SNAPSHOT;
use quorate_cluster::leadership::registers::has_cluster_data;
use quorate_proto::ClusterId;
use quorate_store::snapshot::{Origin, Reader, Source, Writer};
use quorate_store::{OpenError, Store};
use serde_json::json;

use super::file::{CHUNK_SIZE, TempSnapshot, VerifiedSnapshot};
use super::progress::Progress;
use crate::cli::address::Address;
use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::file_argument::Destination;
use crate::cli::output::{Failure, pretty, print_message};
use crate::cli::state::format_size;

/// Flags of `snapshot save`.
#[derive(Debug, Args)]
pub(in crate::cli) struct SaveArgs {
    /// Save the agent's local copy of the data. Works without a leader, but may miss the latest writes
    #[arg(long)]
    stale: bool,
    /// Read from a stopped agent's data directory, without modifying it
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Output file, or - for standard output. An existing file is replaced only after the new snapshot is verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    address: Address,
}

pub(super) fn run(args: &SaveArgs) -> Result<(), Failure> {
    let name = args.file.display().to_string();
    let destination = Destination::from_path(&args.file);
    let stdout_has_data = destination.as_ref().is_ok_and(Destination::is_stdout);
    let result = destination.and_then(TempSnapshot::create).map_err(|error| error.to_string()).and_then(|mut file| {
        match &args.data_dir {
            Some(directory) => save_from_data_dir(directory, &mut file)?,
            None => save_from_agent(args, &mut file)?,
        }
        file.persist()
    });
    let VerifiedSnapshot { header, size: bytes, warnings: task_warnings } =
        result.map_err(|cause| Failure::new(format!("unable to save a snapshot to {name}\n{cause}")))?;
    let warnings = [header.warnings(), task_warnings].concat();
    super::warn(&warnings);
    if args.json {
        let mut value = json!(header);
        (value["file"], value["size"], value["warnings"]) = (name.into(), bytes.into(), warnings.into());
        return print_message(stdout_has_data, &pretty(&value));
    }
    let (cluster, epoch) = (clean(&header.cluster_name), header.epoch);
    print_message(
        stdout_has_data,
        &format!(
            "==> Saved and verified {}: cluster {cluster} at epoch {epoch}, {}\n",
            clean(&name),
            format_size(bytes)
        ),
    )
}

fn save_from_agent(args: &SaveArgs, file: &mut TempSnapshot) -> Result<(), String> {
    let address = if args.stale { args.address.pinned() } else { args.address.clone() };
    let client = Client::new(&address).map_err(|error| error.to_string())?;
    let (mut reader, mut progress, mut has_started) = (Reader::default(), Progress::new("saving"), false);
    let stream_result = client.stream(SAVE_SNAPSHOT.flag("stale", args.stale), |bytes| {
        has_started = true;
        if reader.size().is_none() {
            reader.push(bytes).map_err(|cause| std::io::Error::other(format!("invalid response: {cause}")))?;
        }
        progress.advance(bytes.len(), reader.size());
        file.write(bytes)
    });
    match stream_result {
        Ok(write_result) => write_result.map_err(|error| error.to_string()),
        Err(error) if has_started => {
            Err(format!("the transfer was interrupted, possibly by a leader change: try again\n{error}"))
        }
        Err(error) if error.is_connection_refused() => Err(format!("{error}\nfor a stopped agent, use -data-dir DIR")),
        Err(error) => Err(error.to_string()),
    }
}

fn save_from_data_dir(directory: &Path, file: &mut TempSnapshot) -> Result<(), String> {
    let dir_name = directory.display();
    let contents = Store::read_offline(directory).map_err(|error| match error {
        OpenError::InUse { .. } => format!("{dir_name} is in use by an agent: stop the agent, or use -stale instead"),
        OpenError::Damaged { path, detail } | OpenError::Unrecognized { path, detail } => {
            format!("{} is damaged: {detail}; use the directory of another agent", path.display())
        }
        other => other.to_string(),
    })?;
    let (durable, files) = contents
        .ok_or_else(|| format!("{dir_name} has no {}: specify the `data_dir` of an agent", quorate_store::FILE))?;
    if durable.registers.is_empty() {
        return Err(format!("the agent of {dir_name} never joined a cluster, so it has no data"));
    }
    if !has_cluster_data(&durable.registers) {
        return Err(format!(
            "the agent of {dir_name} has no data, because it never copied it from a leader: use the directory of a \
             surviving agent"
        ));
    }
    let origin = Origin {
        cluster_name: durable.bootstrap.formed.map_or_default(|proposal| proposal.name),
        cluster: durable.cluster.unwrap_or(ClusterId([0; 16])),
        epoch: durable.promised.map_or_default(|promise| promise.epoch),
        agent: durable.id,
        source: Source::DataDir,
    };
    let mut writer = Writer::new(origin, durable.registers, &files).map_err(|error| error.to_string())?;
    let mut progress = Progress::new("saving");
    loop {
        let chunk = writer.next_chunk(CHUNK_SIZE).map_err(|error| error.to_string())?;
        if chunk.is_empty() {
            return Ok(());
        }
        file.write(&chunk).map_err(|error| error.to_string())?;
        progress.advance(chunk.len(), Some(writer.size()));
    }
}
