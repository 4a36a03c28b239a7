//! Reports the processes that a run left behind, and that the guardian terminated.

use quorate_core::attempt::killed_listener_warning;
use quorate_guardian::TerminatedProcess;
use tracing::warn;

use super::run_context::RunContext;

/// Maximum number of listeners in a run's event, which is replicated.
const LISTENERS_MAX: usize = 3;

/// Lists the processes in the run log, and warns about those that listened on a port. `count` includes the processes
/// that the guardian did not describe.
pub(super) async fn report(run: &RunContext<'_>, processes: &[TerminatedProcess], count: usize) {
    let mut listeners = Vec::new();
    for TerminatedProcess { pid, name, ports } in processes {
        let mut description = run.mask().redact_text(name).replace(char::is_control, "?");
        if !ports.is_empty() {
            description = format!("{description} ({})", ports.join(", "));
            if listeners.len() < LISTENERS_MAX && !listeners.contains(&description) {
                listeners.push(description.clone());
            }
        }
        run.log_message(&format!("terminated a process that the run left behind: {description}, PID {pid}"));
    }
    if count > processes.len() {
        run.log_message(&format!("terminated {} more", count - processes.len()));
    }
    if let Some(warning) = killed_listener_warning(&listeners) {
        warn!(task = run.start.task.as_str(), run = %run.start.run, "{warning}");
        run.log_message(&format!("warning: {warning}"));
        run.authority.delegated_leases.report_killed_listeners(run.start.run, listeners).await;
    }
}
