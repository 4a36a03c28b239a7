//! Signal handling of a running agent.

use quorate_report::audit::AuditTrail;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::exit::Exit;
use super::service_manager::ServiceManager;

/// Installs the signal handlers immediately, and returns a future that processes the signals. SIGTERM, SIGINT and
/// SIGQUIT start a graceful shutdown, and a second signal exits immediately. SIGHUP reloads the configuration.
pub(super) fn wait(
    shutdown: CancellationToken,
    reload: mpsc::Sender<()>,
    audit: Option<AuditTrail>,
    manager: ServiceManager,
) -> impl Future<Output = ()> + Send {
    let install = |kind| signal(kind).inspect_err(|error| tracing::warn!(%error, "failed to install a signal handler"));
    let handlers = (
        install(SignalKind::terminate()),
        install(SignalKind::interrupt()),
        install(SignalKind::quit()),
        install(SignalKind::hangup()),
    );
    async move {
        let (Ok(mut term), Ok(mut int), Ok(mut quit), Ok(mut hup)) = handlers else { return };
        let mut is_shutting_down = false;
        loop {
            tokio::select! {
                _ = term.recv() => {}
                _ = int.recv() => {}
                _ = quit.recv() => {}
                _ = hup.recv() => {
                    audit.iter().for_each(AuditTrail::reopen);
                    manager.reloading();
                    // One pending reload is enough.
                    let _result = reload.try_send(());
                    continue;
                }
            }
            if is_shutting_down {
                tracing::warn!("second signal: exiting immediately; the guardian will terminate the runs");
                std::process::exit(i32::from(Exit::ShutdownTimeout as u8));
            }
            is_shutting_down = true;
            tracing::info!("signal received to initiate graceful shutdown");
            manager.stopping();
            shutdown.cancel();
        }
    }
}
