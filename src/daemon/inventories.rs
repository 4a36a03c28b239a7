//! Polls each inventory once without an agent, for `config check -poll-inventories`.

use std::sync::Arc;

use quorate_config::{Finding, Settings};
use quorate_core::definition::Query;
use quorate_run::runner::{Environment, SecretVariables, lister};
use quorate_source::inventory::{InstanceList, Selection, ServiceIndex};

use super::env;
use super::providers::{self, RunTemplateRenderer, TemplateClients};
use super::start_problem::StartProblem;

/// Returns a note for each inventory that responds, and an error for each one that fails.
pub fn poll(settings: &Settings) -> Vec<Finding> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(poll_all(settings.clone())));
    result.unwrap_or_else(|error| vec![StartProblem::error(format!("no inventory was polled: {error}")).finding()])
}

async fn poll_all(mut settings: Settings) -> Result<Vec<Finding>, Box<dyn std::error::Error>> {
    // Skip reading provider secrets.
    settings.terraform = quorate_terraform::Settings::default();
    let clients = TemplateClients::connect(&settings.sources).await;
    let (settings, clients) = providers::render_at_startup(settings, &env::utf8_vars(), clients).await?;
    let environment = Environment {
        agent_env: env::all(),
        agent_secrets: settings.metadata.env_names.agent_secrets.clone(),
        secret_variables: SecretVariables::new(&env::all(), settings.metadata.env_names.all()),
        run_env: settings.runs.env.clone(),
        resolver: Arc::new(RunTemplateRenderer::new(env::utf8_vars(), clients)),
    };
    let mut all_findings = Vec::new();
    for inventory in &settings.sources.inventories {
        let name = &inventory.name;
        match lister(inventory, environment.clone(), std::env::current_exe()?).list(None).await {
            Ok(response) => {
                all_findings.extend(findings(name, &response.list));
                all_findings.extend(filter_results(name, &response.list, &settings));
            }
            Err(failure) => all_findings.push(StartProblem::error(format!("inventory {name:?}: {failure}")).finding()),
        }
    }
    Ok(all_findings)
}

fn findings(name: &str, response: &InstanceList) -> Vec<Finding> {
    let count = response.instances.len();
    let skipped_note = response
        .skipped
        .first()
        .map(|first| format!(", and skips {}, such as {:?}: {}", response.skipped.len(), first.entry, first.reason));
    let plural = if count == 1 { "" } else { "s" };
    let text = format!("inventory {name:?} lists {count} instance{plural}{}", skipped_note.unwrap_or_default());
    let warnings =
        response.warnings.iter().map(|it| StartProblem::warning(format!("inventory {name:?}: {it}")).finding());
    warnings.chain([Finding { severity: "note", ..StartProblem::warning(text).finding() }]).collect()
}

/// Reports how many of an inventory's instances each task's filter selects.
fn filter_results(name: &str, response: &InstanceList, settings: &Settings) -> Vec<Finding> {
    let index = ServiceIndex::new(&response.instances);
    let mut notes = Vec::new();
    for task in &settings.tasks {
        for query in task.queries() {
            if let Query::Inventory(inventory_query) = &query
                && inventory_query.inventory == name
                && !inventory_query.filter.is_empty()
                && let Ok(selection) = Selection::new(inventory_query)
            {
                let count = selection.select(&index).len();
                let plural = if count == 1 { "" } else { "s" };
                let text =
                    format!("task \"{}\" gets {count} instance{plural} from inventory {name:?} for {query}", task.name);
                notes.push(Finding { severity: "note", ..StartProblem::warning(text).finding() });
            }
        }
    }
    notes
}
