//! Generates `docs/api.md` from the OpenAPI document and the required roles.

mod responses;

use std::fmt::Write as _;

use quorate_core::access::{OPEN_BY_DEFAULT, OPENABLE_PATHS, Scope};
use serde_json::{Map, Value};
use test_support::generated;

use self::responses::Responses;
use super::{Operation, openapi};
use crate::bodies::ErrorCode;

const PAGE_HEADER: &str = "\
# The HTTP API

Every path works on every agent. Followers forward requests that only the leader can handle (with `follower_requests = \"redirect\"`, they return the
leader's identity instead). `/v1` extends the Consul-Terraform-Sync API; [cts-differences.md](cts-differences.md) lists the differences.
Every agent serves `/openapi.json`, which describes all bodies ([`src/api/openapi.json`](../src/api/openapi.json)).

This page is generated from the code.

- **Role**: the [role](access.md#roles) that the caller needs. List endpoints only return the tasks that the caller may see, and only `admin` gets the values of variables.
  - *for the task*: the role must cover the task in the path.
  - *for all tasks*: the role must not be restricted to specific tasks.
  - *authenticated*: the anonymous permissions from `default` are not enough.
  - *open*: no role is required by default. *may be open*: the `open` setting can exempt the path.
- **Handled by**: the leader, or the agent that receives the request.
- Send write requests with `Content-Type: application/json`. `HEAD` works wherever `GET` does. So does `OPTIONS` on `/readyz`, `/leader` and `?require=healthy`, for HAProxy's default probe.
- Errors use the [CTS format](api-responses.md#error) with an added [code](#error-codes): `{\"error\": {\"message\": .., \"code\": ..}, \"request_id\": ..}`. `/leader` and unknown paths return plain text, and `/readyz` returns its reasons.

| request | role | handled by | description |
|---|---|---|---|
";

fn error_codes() -> String {
    let mut text = "\n## Error codes\n\nMessages may be reworded, but codes never change. \
         Later releases may add codes. Errors that CTS sends without `request_id` have no code.\
         \n\n| `error.code` | meaning |\n|---|---|\n"
        .to_owned();
    for (name, meaning) in ErrorCode::DESCRIBED {
        writeln!(text, "| `{name}` | {meaning} |").unwrap();
    }
    text
}

fn role(method: &str, path: &str) -> String {
    let permission = Operation::parse(method, path).required_permission();
    let scope = match permission.scope {
        Scope::Any => "",
        Scope::Task(_) => " for the task",
        Scope::Global => " for all tasks",
    };
    let identity_note = if permission.requires_identity { ", authenticated" } else { "" };
    let open_note = match path {
        _ if OPEN_BY_DEFAULT.contains(&path) => "; open",
        _ if OPENABLE_PATHS.contains(&path) => "; may be open",
        _ => "",
    };
    format!("{}{scope}{identity_note}{open_note}", permission.role)
}

fn operations(document: &Value) -> Vec<(String, &String, &Map<String, Value>)> {
    let mut entries = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            entries.push((method.to_uppercase(), path, operation.as_object().unwrap()));
        }
    }
    entries.sort_by_key(|(_, path, _)| (*path).clone());
    entries
}

fn escaped(value: &Value) -> String {
    value.as_str().unwrap_or_default().replace('|', "\\|")
}

/// A query parameter with its description from the document.
fn parameter(document: &Value, parameter: &Value) -> Option<String> {
    let parameter = match parameter["$ref"].as_str() {
        Some(pointer) => document.pointer(pointer.trim_start_matches('#')).unwrap(),
        None => parameter,
    };
    if parameter["in"] != "query" {
        return None;
    }
    let values = parameter["schema"]["enum"].as_array();
    let values = values.into_iter().flatten().filter(|value| *value != "").map(|value| format!("`{}`", escaped(value)));
    let parts = [values.collect::<Vec<_>>().join(" or "), escaped(&parameter["description"])];
    let parts: Vec<String> = parts.into_iter().filter(|text| !text.is_empty()).collect();
    let details = if parts.is_empty() { String::new() } else { format!(": {}", parts.join(". ")) };
    Some(format!("- `?{}`{details}", escaped(&parameter["name"])))
}

fn statuses(operation: &Map<String, Value>) -> String {
    operation["responses"].as_object().unwrap().keys().cloned().collect::<Vec<_>>().join(" ")
}

#[test]
fn the_api_reference_page_is_up_to_date() {
    let document = openapi::document();
    let (mut table, mut details) = (PAGE_HEADER.to_owned(), String::new());
    let mut responses = Responses::default();
    for (method, path, operation) in operations(&document) {
        let handled_by = if Operation::parse(&method, path).route.requires_leader() { "leader" } else { "agent" };
        let role = role(&method, path);
        writeln!(table, "| `{method} {path}` | {role} | {handled_by} | {} |", escaped(&operation["summary"])).unwrap();
        writeln!(details, "\n### `{method} {path}`\n\n{}.", escaped(&operation["summary"])).unwrap();
        if let Some(description) = operation.get("description") {
            writeln!(details, "{}", escaped(description)).unwrap();
        }
        writeln!(details, "Response: {}. Status codes: {}.", responses.links(operation), statuses(operation)).unwrap();
        if let Some(audit) = Operation::parse(&method, path).audit() {
            writeln!(details, "Audit action: `{}`.", audit.action).unwrap();
        }
        let parameters = operation.get("parameters").and_then(Value::as_array).into_iter().flatten();
        let parameters: Vec<String> = parameters.filter_map(|definition| parameter(&document, definition)).collect();
        if !parameters.is_empty() {
            writeln!(details, "\n{}", parameters.join("\n")).unwrap();
        }
    }
    generated::check(&format!("docs/{}", responses::PAGE), &responses.page(&document));
    generated::check("docs/api.md", &format!("{table}{}\n## Endpoints\n{details}", error_codes()));
}
