//! The per-route documentation for `openapi.json`.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::bodies::TaskStatus;

/// Any JSON object.
pub(super) type Object = Map<String, Value>;

/// The status of tasks, by their names.
#[derive(JsonSchema)]
#[schemars(rename = "TaskStatuses")]
#[expect(dead_code, reason = "it only gives the map a name")]
pub(super) struct StatusByTask(BTreeMap<String, TaskStatus>);

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The documentation of one route in `openapi.json`.
#[derive(Default)]
pub(super) struct Description {
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) about: Option<&'static str>,
    pub(super) query: Vec<Value>,
    pub(super) request_body: Option<RequestBody>,
    pub(super) responses: Vec<ResponseDescription>,
    /// Statuses of shared errors, besides those that all routes of its kind have.
    pub(super) error_statuses: &'static [u16],
}

/// A request body.
pub(super) enum RequestBody {
    Required(SchemaFn),
    /// A typed body that may be empty.
    Optional(SchemaFn),
    /// A schema of `bodies/schemas.json`.
    HandWritten(&'static str),
    /// A file.
    Bytes,
}

/// One status with its bodies.
pub(super) struct ResponseDescription {
    pub(super) status: u16,
    pub(super) text: &'static str,
    pub(super) json: Option<SchemaFn>,
    /// The media types of bodies that are text.
    pub(super) text_media_types: Vec<&'static str>,
}

/// `id` is the name of the operation in generated clients, so it never changes.
pub(super) fn describe(id: &'static str, summary: &'static str) -> Description {
    Description { id, summary, ..Description::default() }
}

impl Description {
    pub(super) fn about(self, text: &'static str) -> Self {
        Self { about: Some(text), ..self }
    }

    /// A query parameter.
    pub(super) fn query(mut self, name: &str, schema: Value, text: &str) -> Self {
        let mut parameter = json!({"name": name, "in": "query"});
        parameter["schema"] = schema;
        if !text.is_empty() {
            parameter["description"] = text.into();
        }
        self.query.push(parameter);
        self
    }

    pub(super) fn text(self, name: &str, text: &str) -> Self {
        self.query(name, json!({"type": "string"}), text)
    }

    pub(super) fn enum_param(self, name: &str, values: &[&str], text: &str) -> Self {
        self.query(name, json!({"type": "string", "enum": values}), text)
    }

    pub(super) fn flag(self, name: &str, text: &str) -> Self {
        self.enum_param(name, &["", "true", "false", "1", "0"], text)
    }

    /// Marks the last parameter as required.
    pub(super) fn required(mut self) -> Self {
        self.query.last_mut().unwrap()["required"] = true.into();
        self
    }

    /// Allows the last parameter to be empty.
    pub(super) fn may_be_empty(mut self) -> Self {
        self.query.last_mut().unwrap()["allowEmptyValue"] = true.into();
        self
    }

    pub(super) fn long_poll(self) -> Self {
        self.query("index", json!({"type": "integer", "minimum": 0}), "Wait until the index is higher than this.")
            .text("wait", "The maximum time to wait, such as 30s.")
    }

    pub(super) fn status_filter(self) -> Self {
        self.enum_param("include", &["events"], "")
            .text("status", "successful, errored, critical or unknown (case-insensitive).")
    }

    pub(super) fn run_mode(self) -> Self {
        self.enum_param("run", &["", "now", "inspect"], "now: run it and wait; inspect: only plan.")
    }

    pub(super) fn body<T: JsonSchema>(self) -> Self {
        Self { request_body: Some(RequestBody::Required(SchemaGenerator::subschema_for::<T>)), ..self }
    }

    pub(super) fn optional_body<T: JsonSchema>(self) -> Self {
        Self { request_body: Some(RequestBody::Optional(SchemaGenerator::subschema_for::<T>)), ..self }
    }

    pub(super) fn body_schema(self, schema: &'static str) -> Self {
        Self { request_body: Some(RequestBody::HandWritten(schema)), ..self }
    }

    pub(super) fn binary_body(self) -> Self {
        Self { request_body: Some(RequestBody::Bytes), ..self }
    }

    pub(super) fn restore_options(self) -> Self {
        self.flag("force", "Overwrite existing states, and accept a snapshot with missing values.").query(
            "min_epoch",
            json!({"type": "integer", "minimum": 0}),
            "The minimum epoch after the restore.",
        )
    }

    pub(super) fn responds_with_bytes(mut self, status: u16, text: &'static str) -> Self {
        self.responses.push(ResponseDescription {
            status,
            text,
            json: None,
            text_media_types: vec!["application/octet-stream"],
        });
        self
    }

    pub(super) fn ok<T: JsonSchema>(self) -> Self {
        self.responds::<T>(200, "Done.")
    }

    pub(super) fn responds<T: JsonSchema>(mut self, status: u16, text: &'static str) -> Self {
        self.responses.push(ResponseDescription {
            status,
            text,
            json: Some(SchemaGenerator::subschema_for::<T>),
            text_media_types: Vec::new(),
        });
        self
    }

    pub(super) fn responds_with_text(mut self, status: u16, text: &'static str) -> Self {
        self.responses.push(ResponseDescription { status, text, json: None, text_media_types: vec!["text/plain"] });
        self
    }

    /// The last response may also be text of this media type.
    pub(super) fn or_text(mut self, media_type: &'static str) -> Self {
        self.responses.last_mut().unwrap().text_media_types.push(media_type);
        self
    }

    pub(super) fn errors(self, statuses: &'static [u16]) -> Self {
        Self { error_statuses: statuses, ..self }
    }
}
