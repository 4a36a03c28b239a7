//! Moves a snapshot between a client and the leader, one chunk at a time (`handlers::snapshot`).

use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use actix_web::web::Payload;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use quorate_agent::backup::CHUNK_SIZE;
use quorate_agent::handle::{ApiRequest, ApiResponse, Handle};
use quorate_base::clock;
use tokio::sync::oneshot;
use tracing::warn;

use super::audited::PendingAuditLine;
use super::response::ServerResponse;
use super::stream::RequestGuard;
use super::{body, forward, leader};
use crate::handlers::error::{ApiError, ErrorFormat, error, message};
use crate::handlers::query::flag;
use crate::handlers::snapshot::{self, Step, TransferStart};
use crate::routes::Operation;
use crate::{FollowerRequests, limits};

/// A client's snapshot request, which is split into a sequence of requests to the leader.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    handle: Handle,
    operation: Operation,
    request: ApiRequest,
    /// Whether the snapshot comes from this agent's local replica.
    is_stale: bool,
}

impl Transfer {
    pub(crate) fn new(handle: &Handle, operation: &Operation, request: ApiRequest) -> Self {
        Self { handle: handle.clone(), operation: operation.clone(), request, is_stale: false }
    }

    /// Handles `GET`. The snapshot follows the head of the response.
    pub(crate) async fn save(mut self) -> Result<(ServerResponse, Download), ServerResponse> {
        let stale = flag(self.operation.call(&self.request).query, "stale");
        self.is_stale = stale.map_err(|cause| cause.response(&self.operation.call(&self.request)))?;
        let (id, remaining_bytes) =
            self.begin(Step::BeginSave { stale: self.is_stale }).await.map_err(|rejection| {
                let (503 | 504, Some(cause)) = (rejection.status, ApiError::from_response(&rejection)) else {
                    return rejection;
                };
                let has_data = self.handle.cluster().view.no_data_advice.is_none();
                let owner = if has_data { "this agent's" } else { "a surviving agent's" };
                let advice = format!("{cause}; -stale saves {owner} local copy");
                ApiError::with_code(StatusCode::SERVICE_UNAVAILABLE, cause.code(), advice)
                    .to_response(ErrorFormat::WithRequestId, &self.request.request_id)
            })?;
        let head = ApiResponse { status: 200, content_type: snapshot::MEDIA_TYPE.to_owned(), body: Vec::new() };
        let (drop_guard, dropped) = oneshot::channel::<()>();
        let transfer = self.clone();
        actix_web::rt::spawn(async move {
            drop(dropped.await);
            drop(transfer.send_request(Step::EndSave(id), Vec::new()).await);
        });
        Ok((head.into(), Download { transfer: self, id, remaining_bytes, _drop_guard: drop_guard }))
    }

    /// Handles `PUT`. The restore is finalized and audited even if the client disconnects.
    pub(crate) async fn restore(self, mut payload: Payload, mut audit_line: PendingAuditLine) -> ServerResponse {
        let aborted = self.error(StatusCode::INTERNAL_SERVER_ERROR, "the request was aborted");
        let work = actix_web::rt::spawn(async move {
            let response = self.upload(&mut payload).await.unwrap_or_else(|rejection| rejection);
            audit_line.finish(&response).await;
            body::discard(payload, limits::SNAPSHOT_BODY).await;
            response
        });
        work.await.unwrap_or(aborted).into()
    }

    async fn upload(&self, payload: &mut Payload) -> Result<ApiResponse, ApiResponse> {
        let options = snapshot::parse_options(self.operation.call(&self.request).query);
        let options = options.map_err(|cause| cause.response(&self.operation.call(&self.request)))?;
        let (id, epoch) = self.begin(Step::BeginRestore { force: options.force, min_epoch: options.min_epoch }).await?;
        let outcome = async {
            self.write(id, payload).await?;
            match self.send_request(Step::Commit(id), Vec::new()).await {
                Err(rejection) if !is_leader_unavailable(&rejection) => Err(rejection),
                _ => self.wait_for_outcome(id, epoch).await,
            }
        };
        let outcome = outcome.await;
        if outcome.is_err() {
            drop(self.send_request(Step::Abort(id), Vec::new()).await);
        }
        outcome
    }

    async fn write(&self, id: u64, payload: &mut Payload) -> Result<(), ApiResponse> {
        let mut buffer = Vec::new();
        loop {
            let chunk = tokio::time::timeout(limits::SNAPSHOT_BODY.timeout, payload.next()).await;
            let chunk = chunk.map_err(|_| {
                self.error(StatusCode::REQUEST_TIMEOUT, "the rest of the snapshot did not arrive; nothing has changed")
            })?;
            let chunk = chunk.transpose().map_err(|cause| {
                self.error(
                    StatusCode::BAD_REQUEST,
                    &format!("the snapshot is truncated ({cause}); nothing has changed"),
                )
            })?;
            buffer.extend_from_slice(chunk.as_deref().unwrap_or_default());
            while buffer.len() >= CHUNK_SIZE || chunk.is_none() && !buffer.is_empty() {
                let remainder = buffer.split_off(buffer.len().min(CHUNK_SIZE));
                self.send_request(Step::Write(id), std::mem::replace(&mut buffer, remainder)).await.map_err(
                    |rejection| {
                        let text = "the leader was lost during the transfer; nothing has changed: try again";
                        if is_leader_unavailable(&rejection) {
                            self.error(StatusCode::SERVICE_UNAVAILABLE, text)
                        } else {
                            rejection
                        }
                    },
                )?;
            }
            if chunk.is_none() {
                return Ok(());
            }
        }
    }

    /// Waits for the next leader, which has completed the restore or never will.
    async fn wait_for_outcome(&self, id: u64, epoch: u64) -> Result<ApiResponse, ApiResponse> {
        let deadline = clock::now().mono + limits::COMMAND_TIMEOUT;
        while clock::now().mono < deadline {
            match self.send_request(Step::Outcome(id, epoch), Vec::new()).await {
                Err(rejection) if is_leader_unavailable(&rejection) => {
                    tokio::time::sleep(limits::STREAM_POLL_MIN).await;
                }
                result => return result,
            }
        }
        let text = "no leader confirmed the restore; the next leader will have all of it or none. If it succeeded, \
             `quorate status` shows the snapshot as the pause reason";
        Err(self.error(StatusCode::GATEWAY_TIMEOUT, text))
    }

    /// Sends the first step, waiting for any election in progress.
    async fn begin(&self, step: Step) -> Result<TransferStart, ApiResponse> {
        let deadline = clock::now().mono + limits::NEXT_LEADER_TIMEOUT;
        let response = loop {
            match self.send_request(step, Vec::new()).await {
                Err(rejection) if is_leader_unavailable(&rejection) && clock::now().mono < deadline => {
                    tokio::time::sleep(limits::RETRY_DELAY).await;
                }
                response => break response?,
            }
        };
        serde_json::from_slice(&response.body).map_err(|cause| self.error(StatusCode::BAD_GATEWAY, &cause.to_string()))
    }

    async fn send_request(&self, step: Step, body: Vec<u8>) -> Result<ApiResponse, ApiResponse> {
        let (path, query) = (self.operation.call(&self.request).path, serde_json::to_string(&step).unwrap_or_default());
        let mut request = ApiRequest { target: format!("{path}?{query}"), body, ..self.request.clone() };
        let response = if self.is_stale {
            let admission = leader::authorize_request(&self.handle, &self.operation, &mut request);
            let call = self.operation.call(&request);
            admission.map_err(|rejection| ApiError::from(rejection).response(&call))?;
            snapshot::respond(&self.handle, &call).await.map_err(|error| error.response(&call))?
        } else {
            forward::resolve(&self.handle, FollowerRequests::Forward, &self.operation, request).await.response
        };
        if response.status == 200 { Ok(response) } else { Err(response) }
    }

    fn error(&self, status: StatusCode, text: &str) -> ApiResponse {
        error(status, ErrorFormat::WithRequestId, text, &self.request.request_id)
    }
}

fn is_leader_unavailable(response: &ApiResponse) -> bool {
    matches!(response.status, 503 | 504)
}

/// The body of a response with a snapshot.
#[derive(Debug)]
pub(crate) struct Download {
    transfer: Transfer,
    id: u64,
    remaining_bytes: u64,
    /// Dropping this notifies the agent that holds the snapshot to release it.
    _drop_guard: oneshot::Sender<()>,
}

impl Download {
    /// Returns a body with a known length, so that clients can detect a failed transfer.
    pub(crate) fn into_body(
        self,
        request_guard: Option<RequestGuard>,
    ) -> SizedStream<impl Stream<Item = std::io::Result<Bytes>>> {
        let size = self.remaining_bytes;
        let chunks = futures_util::stream::try_unfold((self, request_guard), async |(mut download, request_guard)| {
            Ok(download.next().await?.map(|chunk| (chunk, (download, request_guard))))
        });
        SizedStream::new(size, chunks)
    }

    async fn next(&mut self) -> std::io::Result<Option<Bytes>> {
        if self.remaining_bytes == 0 {
            return Ok(None);
        }
        match self.transfer.send_request(Step::Read(self.id), Vec::new()).await {
            Ok(chunk) if !chunk.body.is_empty() => {
                self.remaining_bytes = self.remaining_bytes.saturating_sub(chunk.body.len() as u64);
                Ok(Some(chunk.body.into()))
            }
            Ok(rejection) | Err(rejection) => {
                let reason = message(&rejection.body).unwrap_or_default();
                warn!(reason, "snapshot transfer failed");
                Err(std::io::Error::other(reason))
            }
        }
    }
}
