//! A state that does not fit into one message moves in parts between the client's agent and the leader. The request and
//! its response then carry only the manifest, so the leader checks and records them like any other.

use quorate_agent::handle::{ApiRequest, ApiResponse, Handle};
use quorate_core::state::parts::Manifest;
use quorate_core::state::{StateResponse, UNSPLIT_MAX};
use quorate_run::state::service::ClusterState;

use crate::handlers::error::{ErrorFormat, error};
use crate::handlers::state::error_status;
use crate::routes::{Handler, Operation};

/// Replaces a large state in a request by its manifest.
pub(super) async fn stage(handle: &Handle, operation: &Operation, request: &mut ApiRequest) -> Result<(), ApiResponse> {
    if let Some(service) = service(handle, operation).filter(|_| request.body.len() > UNSPLIT_MAX) {
        let manifest =
            service.upload(&request.body).await.map_err(|response| error_response(&response, &request.request_id))?;
        request.body = manifest.encode();
    }
    Ok(())
}

/// Replaces a manifest in a response by its state.
pub(super) async fn expand(handle: &Handle, operation: &Operation, response: &mut ApiResponse, request_id: &str) {
    if let Some((service, manifest)) = service(handle, operation).zip(Manifest::decode(&response.body)) {
        match service.download(manifest).await {
            Ok(state) => response.body = state,
            Err(failure) => *response = error_response(&failure, request_id),
        }
    }
}

fn service<'a>(handle: &'a Handle, operation: &Operation) -> Option<&'a ClusterState> {
    handle.state.as_deref().filter(|_| matches!(operation.route.handler, Handler::State(_)))
}

fn error_response(response: &StateResponse, request_id: &str) -> ApiResponse {
    let (status, message) = error_status(response);
    error(status, ErrorFormat::WithRequestId, &message, request_id)
}
