//! Fetches the data for `status`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::attention::{self, AttentionInputs};
use quorate_api::bodies::{
    AttentionBody, Cluster, ClusterTasksBody, ErrorCode, MemberHealthBody, ProblemBody, States, TasksResponse,
};
use quorate_api::endpoints::{GET_ATTENTION, GET_CLUSTER, GET_CLUSTER_TASKS, GET_STATES, GET_TASKS};
use quorate_base::clock;
use serde_json::{Map, Value, json};

use crate::cli::client::Client;
use crate::cli::client_error::ClientError;

/// The task refresh interval for `-watch`, because the long poll returns only on cluster changes.
const WATCH_WAIT: &str = "2s";
/// How long a new leader may take to load the tasks before `status` reports it as unresponsive.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(2);
const NEW_LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What `status` shows.
pub(super) struct Report {
    /// The cluster status, including member health.
    pub(super) cluster: Cluster,
    /// The tasks, or `None` if they are unavailable. `problems` then contains the reason.
    pub(super) tasks: Option<ClusterTasksBody>,
    pub(super) problems: Vec<ProblemBody>,
    /// The output of `-json`.
    pub(super) json: Value,
}

impl Report {
    /// Whether there is a leader, but the tasks did not come from it.
    fn is_waiting_for_leader(&self) -> bool {
        self.cluster.leader.is_some() && self.tasks.as_ref().is_some_and(|tasks| tasks.stale_since.is_some())
    }
}

/// Fetches the report. With an `index`, first waits briefly for the cluster to change.
pub(super) fn fetch(client: &Client, index: Option<u64>) -> Result<Report, ClientError> {
    let deadline = clock::now().mono + NEW_LEADER_WAIT;
    let mut report = fetch_once(client, index)?;
    // `-watch` refreshes soon anyway.
    while index.is_none() && report.is_waiting_for_leader() && clock::now().mono < deadline {
        std::thread::sleep(NEW_LEADER_POLL_INTERVAL);
        let Ok(newer_report) = fetch_once(client, None) else { break };
        report = newer_report;
    }
    Ok(report)
}

fn fetch_once(client: &Client, index: Option<u64>) -> Result<Report, ClientError> {
    let endpoint = GET_CLUSTER.with_optional("index", index).with_optional("wait", index.and(Some(WATCH_WAIT)));
    client.with_cluster_view(endpoint, |cluster_json| build_report(client, &cluster_json))
}

fn build_report(client: &Client, cluster_json: &Value) -> Result<Report, ClientError> {
    let mut cluster: Cluster = client.deserialize(cluster_json)?;
    let full_cluster = client.fetch::<Cluster>(GET_CLUSTER.with("full", true)).ok();
    let vitals = full_cluster.and_then(|full_cluster| full_cluster.details).map_or_default(|details| details.vitals);
    if let Some(details) = &mut cluster.details {
        details.vitals.clone_from(&vitals);
    }
    let response = client.call(GET_CLUSTER_TASKS);
    let tasks = match &response {
        Ok(value) => client.deserialize::<ClusterTasksBody>(value).map_err(|error| error.to_string()),
        Err(error) if error.has_code(ErrorCode::NoLeader) && cluster.leader.is_none() => {
            Err(attention::NO_LEADER.to_owned())
        }
        Err(ClientError::Api { message, .. }) => Err(message.clone()),
        Err(error) => Err(error.to_string()),
    };
    // Agents that store no Terraform state reject this request.
    let states = client.fetch::<States>(GET_STATES).map_or_default(|response| response.states);
    let inputs = AttentionInputs {
        cluster: &cluster,
        tasks: tasks.as_ref().map_err(String::as_str),
        states: Ok(&states),
        definitions: &[],
    };
    let problems = fetch_problems(client, inputs);
    let json = json!({
        "cluster": cluster_json,
        "tasks": response.as_ref().ok(),
        "tasks_error": response.as_ref().err().map(ToString::to_string),
        "set_aside": states.iter().flat_map(|state| &state.errored).collect::<Vec<_>>(),
        "differing_copies": field_by_agent(&vitals, "differing_copies"),
        "terraform_too_old_for": field_by_agent(&vitals, "terraform_too_old_for"),
        "standby": super::standby::reports_by_agent(&cluster),
        "states_without_task": attention::states_without_task(&states, tasks.as_ref().ok()),
        "cannot_work": field_by_agent(&vitals, "cannot_work"),
        "problems": problems,
    });
    Ok(Report { cluster, tasks: tasks.ok(), problems, json })
}

/// Fetches the problem list. Computes it locally if the leader just failed to respond, because the agent would wait
/// for the leader again.
fn fetch_problems(client: &Client, inputs: AttentionInputs<'_>) -> Vec<ProblemBody> {
    if let Ok(tasks) = inputs.tasks
        && tasks.stale_since.is_none()
        && let Ok(list) = client.fetch::<AttentionBody>(GET_ATTENTION)
    {
        return list.problems;
    }
    let definitions = if attention::needs_definitions(inputs.cluster) {
        client.fetch::<TasksResponse>(GET_TASKS).map_or_default(|response| response.tasks)
    } else {
        Vec::new()
    };
    attention::problems(AttentionInputs { definitions: &definitions, ..inputs }, clock::wall())
}

/// Extracts one health field from each member that reports it.
fn field_by_agent(vitals: &BTreeMap<String, MemberHealthBody>, field: &str) -> Map<String, Value> {
    vitals.iter().filter_map(|(id, health)| Some((id.clone(), json!(health).get(field)?.clone()))).collect()
}
