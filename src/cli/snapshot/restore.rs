//! `quorate snapshot restore`: verifies the file, runs a preflight check, prompts for confirmation and uploads it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_api::Endpoint;
use quorate_api::bodies::{ErrorCause, SnapshotChecked, SnapshotRestored};
use quorate_api::endpoints::{CHECK_SNAPSHOT, RESTORE_SNAPSHOT};
use quorate_base::clock;
use quorate_store::snapshot::Header;
use serde_json::{Value, json};

use super::file::{self, VerifiedSnapshot};
use super::progress::Progress;
use crate::cli::address::Address;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::clean;
use crate::cli::confirm::Approval;
use crate::cli::output::{Failure, pretty, print_stdout};

/// How long the preflight check waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Flags of `snapshot restore`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreArgs {
    /// Restore even if the cluster already has Terraform states, or the snapshot is incomplete
    #[arg(long)]
    force: bool,
    /// Minimum epoch (like a Raft term) of the restored cluster. By default, the epoch is derived from the system
    /// clock. Set this only if a clock was wrong and your devices use QUORATE_EPOCH as a fencing token. Choose a value
    /// above the highest epoch that a device has seen
    #[arg(long, value_name = "N")]
    min_epoch: Option<u64>,
    #[command(flatten)]
    approval: Approval,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Path to the snapshot file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    address: Address,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let to_failure = |reason: String| Failure::new(format!("unable to restore {}\n{reason}", args.file.display()));
    if args.file.as_os_str() == "-" && !args.approval.is_automatic() {
        return Err(to_failure(
            "cannot prompt for confirmation while reading the snapshot from standard input: add -auto-approve"
                .to_owned(),
        ));
    }
    let source = file::open(&args.file).map_err(|error| to_failure(error.to_string()))?;
    let VerifiedSnapshot { header, size, warnings: task_warnings } =
        file::verify(&source, |_, _| {}).map_err(to_failure)?;
    let client = Client::new(&args.address)?;
    let with_options =
        |endpoint: Endpoint| endpoint.flag("force", args.force).with_optional("min_epoch", args.min_epoch);
    let preflight = check(&client, &with_options(CHECK_SNAPSHOT), &header).map_err(to_failure)?;
    let SnapshotChecked { cluster_name, warnings, .. } = client.deserialize(&preflight)?;
    let warnings = [warnings, task_warnings].concat();
    super::warn(&warnings);
    let (target_cluster, source_cluster, time) =
        (clean(&cluster_name), clean(&header.cluster_name), clean(&header.time));
    let question = format!(
        "==> Replace the tasks, states and history of the cluster {target_cluster} with the snapshot of {source_cluster} from {time}?\n    Active runs will be interrupted. Agents of the original cluster stop permanently if they contact this one."
    );
    if !args.approval.confirm(&question, "the restore", "the restore")? {
        return Ok(());
    }
    let source = Arc::new(source);
    let read_chunks = || {
        let mut progress = Progress::new("restoring");
        file::chunks(source.clone())
            .inspect(move |chunk| progress.advance(chunk.as_ref().map_or(0, Vec::len), Some(size)))
    };
    let mut response =
        client.put_chunks(&with_options(RESTORE_SNAPSHOT), size, read_chunks).map_err(|error| match error {
            ClientError::Unreachable(..) => to_failure(format!(
                "{error}\nthe restore either completed or had no effect: if it completed, `quorate status` on \
             another agent shows the snapshot as the pause reason"
            )),
            other => to_failure(other.to_string()),
        })?;
    let SnapshotRestored { epoch, .. } = client.deserialize(&response)?;
    if args.json {
        (response["paused"], response["snapshot"], response["warnings"]) =
            (true.into(), json!(header), warnings.into());
        return print_stdout(&pretty(&response));
    }
    print_stdout(&format!(
        "==> Restored the snapshot of {time}; the cluster is paused, and its epoch is {epoch}\n    The Terraform states do not include later applies: check all plans with `quorate task inspect '*'`.\n    Tokens revoked after the snapshot may be valid again: check `quorate token list`.\n    Then run `quorate resume`.\n"
    ))
}

/// Checks whether the cluster would accept the snapshot. Retries, because a new cluster may still be electing a leader.
fn check(client: &Client, endpoint: &Endpoint, header: &Header) -> Result<Value, String> {
    let deadline = clock::now().mono + LEADER_TIMEOUT;
    loop {
        match client.send(endpoint.clone(), &json!(header)) {
            Err(error) if error.has_cause(ErrorCause::AuditFailed) && client.can_fail_over() => {
                return Err(error.to_string());
            }
            Err(ClientError::Api { status, .. })
                if matches!(status.as_u16(), 503 | 504) && clock::now().mono < deadline =>
            {
                std::thread::sleep(RETRY_PAUSE);
            }
            response => return response.map_err(|error| error.to_string()),
        }
    }
}
