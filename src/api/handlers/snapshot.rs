//! The leader's side of saving and restoring a snapshot. The agent that serves the client splits the transfer into
//! [`Step`]s (`server::snapshot`). Each step is a request on the client's route, so the leader checks the permission
//! each time.

use actix_web::http::StatusCode;
use quorate_agent::backup::{Backup, BackupError, Outcome, RestoreOptions};
use quorate_agent::handle::{ApiResponse, Handle};
use quorate_proto::Epoch;
use serde::{Deserialize, Serialize};

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::{flag, parse_number, values};
use crate::bodies::{RequestId, SnapshotChecked, SnapshotHeader, SnapshotRestored};

/// The media type of a snapshot.
pub(crate) const MEDIA_TYPE: &str = "application/octet-stream";

/// One request of a transfer. It is sent as JSON in the query string.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Returns [`TransferStart`] with the size.
    BeginSave {
        stale: bool,
    },
    Read(u64),
    EndSave(u64),
    /// Returns [`TransferStart`] with the epoch.
    BeginRestore {
        force: bool,
        min_epoch: u64,
    },
    Write(u64),
    Commit(u64),
    /// Returns 200 if the snapshot was restored, or 409 if it never will be.
    Outcome(u64, u64),
    Abort(u64),
}

/// The transfer ID, and the snapshot size for a save or the epoch for a restore.
pub(crate) type TransferStart = (u64, u64);

/// Handles one step as the leader.
pub(crate) async fn step(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    respond(context.handle, call).await
}

/// Handles one step on this agent.
pub(crate) async fn respond(handle: &Handle, call: &Call<'_>) -> ApiResult {
    let backup = backup(handle)?;
    let step = serde_json::from_str(call.query).map_err(|error| ApiError::invalid(format!("invalid step: {error}")))?;
    Ok(execute_step(backup, step, call).await?)
}

async fn execute_step(backup: &Backup, step: Step, call: &Call<'_>) -> Result<ApiResponse, BackupError> {
    let (Backup { saves, restores }, request_id) = (backup, call.id());
    match step {
        Step::BeginSave { stale } => return Ok(json(StatusCode::OK, &saves.begin(stale).await?)),
        Step::Read(id) => {
            return Ok(ApiResponse { status: 200, content_type: MEDIA_TYPE.to_owned(), body: saves.read(id).await? });
        }
        Step::EndSave(id) => saves.end(id).await,
        Step::BeginRestore { force, min_epoch } => {
            let (id, epoch) = restores.begin(RestoreOptions { force, min_epoch }).await?;
            return Ok(json(StatusCode::OK, &(id, epoch.0)));
        }
        Step::Write(id) => restores.write(id, call.body).await?,
        Step::Commit(id) => restores.commit(id, call.caller).await?,
        Step::Outcome(id, start_epoch) => {
            return match restores.outcome(id, Epoch(start_epoch)).await? {
                Outcome::Restored(registers, epoch) => {
                    Ok(json(StatusCode::OK, &SnapshotRestored { epoch: epoch.0, registers, request_id }))
                }
                Outcome::Aborted => Err(BackupError::Conflict(BackupError::Interrupted.to_string())),
                Outcome::Pending => Err(BackupError::OutcomeUnknown),
            };
        }
        Step::Abort(id) => restores.abort(id).await,
    }
    Ok(json(StatusCode::OK, &RequestId { request_id }))
}

/// `POST /v1/snapshot/check`.
pub(crate) async fn check(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let backup = backup(context.handle)?;
    let header = serde_json::from_slice::<SnapshotHeader>(call.body);
    let header =
        header.map_err(|error| ApiError::invalid(format!("the body must be the header of a snapshot: {error}")))?;
    let warnings = backup.restores.check(&header, parse_options(call.query)?).await?;
    let cluster_name = context.cluster.view.name.clone();
    Ok(json(StatusCode::OK, &SnapshotChecked { cluster_name, warnings, request_id: call.id() }))
}

/// Parses the restore options from a client's query string.
pub(crate) fn parse_options(query: &str) -> ApiResult<RestoreOptions> {
    let min_epoch = values(query, "min_epoch").next().map_or(Ok(0), |text| parse_number("min_epoch", &text));
    Ok(RestoreOptions { force: flag(query, "force")?, min_epoch: min_epoch? })
}

fn backup(handle: &Handle) -> ApiResult<&Backup> {
    handle.backup.as_deref().ok_or_else(|| ApiError::new(StatusCode::NOT_IMPLEMENTED, "this agent stores no data"))
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let status = match error {
            BackupError::Interrupted => StatusCode::SERVICE_UNAVAILABLE,
            BackupError::Invalid(_) => StatusCode::BAD_REQUEST,
            BackupError::Conflict(_) => StatusCode::CONFLICT,
            BackupError::Unreadable(_) => StatusCode::INTERNAL_SERVER_ERROR,
            BackupError::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error)
    }
}
