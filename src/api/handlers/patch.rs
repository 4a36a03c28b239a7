//! `PATCH /v1/tasks/{name}`: enable and disable a task.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, ChangeError, Plan, Request, RunMode};
use quorate_cluster::collections::Sort as _;
use quorate_core::task::TaskName;
use serde_json::Value;

use super::call::{Call, LeaderContext};
use super::cancel;
use super::error::{ApiError, ApiResult, json};
use super::query::values;
use crate::bodies::{PatchResponse, TrialPlan};

pub(crate) async fn patch(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let PatchParams { name, run, should_cancel, enabled } = PatchParams::parse(call).map_err(ApiError::into_plain)?;
    if !context.tasks.tasks.contains(&name) {
        return Err(ApiError::unknown_task(&name));
    }
    if serde_json::from_slice::<BTreeMap<String, bool>>(call.body).is_err() {
        tracing::warn!(task = %name, "'enabled' in the request is not a boolean and was interpreted as {enabled}; use true or false");
    }
    let request =
        call.apply_force_flag(Request::SetEnabled { caller: call.to_caller(), task: name.clone(), enabled, run });
    let plan: Option<Plan> =
        context.handle.request_without_timeout(request).await.map_err(|error| update_error(&name, error))?;
    if let Some(Plan { changes_present, text }) = plan {
        let inspect = Some(TrialPlan { plan: text, changes_present });
        return Ok(json(StatusCode::OK, &PatchResponse { inspect, ..PatchResponse::default() }));
    }
    let runs = cancel::cancel_if_requested(context.handle, call, &name, should_cancel && !enabled).await?;
    let warnings = if run == RunMode::Now { super::tasks::failed_service_warnings(context, &name) } else { Vec::new() };
    Ok(json(StatusCode::OK, &PatchResponse { inspect: None, warnings, runs }))
}

/// The parsed parameters of an update request.
struct PatchParams {
    name: TaskName,
    run: RunMode,
    should_cancel: bool,
    enabled: bool,
}

impl PatchParams {
    fn parse(call: &Call<'_>) -> ApiResult<Self> {
        let name = call.task()?;
        if name.is_empty() {
            return Err(ApiError::invalid("a task name is required: PATCH /v1/tasks/{name}"));
        }
        let run = run_mode(values(call.query, "run"))?;
        Ok(Self { name, run, should_cancel: call.flag("cancel")?, enabled: parse_enabled(call.body)? })
    }
}

/// Converts a failed update to the error message and status that CTS returns.
fn update_error(name: &str, error: AgentRequestError) -> ApiError {
    let status = match error {
        AgentRequestError::Rejected(ChangeError::Active(_) | ChangeError::Conflict(_) | ChangeError::Cancelled(_)) => {
            StatusCode::CONFLICT
        }
        AgentRequestError::Rejected(ChangeError::Exists(_) | ChangeError::Invalid(_) | ChangeError::Failed(_)) => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        _ => return error.into(),
    };
    let error = ApiError::from(error);
    ApiError::with_code(status, error.code(), format!("Error updating task '{name}'. {error}"))
}

/// Parses the case-insensitive `run` parameter, which may occur only once.
pub(crate) fn run_mode(mut runs: impl Iterator<Item = String>) -> ApiResult<RunMode> {
    let Some(run) = runs.next() else { return Ok(RunMode::Later) };
    if runs.next().is_some() {
        return Err(ApiError::invalid("cannot support more than one run query parameter"));
    }
    match run.to_ascii_lowercase().as_str() {
        "" => Ok(RunMode::Later),
        "now" => Ok(RunMode::Now),
        "inspect" => Ok(RunMode::Inspect),
        _ => Err(ApiError::invalid(format!(
            "unsupported run parameter value '{run}': only 'now' and 'inspect' are supported"
        ))),
    }
}

/// Parses a body of exactly `{"enabled": bool}`. As in CTS, the value is weakly typed and the key is case-insensitive.
pub(crate) fn parse_enabled(body: &[u8]) -> ApiResult<bool> {
    let body: Value = serde_json::from_slice(body)
        .map_err(|error| ApiError::invalid(format!("the request body is not valid JSON: {error}")))?;
    let Value::Object(fields) = body else {
        return Err(ApiError::invalid("the request body must be a JSON object such as {\"enabled\": true}"));
    };
    let enabled_field =
        fields.get_key_value("enabled").or_else(|| fields.iter().find(|(key, _)| key.eq_ignore_ascii_case("enabled")));
    let (enabled_key, value) = enabled_field.unzip();
    let mut unknown_keys: Vec<_> = fields.keys().filter(|key| Some(*key) != enabled_key).map(String::as_str).collect();
    if !unknown_keys.is_empty() {
        unknown_keys.stable_sort();
        return Err(ApiError::invalid(format!(
            "request body's JSON contains unsupported keys: {}",
            unknown_keys.join(", ")
        )));
    }
    let value = value.ok_or_else(|| ApiError::invalid("the request body is missing 'enabled'"))?;
    weak_bool(value).ok_or_else(|| ApiError::invalid(format!("'enabled' must be true or false, not {value}")))
}

fn weak_bool(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::Number(number) => Some(number.as_f64()? != 0.0),
        Value::String(text) => match text.as_str() {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
            "" | "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
            _ => None,
        },
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabled_is_weakly_typed() {
        for (body, enabled) in [
            (r#"{"enabled":true}"#, true),
            (r#"{"enabled":false}"#, false),
            (r#"{"enabled":"true"}"#, true),
            (r#"{"enabled":1}"#, true),
            (r#"{"enabled":0}"#, false),
        ] {
            assert_eq!(parse_enabled(body.as_bytes()), Ok(enabled), "{body}");
        }
    }

    #[test]
    fn other_bodies_are_refused() {
        let check = |body: &str, part: &str| {
            let text = parse_enabled(body.as_bytes()).unwrap_err().to_string();
            assert!(text.contains(part), "{body}: {text}");
        };
        check("", "not valid JSON");
        check("{", "not valid JSON");
        check("[]", "must be a JSON object");
        check(r#"{"Enabled":false,"enabled":true}"#, "unsupported keys: Enabled");
        check("{}", "is missing 'enabled'");
        check(r#"{"enabled":"yes"}"#, "must be true or false");
        check(r#"{"enabled":null}"#, "must be true or false");
        check(r#"{"zone":1,"enabled":true,"area":2}"#, "request body's JSON contains unsupported keys: area, zone");
    }

    #[test]
    fn the_run_parameter_rejects_unknown_and_repeated_values() {
        let mode = |runs: &[&str]| run_mode(runs.iter().map(|run| (*run).to_owned()));
        assert_eq!(mode(&[]), Ok(RunMode::Later));
        assert_eq!(mode(&["now"]), Ok(RunMode::Now));
        assert_eq!(mode(&["inspect"]), Ok(RunMode::Inspect));
        assert!(mode(&["later"]).is_err());
        assert!(mode(&["now", "inspect"]).is_err());
    }
}
