//! Uploads a state file that Terraform could not save to the cluster. If it conflicts with the stored state, reports
//! the file to the cluster, which puts the task on hold.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_base::runtime::spawn_blocking;
use quorate_core::state::{
    CONTENT_MAX, StateCall, StateCaller, StateMetadata, StateRequest, StateResponse, StateService, Token,
    UnsavedStateRecord,
};
use quorate_core::task::{RunId, TaskName};
use quorate_proto::{Epoch, MemberId, hex};
use quorate_terraform::backend_http::{self, ErroredState};
use tracing::{info, warn};

use super::now_ms;
use crate::delegation::PendingDelivery;

/// Delay between attempts. Short, so that the next run finds the state.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// An unsaved state file that no leader has accepted or rejected yet.
pub(crate) struct UnsavedState {
    service: Arc<dyn StateService>,
    /// The file's metadata. Its content is moved into the upload request.
    file: ErroredState,
    upload_call: StateCall,
    record: UnsavedStateRecord,
    is_reported: bool,
}

/// The result of an upload attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UploadResult {
    /// The file is now the current state.
    Stored,
    /// The file conflicts with the stored state, and the task is on hold.
    Reported,
    /// The task is on hold, and the state may be accepted once another run has finished.
    Postponed,
    /// No leader responded.
    NoResponse,
}

impl UnsavedState {
    /// Finds the unsaved states in a task directory. A new file is renamed after the last run in that directory.
    pub(crate) async fn find(
        service: Arc<dyn StateService>,
        agent: MemberId,
        task: TaskName,
        dir: PathBuf,
    ) -> Vec<Self> {
        let find = move || {
            let placeholder_token = || Token { epoch: Epoch(0), run: uuid::Uuid::new_v4().into() };
            let token = backend_http::last_run(&dir).unwrap_or_else(placeholder_token);
            let (run, note) = (hex(&token.run.into_bytes()), token.epoch.to_string());
            let collect_result = backend_http::collect_errored(&dir, &run, &note, |content| {
                StateMetadata::parse_unbounded(content).is_ok()
            });
            let warn_unreadable =
                |error: &std::io::Error| warn!(task = task.as_str(), %error, "failed to read unsaved state");
            // A run leaves at most one file. A second file would be of unknown age, so no apply is known to be later.
            if collect_result.inspect_err(warn_unreadable).unwrap_or_default() {
                drop(backend_http::record_run(&dir, None));
            }
            let files = backend_http::unreported_states(&dir).inspect_err(warn_unreadable).unwrap_or_default();
            files.into_iter().filter_map(|file| Self::new(&service, &agent, &task, file, token)).collect()
        };
        spawn_blocking(find).await
    }

    fn new(
        service: &Arc<dyn StateService>,
        agent: &MemberId,
        task: &str,
        mut file: ErroredState,
        last_run: Token,
    ) -> Option<Self> {
        let (path, content) = (file.path.display().to_string(), std::mem::take(&mut file.content));
        let metadata = StateMetadata::parse_unbounded(&content);
        let metadata = metadata.inspect_err(|error| warn!(task, path, %error, "unsaved state is invalid")).ok()?;
        let run = parse_run_id(&file.path).unwrap_or(last_run.run);
        let token = Token { epoch: Epoch(file.note.parse().unwrap_or_default()), run };
        let record = UnsavedStateRecord::new(&metadata, token, agent.clone(), path.clone(), now_ms());
        warn!(task, path, "a run could not write its state: {}", record.describe_with_advice(task));
        let content = if content.len() > CONTENT_MAX { Vec::new() } else { content };
        let request = StateRequest::UploadUnsaved { record: record.clone(), content };
        let upload_call = StateCall { task: task.into(), caller: StateCaller::Agent(agent.clone()), request };
        Some(Self { service: service.clone(), file, upload_call, record, is_reported: false })
    }

    /// Makes one upload attempt.
    pub(crate) async fn upload(&mut self) -> UploadResult {
        let (task, path) = (self.upload_call.task.clone(), self.record.path.clone());
        let result = match self.service.handle_borrowed(&self.upload_call).await {
            StateResponse::NoLeader(_) | StateResponse::Unknown(_) => return UploadResult::NoResponse,
            StateResponse::Done => {
                info!(
                    task = task.as_str(),
                    path, "pushed the unsaved state, which is compatible with the stored state"
                );
                UploadResult::Stored
            }
            StateResponse::Locked { .. } => UploadResult::Postponed,
            StateResponse::Conflict(reason) => {
                warn!(task = task.as_str(), path, reason, "the unsaved state conflicts with the stored state");
                UploadResult::Reported
            }
            _ => UploadResult::Reported,
        };
        // The scan at startup can find a file that its run is still uploading. A second report would undo a dismissal.
        let file = self.file.clone();
        if self.is_reported || spawn_blocking(move || file.is_reported()).await {
            return result;
        }
        if result != UploadResult::Stored {
            let request = StateRequest::ReportUnsaved(self.record.clone());
            match self
                .service
                .handle(StateCall { task: task.clone(), caller: self.upload_call.caller.clone(), request })
                .await
            {
                StateResponse::Done => {}
                StateResponse::NoLeader(_) | StateResponse::Unknown(_) => return UploadResult::NoResponse,
                response => {
                    // The next run on this agent reports it again.
                    warn!(task = task.as_str(), path, answer = ?response, "failed to report the unsaved state to the cluster");
                    return UploadResult::Reported;
                }
            }
        }
        self.is_reported = true;
        let file = self.file.clone();
        if let Err(error) = spawn_blocking(move || file.mark_reported()).await {
            warn!(task = task.as_str(), path, %error, "this unsaved state will be reported again");
        }
        result
    }

    /// Retries in the background until a leader has decided. `delivery_guard` is dropped on the first response.
    pub(crate) fn upload_in_background(mut self, mut delivery_guard: Option<PendingDelivery>) {
        runtime::spawn(async move {
            while let result @ (UploadResult::Postponed | UploadResult::NoResponse) = self.upload().await {
                delivery_guard.take_if(|_| result == UploadResult::Postponed);
                // Each attempt sends the whole state, so wait an extra second per 4 MiB.
                tokio::time::sleep(RETRY_DELAY + Duration::from_secs(self.record.size >> 22)).await;
            }
        });
    }
}

/// Whether a request must be repeated, because no leader has answered it.
pub(crate) fn is_leader_unavailable(response: &StateResponse) -> bool {
    matches!(response, StateResponse::NoLeader(_) | StateResponse::Unknown(_))
}

/// Repeats a request until a leader answers it.
pub(crate) async fn deliver(service: Arc<dyn StateService>, call: StateCall) {
    while is_leader_unavailable(&service.handle_borrowed(&call).await) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Parses the run ID from `errored-<run>.tfstate`.
fn parse_run_id(path: &Path) -> Option<RunId> {
    let run = path.file_name()?.to_str()?.strip_prefix("errored-")?.get(..32)?;
    run.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::BoxFuture;

    use super::*;

    /// Rejects every upload, and counts the reports.
    #[derive(Debug, Default)]
    struct Leader(AtomicUsize);

    impl StateService for Leader {
        fn handle(&self, call: StateCall) -> BoxFuture<'_, StateResponse> {
            let is_report = matches!(call.request, StateRequest::ReportUnsaved(_));
            self.0.fetch_add(is_report.into(), Ordering::Relaxed);
            let response = if is_report { StateResponse::Done } else { StateResponse::Conflict("lineage".to_owned()) };
            Box::pin(async { response })
        }
    }

    #[tokio::test]
    async fn a_file_that_two_scans_have_found_is_reported_once() {
        let (dir, leader) = (tempfile::tempdir().unwrap(), Arc::new(Leader::default()));
        let content = r#"{"version":4,"lineage":"l","serial":1}"#;
        std::fs::write(dir.path().join(backend_http::ERRORED_STATE_FILE), content).unwrap();
        let find = || UnsavedState::find(leader.clone(), MemberId::new("a1").unwrap(), "t".into(), dir.path().into());
        for mut found in [find().await, find().await] {
            assert_eq!(found[0].upload().await, UploadResult::Reported);
            assert_eq!(leader.0.load(Ordering::Relaxed), 1);
        }
    }
}
