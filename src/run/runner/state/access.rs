//! Selects the backend for a run's Terraform state and gives the run access to it.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_core::journal;
use quorate_core::state::{self, Token};
use quorate_proto::codec;
use quorate_source::consul;
use quorate_terraform::{Backend, ConsulAccess, DefaultBackend, SelectedBackend, backend, backend_http};
use tokio::sync::watch;

use crate::Secrets;
use crate::runner::attempt_error::AttemptError;
use crate::runner::run_context::RunContext;
use crate::state::RunCredentials;
use crate::state::service::ClusterState;

/// Gives runs access to Terraform state.
pub struct StateAccess {
    /// Whether the cluster stores the state of tasks that configure no backend.
    pub is_cluster_stored: bool,
    /// Whether there are other agents.
    pub is_clustered: bool,
    /// The credentials with which runs authenticate to the state backend.
    pub credentials: RunCredentials,
    /// The address of the listener for runs, when it is ready.
    pub address: watch::Receiver<Option<SocketAddr>>,
    /// The Terraform state that the cluster stores.
    pub service: Arc<ClusterState>,
    /// The settings for the `consul` backend.
    pub consul: Option<ConsulAccess>,
    /// Provides the current Consul credentials.
    pub secrets: Arc<dyn Secrets>,
}

/// A run's access to its state in the cluster. Revoked on drop.
pub(in crate::runner) struct StateAccessGuard<'a> {
    credentials: &'a RunCredentials,
    token: Token,
}

impl Drop for StateAccessGuard<'_> {
    fn drop(&mut self) {
        self.credentials.revoke(self.token.run);
    }
}

impl StateAccess {
    /// Returns a run's backend, and its access guard if the cluster stores the state.
    pub(in crate::runner) async fn open(
        &self,
        run: &RunContext<'_>,
    ) -> Result<(SelectedBackend, Option<StateAccessGuard<'_>>), AttemptError> {
        let (start, configured_backend, consul) =
            (run.start, run.secrets.settings.backend.as_ref(), self.current_consul());
        if configured_backend.is_some() || !self.is_cluster_stored {
            let default = consul.clone().map_or(DefaultBackend::Local, DefaultBackend::Consul);
            return Ok((backend::select(configured_backend, consul.as_ref(), &default), None));
        }
        // Check up front, because Terraform would only report a generic error response.
        self.service.check_readable(&start.task).await.map_err(AttemptError::Failed)?;
        let mut address = self.address.clone();
        let address = address.wait_for(Option::is_some).await.ok().and_then(|address| *address);
        let Some(address) = address else {
            return Err(AttemptError::Interrupted("the Terraform state listener has stopped".to_owned()));
        };
        let (token, retry_window) = (run.token(), journal::termination_time(start.spec.grace));
        let access = state::StateAccess { task: start.task.clone(), token, retry_window };
        let credential = self.credentials.issue(access, random_secret());
        let guard = StateAccessGuard { credentials: &self.credentials, token };
        let relay = self.service.relay_settings(&self.credentials, address.port());
        run.processes.guardian.prepare_state_relay(codec::encode(&relay).unwrap_or_default());
        let (user, password) = (&credential.username, &credential.password);
        let env = backend_http::env_for_run(Vec::new(), address, &start.task, user, password).into_iter().collect_map();
        let default = DefaultBackend::Cluster(SelectedBackend { backend: backend_http::backend(), env });
        Ok((backend::select(None, consul.as_ref(), &default), Some(guard)))
    }

    /// Returns the backend that a run would use, without the per-run credentials.
    pub(in crate::runner) fn backend_without_credentials(
        &self,
        configured_backend: Option<&Backend>,
        consul: Option<&ConsulAccess>,
    ) -> SelectedBackend {
        let default = if self.is_cluster_stored {
            DefaultBackend::Cluster(SelectedBackend { backend: backend_http::backend(), ..SelectedBackend::default() })
        } else {
            consul.cloned().map_or(DefaultBackend::Local, DefaultBackend::Consul)
        };
        backend::select(configured_backend, consul, &default)
    }

    /// Returns Terraform's current settings for connecting to the agent's Consul.
    pub(in crate::runner) fn current_consul(&self) -> Option<ConsulAccess> {
        let access = self.consul.clone()?;
        let current = self.secrets.consul().map_or_default(consul::Client::credentials);
        // `access` may have credentials from the address.
        let token = if current.token.is_empty() { access.token } else { current.token };
        let is_token_stale = self.secrets.consul().is_some_and(consul::Client::is_token_stale);
        Some(ConsulAccess { token, is_token_stale, auth: current.auth.or(access.auth), ..access })
    }

    /// Returns the Consul settings for comparing runs, which do not change when credentials are rotated.
    pub(in crate::runner) fn stable_consul(&self) -> Option<ConsulAccess> {
        let access = self.consul.clone()?;
        let is_leased = self.secrets.consul().is_some_and(consul::Client::has_leased_credentials);
        Some(if is_leased { ConsulAccess { token: "".into(), auth: None, ..access } } else { access })
    }
}

/// Generates 128 random bits.
fn random_secret() -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for _ in 0..2 {
        hasher.update(uuid::Uuid::new_v4().as_bytes());
    }
    let mut secret = [0; 16];
    secret.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    secret
}
