//! Executes runs, locally or on another member, and stores their Terraform state, logs, plans, events and traces.

pub mod delegation;
pub mod logs;
pub mod plans;
pub mod revisions;
pub mod runner;
pub mod state;
pub mod traces;

use futures_util::future::BoxFuture;
use quorate_source::consul;
use quorate_source::vault::{self, Lease};
use quorate_terraform::template::files::{FileInputs, RenderedFiles};
use quorate_terraform::template::{RenderError, RenderedTemplates, RunTemplates, TextLocation};

/// Resolves a run's secrets from files, the environment and Vault. Implemented by a crate with access to all three.
pub trait Secrets: std::fmt::Debug + Send + Sync {
    /// Renders the templates in a run's strings.
    fn render<'a>(&'a self, templates: &'a RunTemplates) -> BoxFuture<'a, Result<RunValues, RenderError>>;

    /// Renders a task's `template` blocks.
    fn render_files(&self, inputs: FileInputs) -> BoxFuture<'_, Result<RenderedFiles, RenderError>>;

    /// Whether a template that uses Vault failed at startup or for a run, and has not been rendered since.
    fn has_failed(&self, template: &str) -> bool;

    /// Whether that failure was a request to Vault, rather than an error in another template of the same run.
    fn has_vault_error(&self, template: &str) -> bool;

    /// Renders one template, and discards its value and leases.
    fn try_render<'a>(&'a self, template: &'a (TextLocation, String)) -> BoxFuture<'a, Result<(), RenderError>>;

    /// Returns the Consul client, if the agent has one.
    fn consul(&self) -> Option<&consul::Client>;

    /// Returns the Vault client.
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

/// A run's resolved values.
#[derive(Debug)]
pub struct RunValues {
    /// The rendered strings.
    pub rendered: RenderedTemplates<RunTemplates>,
    /// The rendered strings with placeholders for dynamic secrets, for comparing runs. `None` without dynamic secrets.
    pub with_placeholders: Option<RunTemplates>,
    /// The leases of the dynamic secrets, which are revoked on drop.
    pub leases: RunLeases,
}

/// The leases of the dynamic secrets of one run.
#[derive(Debug, Default)]
pub struct RunLeases {
    /// Leases of secrets in module or environment variables, which the run may pass on to an application.
    pub variable_leases: Vec<Lease>,
    /// Leases of secrets that are only used to authenticate providers and the backend.
    pub auth_leases: Vec<Lease>,
}
