//! Detects whether a run's module has a data source that queries a server.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_base::runtime::spawn_blocking;
use quorate_core::revision::RevisionId;
use quorate_core::task::TaskName;
use quorate_terraform::revision::{installed_modules_query_server, stored_modules_query_server};

use super::run_context::RunContext;

/// The last scanned revision of each task, and the result for its stored files.
type ScanResults = BTreeMap<TaskName, (RevisionId, Option<bool>)>;

/// Reads each revision once, because a health check may trigger its task every few seconds.
#[derive(Default)]
pub(super) struct DataSources(Mutex<ScanResults>);

impl DataSources {
    /// Whether this run's module may query a server. Checks the stored files first, because a new leader that skipped
    /// its first run has not installed the module.
    pub(super) async fn queries_server(&self, run: &RunContext<'_>) -> bool {
        if let Some(queries_server) = self.check_stored_files(run).await {
            return queries_server;
        }
        let dir = run.start.spec.working_dir.clone();
        spawn_blocking(move || installed_modules_query_server(&dir)).await
    }

    async fn check_stored_files(&self, run: &RunContext<'_>) -> Option<bool> {
        let revision = run.revision.as_ref()?;
        let id = revision.id()?;
        if let Some((_, queries_server)) = self.0.lock().get(&run.start.task).filter(|(cached_id, _)| *cached_id == id)
        {
            return *queries_server;
        }
        let Ok(content) = revision.stored_content(id).await else { return Some(true) };
        let queries_server = spawn_blocking(move || stored_modules_query_server(&content)).await;
        self.0.lock().insert(run.start.task.clone(), (id, queries_server));
        queries_server
    }
}
