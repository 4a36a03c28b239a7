//! Generates `openapi.json` from the route table and the body types.
//!
//! The agent serves the checked-in file, so the binary contains neither the generator nor the descriptions.

use std::collections::{BTreeMap, BTreeSet};

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use test_support::generated;

use super::description::{Description, RequestBody, ResponseDescription};
use super::{Route, TABLE, descriptions};
use crate::bodies::Failure;
use crate::handlers::schema;

const SCHEMAS: &str = "/components/schemas";

/// The errors that routes share: status, name and meaning.
const ERRORS: &[(u16, &str, &str)] = &[
    (
        400,
        "BadRequest",
        "The request is invalid, or follower_requests = \"redirect\" is set and this agent is not the leader.",
    ),
    (401, "Unauthorized", "The token is missing or unknown. The message specifies what is required."),
    (403, "Forbidden", "The origin or host name is not allowed, or the caller is missing a role. See the message."),
    (404, "NotFound", "Not found."),
    (405, "NotLeading", "Not available without high availability, or with this method."),
    (408, "Timeout", "The request did not arrive in time."),
    (409, "Conflict", "The request conflicts with the current state. See the message."),
    (413, "TooLarge", "The request body is larger than allowed."),
    (423, "Locked", "A run holds the state lock."),
    (429, "TooManyAttempts", "Too many invalid tokens were sent from this address."),
    (500, "Failed", "The operation failed."),
    (501, "NotKept", "The cluster does not store Terraform state or keys."),
    (
        503,
        "NoLeader",
        "There is no leader, or this agent is not ready; see Retry-After. Without that header, the leader \
         was lost before it responded, and the outcome is unknown.",
    ),
    (504, "NoAnswer", "The leader did not respond in time; the outcome is unknown."),
];
/// The errors of every route.
const COMMON_ERRORS: [u16; 3] = [401, 403, 429];
/// Additional errors of every route that the leader handles.
const LEADER_ERRORS: [u16; 5] = [400, 408, 413, 503, 504];

/// The rows with a description.
pub(super) fn documented_routes() -> impl Iterator<Item = (Route, Description)> {
    TABLE.iter().zip(descriptions()).filter_map(|(route, description)| Some((*route, description?)))
}

/// The whole document.
pub(super) fn document() -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = SCHEMAS.into())
        .with_transform(RecursiveTransform(simplify));
    let mut request_schemas = settings.clone().for_deserialize().into_generator();
    let mut response_schemas = settings.for_serialize().into_generator();
    let mut paths = json!({});
    for (route, description) in documented_routes() {
        paths[route.path][route.method.to_lowercase()] =
            operation(&route, description, &mut request_schemas, &mut response_schemas);
    }
    let errors = errors(&mut response_schemas);
    let mut schemas: BTreeMap<String, Value> = serde_json::from_str(schema::HAND_WRITTEN).unwrap();
    for (name, schema) in
        request_schemas.take_definitions(true).into_iter().chain(response_schemas.take_definitions(true))
    {
        assert!(schemas.insert(name.clone(), schema).is_none(), "two schemas are called {name}");
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Quorate",
            "version": "1",
            "description": "The HTTP API of a Quorate agent. /v1 extends the Consul-Terraform-Sync API. Every path works on \
                 every agent; followers forward requests that only the leader can handle.",
            "license": {"name": "MPL-2.0"},
        },
        "servers": [{"url": "http://localhost:8558"}],
        "security": [{}, {"bearer": []}, {"consul": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": errors,
            "securitySchemes": {
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A token from `quorate token create`. Required if the configuration has an `access` block.",
                },
                "consul": {
                    "type": "apiKey",
                    "in": "header",
                    "name": "X-Consul-Token",
                    "description": "A Quorate token, sent in Consul's header.",
                },
            },
        },
    })
}

fn operation(
    route: &Route,
    description: Description,
    request_schemas: &mut SchemaGenerator,
    response_schemas: &mut SchemaGenerator,
) -> Value {
    let mut operation = json!({"operationId": description.id, "summary": description.summary});
    if let Some(about) = description.about {
        operation["description"] = about.into();
    }
    let parameters: Vec<Value> = path_parameter(route.path).into_iter().chain(description.query).collect();
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if let Some(request_body) = description.request_body {
        let media_type =
            if matches!(request_body, RequestBody::Bytes) { "application/octet-stream" } else { "application/json" };
        let is_required = !matches!(request_body, RequestBody::Optional(_));
        let schema = match request_body {
            RequestBody::Bytes => json!({"type": "string", "format": "binary"}),
            RequestBody::Required(schema) | RequestBody::Optional(schema) => schema(request_schemas).to_value(),
            RequestBody::HandWritten(name) => json!({"$ref": format!("#{SCHEMAS}/{name}")}),
        };
        operation["requestBody"] = json!({"required": is_required, "content": {media_type: {"schema": schema}}});
    }
    let leader_errors = LEADER_ERRORS.iter().filter(|_| route.requires_leader());
    let mut responses = BTreeMap::new();
    for status in COMMON_ERRORS.iter().chain(leader_errors).chain(description.error_statuses) {
        let (_, name, _) = ERRORS.iter().find(|(code, ..)| code == status).unwrap();
        responses.insert(*status, json!({"$ref": format!("#/components/responses/{name}")}));
    }
    responses.extend(
        description
            .responses
            .iter()
            .map(|response_doc| (response_doc.status, response(route, response_doc, response_schemas))),
    );
    operation["responses"] = json!(responses);
    operation
}

fn path_parameter(path: &str) -> Option<Value> {
    let (name, _) = path.split_once('{')?.1.split_once('}')?;
    let (schema, text) = match name {
        "name" => (json!({"type": "string"}), "Name of the task."),
        "run" => (json!({"type": "string", "format": "uuid"}), "The run ID, as in its event."),
        "inventory" => (json!({"type": "string"}), "Name of the inventory."),
        "instance" => (json!({"type": "string"}), "The instance ID, or ADDRESS[:PORT]."),
        "accessor" => (json!({"type": "string"}), "Accessor of the token."),
        other => panic!("the parameter {other} has no description"),
    };
    Some(json!({"name": name, "in": "path", "required": true, "schema": schema, "description": text}))
}

fn response(route: &Route, response_doc: &ResponseDescription, generator: &mut SchemaGenerator) -> Value {
    let mut response = json!({"description": response_doc.text});
    if route.may_be_stale() && response_doc.status == 200 {
        let stale_note =
            "If the X-Quorate-Stale header is set, there is no leader and this is the agent's last known data.";
        response["description"] = format!("{} {stale_note}", response_doc.text).into();
        response["headers"] = json!({
            "X-Quorate-Stale": {
                "schema": {"type": "string", "enum": ["true"]},
                "description": "There is no leader: this is this agent's own data.",
            },
            "X-Quorate-Stale-Since": {
                "schema": {"type": "string", "format": "date-time"},
                "description": "When the data was last known to be current.",
            },
            "Age": {"schema": {"type": "integer"}, "description": "The age of the data in seconds."},
        });
    }
    for media_type in &response_doc.text_media_types {
        response["content"][media_type] = json!({"schema": {"type": "string"}});
    }
    if let Some(schema) = response_doc.json {
        response["content"]["application/json"] = json!({"schema": schema(generator)});
    }
    response
}

/// The shared responses.
fn errors(generator: &mut SchemaGenerator) -> Value {
    let content = json!({"application/json": {"schema": generator.subschema_for::<Failure>()}});
    let mut errors = json!({});
    for (_, name, text) in ERRORS {
        errors[name] = json!({"description": text, "content": content});
    }
    errors["Unauthorized"]["headers"]["WWW-Authenticate"] =
        json!({"schema": {"type": "string"}, "description": "Bearer realm=\"quorate\""});
    errors["TooManyAttempts"]["headers"]["Retry-After"] = json!({"schema": {"type": "integer"}, "description": "Seconds until tokens from this address are accepted again."});
    errors["NoLeader"]["headers"]["Retry-After"] =
        json!({"schema": {"type": "integer", "minimum": 1}, "description": "Seconds."});
    errors
}

/// Rewrites a schema to describe the wire format rather than the Rust representation.
fn simplify(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    if schema.get("format").and_then(Value::as_str).is_some_and(|format| format.contains("int")) {
        schema.shift_remove("format");
    }
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    let mut required = schema.shift_remove("required").and_then(|it| it.as_array().cloned()).unwrap_or_default();
    for (name, field) in schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        let Some(field) = field.as_object_mut() else { continue };
        if field.shift_remove("default").is_some() {
            // A field with a default may be missing from a request, or from the response of the previous release.
            required.retain(|other| other != name);
        } else if !required.iter().any(|other| other == name) {
            remove_null(field);
        }
    }
    if !required.is_empty() {
        schema.insert("required".to_owned(), required.into());
    }
}

/// Removes `null` from the type of a field that is omitted when unset.
fn remove_null(field: &mut Map<String, Value>) {
    if let Some([kind, null]) = field.get("type").and_then(Value::as_array).map(Vec::as_slice)
        && null == "null"
    {
        field.insert("type".to_owned(), kind.clone());
    }
    if let Some([Value::Object(other), null]) = field.get("anyOf").and_then(Value::as_array).map(Vec::as_slice)
        && null["type"] == "null"
    {
        let other = other.clone();
        field.shift_remove("anyOf");
        field.extend(other);
    }
}

#[test]
fn the_openapi_reference_is_up_to_date() {
    generated::check("src/api/openapi.json", &format!("{:#}\n", document()));
}

#[test]
fn every_operation_has_a_unique_id_and_a_success_response() {
    let mut ids = BTreeSet::new();
    for (route, description) in documented_routes() {
        assert!(ids.insert(description.id), "{}: duplicate operation ID", description.id);
        assert!(description.responses.iter().any(|response| response.status < 300), "{}", route.path);
    }
}

#[test]
fn schemas_distinguish_required_nullable_and_optional_fields() {
    let task = &document()["components"]["schemas"]["ClusterTaskBody"];
    let required_and_type =
        |name: &str| (task["required"].as_array().unwrap().contains(&json!(name)), &task["properties"][name]["type"]);
    assert_eq!(required_and_type("next_run"), (true, &json!(["string", "null"])));
    assert_eq!(required_and_type("unplaced"), (false, &json!("string")));
    assert_eq!(required_and_type("obstacles"), (true, &json!("array")));
}
