//! Tells the operator about the states that a run does not use, or could not look for.

use quorate_core::workspace::adoption_advice;
use quorate_core::workspace::search::{Finding, SearchLocation};
use quorate_terraform::Backend;
use tracing::warn;

use super::migration::StateMigration;

const SEARCH_DENIED: &str = "permission denied while checking Consul for a state left by CTS";
const LEGACY_PATH_DENIED: &str =
    "permission denied while checking Consul for a state that an earlier release left at another path";

impl StateMigration<'_> {
    /// Logs the findings of a search, and adds them to the run's plan and record. `previous_backend` is that of the last
    /// `init`.
    pub(super) fn report(&self, findings: &[Finding], previous_backend: Option<&Backend>) {
        let Self { run, workspace, .. } = *self;
        let (task, record) = (run.start.task.as_str(), &workspace.record);
        let mut plan_warning = None;
        // Several locations can have the same path.
        let mut is_denial_reported = false;
        for &finding in findings {
            let directory_backend = previous_backend.filter(|_| {
                matches!(
                    finding,
                    Finding::Denied(SearchLocation::Directory) | Finding::PassedOver(SearchLocation::Directory)
                )
            });
            let text = match finding {
                Finding::Denied(SearchLocation::LegacyConsulPath) => LEGACY_PATH_DENIED.to_owned(),
                Finding::Denied(_) if std::mem::replace(&mut is_denial_reported, true) => continue,
                Finding::Denied(location) => {
                    let permission = self.missing_permission(location, previous_backend);
                    record.update(|it| it.warnings.missing_permission = Some(permission));
                    SEARCH_DENIED.to_owned()
                }
                Finding::Unimported => {
                    record.update(|it| it.warnings.unimported_key = Some(self.cts_key()));
                    record.current().warnings.unimported_message(task).unwrap_or_default()
                }
                Finding::PassedOver(_) => plan_warning.insert(self.passed_over_message(directory_backend)).clone(),
            };
            run.log_message(&text);
            // Until a run writes the record or resets the directory, every plan finds the same.
            let resets_directory = directory_backend.is_some() && !run.start.is_speculative();
            if run.start.writes_state() || resets_directory || matches!(finding, Finding::Denied(_)) {
                warn!(task, "{text}");
            }
        }
        if let Some(text) = plan_warning.or_else(|| record.current().warnings.unimported_message(task)) {
            workspace.state_warning.get_or_init(|| format!("Warning: {text}"));
        }
    }

    /// Names the permission that a search at this location was denied.
    pub(super) fn missing_permission(&self, location: SearchLocation, previous_backend: Option<&Backend>) -> String {
        match (location, previous_backend) {
            (SearchLocation::Directory, Some(backend)) => read_permission(consul_path(backend)),
            _ => read_permission(&self.cts_path()),
        }
    }

    /// Describes a superseded copy in the directory's previous backend, or else where CTS left it.
    fn passed_over_message(&self, directory_backend: Option<&Backend>) -> String {
        let place = match directory_backend {
            Some(backend) if backend.kind == "local" => self.run.task_dir.join("earlier-*").display().to_string(),
            Some(backend) => self.resolve_access(backend).to_string(),
            None => format!("the Consul key {}", self.cts_key()),
        };
        let text = format!(
            "an earlier Terraform state with this task's name was left in {place}. It is neither used nor deleted. If \
             it is this task's current state, {}",
            adoption_advice(&self.run.start.task)
        );
        self.run.mask().redact_text(&text)
    }
}

/// Returns the `path` of a `consul` backend.
pub(super) fn consul_path(backend: &Backend) -> &str {
    backend.body.get("path").and_then(|it| it.as_str()).unwrap_or_default()
}

/// Names the Consul permission that shows the states under a backend's `path`.
pub(super) fn read_permission(path: &str) -> String {
    format!("key:read for the prefix {path:?}")
}
