//! Carries out runs, here or on another member, and stores what they leave: Terraform state, logs, plans, events and traces.

pub mod delegation;
pub mod logs;
pub mod plans;
pub mod revisions;
pub mod runner;
pub mod state;
pub mod traces;

use futures_util::future::BoxFuture;
use quorate_source::consul::settings::Credentials;
use quorate_source::vault::{self, Lease};
use quorate_terraform::template::{DynamicError, Filled, RunTexts};

/// Fills in the secrets of a run from files, the environment and Vault. Implemented where all of these are known.
pub trait Secrets: std::fmt::Debug + Send + Sync {
    /// Replaces the templates in the texts of one run.
    fn fill<'a>(&'a self, texts: &'a RunTexts) -> BoxFuture<'a, Result<RunValues, DynamicError>>;

    /// The agent's present credentials for Consul, if Vault replaces them from time to time.
    fn leased_for_consul(&self) -> Option<Credentials>;

    /// The client that reads from Vault.
    fn vault(&self) -> Result<vault::Client, NoVaultClient>;
}

/// Why this agent has no Vault client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoVaultClient {
    /// Vault is not configured.
    #[error("there is no `vault` block")]
    NotConfigured,
    /// The client could not be created when the agent started.
    #[error("{0}")]
    Failed(String),
}

/// The values of one run.
#[derive(Debug)]
pub struct RunValues {
    /// Its texts.
    pub filled: Filled<RunTexts>,
    /// The same with placeholders for dynamic secrets, for comparing runs. `None`: it has no such secrets.
    pub stable: Option<RunTexts>,
    /// The leases of those secrets. They are revoked when they are dropped.
    pub leases: RunLeases,
}

/// The leases of the dynamic secrets of one run.
#[derive(Debug, Default)]
pub struct RunLeases {
    /// Of secrets in variables of the module or the environment, which the run may pass on to an application.
    pub of_variables: Vec<Lease>,
    /// Of secrets with which only providers and the backend log in.
    pub of_logins: Vec<Lease>,
}
