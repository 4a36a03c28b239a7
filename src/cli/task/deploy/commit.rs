//! Records the commit of a task directory, so that a late job does not undo a newer one.

use std::path::Path;

use quorate_api::bodies::{LatestCommit, RecordCommitRequest, TaskDirectoryBody};
use quorate_api::endpoints::RECORD_COMMIT;
use quorate_core::registry::Commit;
use serde_json::json;

use super::git;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::output::Failure;

/// The commit that a job deploys.
pub(super) struct JobCommit {
    request: RecordCommitRequest,
    /// The directory's latest commit when the job started, if it is newer.
    newer: Option<String>,
}

impl JobCommit {
    /// Reads the commit checked out at `dir`, and compares it with the cluster's. Returns `None` without Git.
    pub(super) fn read(
        dir: &Path,
        directory: &TaskDirectoryBody,
        recorded: &[LatestCommit],
        allow_older: bool,
    ) -> Option<Self> {
        let commit = git::head(dir)?;
        let latest = recorded.iter().find(|it| it.directory == *directory).map(|it| Commit::from(it.commit.clone()));
        let ancestor = latest.as_ref().map(|it| it.id.clone()).filter(|id| git::descends_from(dir, &commit.id, id));
        let is_newer = |latest: &Commit| Commit::from(commit.clone()).is_older_than(latest, ancestor.as_deref());
        let newer = latest.filter(|latest| !allow_older && is_newer(latest)).map(|latest| latest.id);
        Some(Self {
            request: RecordCommitRequest { directory: directory.clone(), commit, ancestor, allow_older },
            newer,
        })
    }

    pub(super) fn id(&self) -> &str {
        &self.request.commit.id
    }

    /// Says why the leader will refuse this commit, if it will.
    pub(super) fn objection(&self) -> Option<String> {
        let newer = self.newer.as_ref()?;
        Some(format!(
            "commit {} is older than commit {newer}, which was deployed from this directory. To deploy it anyway, add \
             -allow-older",
            self.id()
        ))
    }

    /// Makes this the directory's latest commit. That is idempotent, so a lost request is repeated once.
    pub(super) fn record(&self, client: &Client) -> Result<(), Failure> {
        let send = || client.send(RECORD_COMMIT, &json!(self.request));
        let response = match send() {
            Err(ClientError::Api { status, .. }) if status.is_server_error() => send(),
            Err(ClientError::Unreachable(..)) => send(),
            response => response,
        };
        response.map(drop).map_err(refusal)
    }
}

/// Returns the error of a job that stops before its first change.
pub(super) fn refusal(reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("unable to deploy the directory: nothing was changed\n{reason}"))
}
