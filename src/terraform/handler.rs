//! Provider-specific steps that follow `apply`, as in CTS: PAN-OS commits its changes, and `fake-sync` is for tests.
//!
//! Like `apply`, a handler changes real resources, so the caller checks its lease first.

mod panos;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use panos::Panos;
use parking_lot::Mutex;
use quorate_core::definition::spec::TerraformWork;
use serde_json::Value;

use super::{Provider, Settings};

/// The number of commit retries, and the initial backoff, which doubles each time.
const RETRIES: u32 = 4;
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// An action that follows a task's apply.
#[derive(Debug)]
pub enum Handler {
    /// Commits on PAN-OS.
    Panos(Box<Panos>),
    /// A test handler that can be configured to fail.
    Fake {
        /// The provider's `name` argument.
        name: String,
        /// Whether the handler fails.
        fails: bool,
        /// Whether the first call succeeds regardless.
        succeeds_first: bool,
    },
}

/// The names of handlers that have been called in this process; for `success_first`.
#[derive(Debug, Default)]
pub struct CalledHandlers(Mutex<BTreeSet<String>>);

/// What is wrong with the provider arguments that a handler needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HandlerConfigError(String);

/// Why a handler failed after the apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HandlerFailure(String);

/// Returns the handlers for a task's providers, in order. `env` is the agent's environment, with the variables that
/// are set for the task's runs. Any error is a configuration error, and the task must be rejected.
pub fn for_task(
    settings: &Settings,
    work: &TerraformWork,
    env: &BTreeMap<String, String>,
) -> Result<Vec<Handler>, HandlerConfigError> {
    let providers = work.providers.iter().filter_map(|id| settings.provider(id));
    providers.filter_map(|provider| for_provider(provider, env).map_err(HandlerConfigError).transpose()).collect()
}

fn for_provider(provider: &Provider, env: &BTreeMap<String, String>) -> Result<Option<Handler>, String> {
    match provider.name.as_str() {
        "panos" => {
            let panos = Panos::new(provider, env)?;
            Ok(provider.flag("auto_commit").then(|| Handler::Panos(Box::new(panos))))
        }
        "fake-sync" => match provider.args.get("name").and_then(Value::as_str) {
            Some(name) if !name.is_empty() => Ok(Some(Handler::Fake {
                name: name.to_owned(),
                fails: provider.flag("err"),
                succeeds_first: provider.flag("success_first"),
            })),
            _ => Err("provider \"fake-sync\": `name` is missing".to_owned()),
        },
        _ => Ok(None),
    }
}

impl Handler {
    /// Runs the handler. `env` and `dir` are Terraform's environment and directory. An error makes the run fail.
    pub async fn run(
        &self,
        env: &[(String, String)],
        dir: &Path,
        called_handlers: &CalledHandlers,
    ) -> Result<(), HandlerFailure> {
        match self {
            Self::Panos(panos) => panos.commit(env, dir, RETRIES, INITIAL_BACKOFF).await.map_err(HandlerFailure),
            Self::Fake { name, fails, succeeds_first } => {
                let is_first_call = called_handlers.0.lock().insert(name.clone());
                if *fails && !(is_first_call && *succeeds_first) {
                    Err(HandlerFailure(format!("error {name}")))
                } else {
                    Ok(())
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
