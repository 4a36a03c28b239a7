//! The resources and outputs of a Terraform state: `GET /v1/cluster/state/{name}/resources`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, ChangeError, Request};
use quorate_base::runtime;
use quorate_cluster::collections::Sort as _;
use quorate_cluster::text::{Keep, truncate};
use quorate_core::access::Role;
use quorate_core::definition::spec::REDACTED;
use quorate_core::rollout::Outputs;
use quorate_core::state::file::{RootOutput, StateFile, StateListing};
use quorate_core::state::{StateResponse, StateService as _};
use tokio::sync::Semaphore;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::{form_pairs, parse_number};
use super::state;
use crate::bodies::{StateOutput, StateResource, StateResources};

/// Default and maximum number of resources in a response.
const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 10_000;
/// The maximum number of outputs per response, and the maximum bytes per value.
const OUTPUTS_MAX: usize = 1000;
const VALUE_MAX: usize = 4096;

/// Limits these requests to one state in memory at a time, because a state can be 128 MiB.
static READ_PERMITS: Semaphore = Semaphore::const_new(1);

/// The caller's query parameters and permissions.
struct ListOptions {
    search: String,
    limit: usize,
    /// An output may contain an unmarked secret, so values require the role that can read the whole state.
    can_see_values: bool,
    /// Strings to redact from addresses.
    secrets: Vec<String>,
}

pub(crate) async fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let Some(service) = &context.handle.state else {
        return Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, "this agent stores no Terraform state"));
    };
    let request = state::parse(call, state::get)?;
    let task = request.task.clone();
    let mut options = ListOptions {
        search: String::new(),
        limit: LIMIT_DEFAULT,
        can_see_values: context.roles.allows_task(Role::Admin, &task),
        secrets: unmarked_secrets(context, &task).await?,
    };
    for (key, value) in form_pairs(call.query) {
        match key.as_str() {
            "search" => options.search = value.to_lowercase(),
            "limit" => options.limit = LIMIT_MAX.min(parse_number("limit", &value)?),
            _ => {}
        }
    }
    let permit = READ_PERMITS.acquire().await;
    let content = match service.handle(request).await {
        StateResponse::Content { content, .. } => content,
        other => return Err(state::to_api_error(&other)),
    };
    let request_id = call.id();
    let listing_task = runtime::spawn_blocking(move || {
        let _permit = permit;
        StateFile::read(&content).listing().map(|state| body(&state, &options, request_id))
    });
    let listing = listing_task.await;
    let body =
        listing.map_err(|error| ApiError::conflict(format!("the state of '{task}' cannot be listed: {error}")))?;
    Ok(json(StatusCode::OK, &body))
}

/// Returns the secrets in consumed outputs that Terraform does not mark as sensitive. The module may have used them as
/// resource keys.
async fn unmarked_secrets(context: &LeaderContext<'_>, task: &str) -> ApiResult<Vec<String>> {
    let Some(spec) = context.tasks.specs.get(task) else { return Ok(Vec::new()) };
    let upstream_tasks: Vec<_> = spec.output_dependencies().cloned().collect();
    let mut secrets: Vec<String> = Vec::new();
    for upstream in upstream_tasks {
        match context.handle.request(Request::ShowOutputs { task: upstream }).await {
            Ok(Outputs { unmarked, .. }) => secrets.extend(unmarked.into_values().flatten()),
            // That task has no outputs yet.
            Err(AgentRequestError::Rejected(ChangeError::Conflict(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // One secret may be a part of a longer one.
    secrets.stable_sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    Ok(secrets)
}

fn body(state: &StateListing<'_>, options: &ListOptions, request_id: String) -> StateResources {
    let (mut resources, mut matching, mut total) = (Vec::new(), 0, 0);
    for instance in state.instances() {
        total += 1;
        let address =
            options.secrets.iter().fold(instance.address, |address, secret| address.replace(secret, REDACTED));
        if address.to_lowercase().contains(&options.search) {
            matching += 1;
            if resources.len() < options.limit {
                let (kind, status) = (instance.kind.to_owned(), instance.status.map(str::to_owned));
                resources.push(StateResource { address, kind, status });
            }
        }
    }
    let output = |(name, output): (&String, &RootOutput<'_>)| {
        let value = output.value().filter(|_| options.can_see_values);
        StateOutput {
            name: name.clone(),
            sensitive: output.sensitive,
            value: value.map(|text| truncate(text, VALUE_MAX, Keep::Start).to_owned()),
            truncated: value.is_some_and(|text| text.len() > VALUE_MAX),
        }
    };
    let outputs = state.outputs.iter().take(OUTPUTS_MAX).map(output).collect();
    StateResources { resources, matching, total, outputs, request_id }
}
