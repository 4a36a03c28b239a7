//! Detects that an inspection's caller is gone: its connection closed, or its host or agent stopped responding.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, ClusterSnapshot, Handle};
use quorate_cluster::member::MemberState;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::handlers::error::error;
use crate::routes::Operation;

/// How long an inspection outlives its caller. A client that closed only its sending side still gets a quick plan.
pub(super) const DISCONNECT_GRACE: Duration = Duration::from_secs(10);

/// Whether the client of one connection is still there. The connection and its requests share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Presence(Rc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    closed: CancellationToken,
    has_timed_out: Cell<bool>,
    is_watched: Cell<bool>,
}

impl Presence {
    pub(super) fn record_closed(&self) {
        self.0.closed.cancel();
    }

    /// Records that the client's host has already been silent for [`DISCONNECT_GRACE`].
    pub(super) fn record_timed_out(&self) {
        self.0.has_timed_out.set(true);
        self.record_closed();
    }

    /// Whether the kernel must probe the client's host, because the connection has carried an inspection.
    pub(super) fn is_watched(&self) -> bool {
        self.0.is_watched.get()
    }

    /// Starts watching. The future completes when the client has been gone for [`DISCONNECT_GRACE`].
    pub(super) fn watch(self) -> impl Future<Output = ()> {
        self.0.is_watched.set(true);
        async move {
            self.0.closed.cancelled().await;
            if !self.0.has_timed_out.get() {
                sleep(DISCONNECT_GRACE).await;
            }
        }
    }
}

/// Completes when this member has been suspected or down for [`DISCONNECT_GRACE`]. A dead host closes no connection.
pub(super) async fn member_gone(handle: &Handle, member: &str) {
    let is_absent = |cluster: &Arc<ClusterSnapshot>| {
        cluster.view.members.iter().any(|it| it.id.as_str() == member && it.state != MemberState::Alive)
    };
    let mut cluster = handle.snapshots.cluster.clone();
    while cluster.wait_for(is_absent).await.is_ok() {
        match timeout(DISCONNECT_GRACE, cluster.wait_for(|it| !is_absent(it))).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
    std::future::pending::<()>().await;
}

/// The response to an inspection whose caller is gone. Usually only the audit trail sees it.
pub(super) fn abandoned_response(operation: &Operation, request_id: &str) -> ApiResponse {
    let reason = "the inspection was canceled because its caller disconnected";
    error(StatusCode::CONFLICT, operation.route.error_format, reason, request_id)
}
