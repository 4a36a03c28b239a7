//! Polls each inventory once without an agent, for `config check -poll-inventories`.

use std::sync::Arc;

use super::env;
use super::providers::{self, AtRun, TemplateClients};
use super::start_problem::StartProblem;
use crate::config::{Finding, Settings};
use crate::run::runner::{Environment, lister};

/// A note for each inventory that answers, and an error for each other one.
pub(crate) fn poll(settings: &Settings) -> Vec<Finding> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let found = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(poll_all(settings.clone())));
    found.unwrap_or_else(|error| vec![StartProblem::error(format!("no inventory was polled: {error}")).finding()])
}

async fn poll_all(mut settings: Settings) -> Result<Vec<Finding>, Box<dyn std::error::Error>> {
    // The secrets of providers are not read.
    settings.terraform = crate::terraform::Settings::default();
    let clients = TemplateClients::of(&settings.sources).await;
    let (settings, clients) = providers::fetched(settings, &env::texts(), clients).await?;
    let environment = Environment {
        own: env::all(),
        own_secrets: settings.metadata.env_names.own.clone(),
        run_env: settings.runs.env.clone(),
        fill_in: Arc::new(AtRun::new(&settings, env::texts(), clients)),
    };
    let mut found = Vec::new();
    for inventory in &settings.sources.inventories {
        let (name, program) = (&inventory.name, lister(inventory, environment.clone(), std::env::current_exe()?));
        found.push(match program.list().await {
            Ok(all) => {
                let text =
                    format!("inventory {name:?} lists {} instance{}", all.len(), if all.len() == 1 { "" } else { "s" });
                Finding { severity: "note", ..StartProblem::note(text).finding() }
            }
            Err(fault) => StartProblem::error(format!("inventory {name:?}: {fault}")).finding(),
        });
    }
    Ok(found)
}
