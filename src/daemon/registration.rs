//! Registers this agent as a Consul service while it runs.
//!
//! The service ID is the agent ID. An agent that accidentally reuses an ID is stopped before it sees a leader, and must
//! not replace or remove the original agent's registration.

mod address;

use std::time::Duration;

use quorate_agent::handle::Handle;
use quorate_base::runtime;
use quorate_base::secret::SecretString;
use quorate_config::Settings;
use quorate_source::consul::{Client, ConsulError, Registrar};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(super) use self::address::unreachable_check_warning;

/// How long an agent without a leader waits before it registers anyway.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// The timeout for deregistration during a graceful shutdown.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to query the health check status. Matches Consul's check interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_ADVICE: &str = "In `consul { service_registration { .. } }`, set `default_check { address }` to a URL at which \
                            Consul reaches this API (`http_addr`), or set `enabled = false`";

/// A registration that exists or is in progress.
pub(super) struct RegistrationHandle {
    registrar: Registrar,
    /// Registers, then checks the registration until it is stopped.
    task: JoinHandle<()>,
    /// The token with which Consul last accepted the registration, if it did.
    accepted_token: watch::Receiver<Option<SecretString>>,
    rng: StdRng,
}

/// Registers in the background, and again whenever Consul has lost the registration. Returns `None` if no registration is
/// configured. `port` is that of the API; without a port, Consul cannot check the service by itself.
pub(super) async fn register(
    settings: &Settings,
    agent: Handle,
    port: Option<u16>,
    is_tls: bool,
    seed: u64,
) -> Result<Option<RegistrationHandle>, ConsulError> {
    let Some(consul) = &settings.sources.consul else { return Ok(None) };
    let Some(mut registration) = consul.registration.clone() else { return Ok(None) };
    if let Some(port) = port {
        address::set_default_addresses(&mut registration, settings, port, is_tls);
    }
    let registrar = Registrar {
        client: Client::new(consul).await?,
        settings: registration,
        id: settings.id.to_string(),
        port,
        is_tls,
        cluster: settings.cluster.as_ref().map(|ha| ha.cluster.name.clone()),
    };
    let mut rng = StdRng::seed_from_u64(seed);
    let (task_registrar, mut task_rng) = (registrar.clone(), StdRng::from_rng(&mut rng));
    let (accepted_tx, accepted_token) = watch::channel(None);
    let task = runtime::spawn(async move {
        if !agent.wait_for_leader(LEADER_WAIT).await {
            return;
        }
        match task_registrar.register(&mut task_rng).await {
            Ok(token) => drop(accepted_tx.send_replace(Some(token))),
            Err(error) => {
                tracing::error!(%error, "this agent will continue without registering itself as a service with Consul");
            }
        }
        tokio::join!(task_registrar.keep_registered(&accepted_tx), watch_health_check(&task_registrar, &agent));
    });
    Ok(Some(RegistrationHandle { registrar, task, accepted_token, rng }))
}

/// Reports in the log and in `quorate status` that Consul's check fails although this agent is healthy. Never returns.
async fn watch_health_check(registrar: &Registrar, agent: &Handle) {
    let mut is_reported = false;
    let mut was_healthy = true;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Ok(output) = registrar.failing_check().await else { continue };
        // The result may be as old as the interval.
        let is_healthy = agent.health().not_ready_reason.is_none();
        let unexpected_failure = if was_healthy && is_healthy { output } else { None };
        let warning = unexpected_failure
            .map(|output| format!("its health check in Consul is critical: {output}. {CHECK_ADVICE}"));
        if !is_reported && let Some(warning) = &warning {
            tracing::warn!("this agent is healthy, but {warning}");
        }
        is_reported = warning.is_some();
        was_healthy = is_healthy;
        if let Some(health) = &agent.member_health {
            health.set_registration_warning(warning);
        }
    }
}

impl RegistrationHandle {
    /// Deregisters the service during a graceful shutdown.
    pub(super) async fn deregister(mut self) {
        self.task.abort();
        // An in-flight registration must not arrive after the deregistration.
        drop(self.task.await);
        let Some(accepted_token) = self.accepted_token.borrow().clone() else { return };
        let deregister = async {
            // Consul may use the registration's token to remove the service from the catalog.
            if accepted_token != self.registrar.token() {
                drop(self.registrar.register_once().await);
            }
            self.registrar.deregister(&mut self.rng).await
        };
        match tokio::time::timeout(DEREGISTER_TIMEOUT, deregister).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the service could not be deregistered from Consul"),
            Err(_) => tracing::warn!("Consul did not deregister the service in time"),
        }
    }
}
