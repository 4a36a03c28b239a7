//! Generates `docs/api-responses.md`, which lists the fields of every response body.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::{Map, Value};

use super::escaped;

pub(super) const PAGE: &str = "api-responses.md";

const PAGE_HEADER: &str = "\
# API response fields

Each [endpoint](api.md#endpoints) links to its response on this page, which is generated from the code. A field whose
name ends in `?` may be absent. Later releases may add fields.
";

/// The schemas that have been linked to, and therefore need a section.
#[derive(Default)]
pub(super) struct Responses(BTreeSet<String>);

impl Responses {
    /// Describes the responses of an operation, apart from the common error body.
    pub(super) fn links(&mut self, operation: &Map<String, Value>) -> String {
        let mut links = Vec::new();
        for (status, response) in entries(&operation["responses"]) {
            for (media_type, content) in entries(&response["content"]) {
                let link = match schema_name(&content["schema"]) {
                    Some(name) if name != "Error" => self.link(PAGE, name),
                    _ if status.starts_with('2') => format!("`{media_type}`"),
                    _ => continue,
                };
                if !links.contains(&link) {
                    links.push(link);
                }
            }
        }
        assert!(!links.is_empty(), "{} has no response", operation["operationId"]);
        links.join(" or ")
    }

    /// Returns the page, with the linked schemas and those that they refer to.
    pub(super) fn page(mut self, document: &Value) -> String {
        self.0.insert("Error".to_owned());
        loop {
            let (names, mut page) = (self.0.clone(), PAGE_HEADER.to_owned());
            for name in &names {
                let schema = &document["components"]["schemas"][name];
                let rows = self.rows("", schema);
                let content = if rows.is_empty() {
                    format!("Type: {}. {}", self.type_name(schema), description(schema))
                } else {
                    format!("| field | type | description |\n|---|---|---|\n{rows}")
                };
                writeln!(page, "\n## {name}\n\n{}", content.trim_end()).unwrap();
            }
            if names == self.0 {
                return page;
            }
        }
    }

    fn link(&mut self, page: &str, name: &str) -> String {
        self.0.insert(name.to_owned());
        format!("[{name}]({page}#{})", name.to_lowercase())
    }

    /// Returns a table row for each field, including those of nested objects that have no name.
    fn rows(&mut self, path: &str, schema: &Value) -> String {
        let mut rows = String::new();
        for (name, field) in entries(&schema["properties"]) {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            let mark = if items(&schema["required"]).any(|it| it == name) { "" } else { "?" };
            writeln!(rows, "| `{path}{mark}` | {} | {} |", self.type_name(field), description(field)).unwrap();
            rows += &self.rows(&path, field);
        }
        for (key, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            rows.extend(schema.get(key).map(|nested| self.rows(&format!("{path}{suffix}"), nested)));
        }
        rows.extend(alternatives(schema).map(|it| self.rows(path, it)));
        rows
    }

    fn type_name(&mut self, schema: &Value) -> String {
        if let Some(name) = schema_name(schema) {
            return self.link("", name);
        }
        let literals = items(&schema["enum"]).chain(schema.get("const"));
        let mut names: Vec<String> = literals.map(|it| format!("`{it}`")).collect();
        names.extend(alternatives(schema).map(|it| self.type_name(it)));
        if names.is_empty() {
            let (kinds, values) = (items(&schema["type"]).chain([&schema["type"]]), &schema["additionalProperties"]);
            names.extend(kinds.filter_map(Value::as_str).map(|kind| match kind {
                "array" => format!("list of {}", self.type_name(&schema["items"])),
                "object" if values.is_object() => format!("map of {}", self.type_name(values)),
                kind => kind.to_owned(),
            }));
        }
        if names.is_empty() { "any".to_owned() } else { names.join(" or ") }
    }
}

fn schema_name(schema: &Value) -> Option<&str> {
    let name = schema["$ref"].as_str()?.rsplit('/').next()?;
    // Only the request schema lists the fields of a task.
    Some(if name == "TaskBody" { "Task" } else { name })
}

fn description(schema: &Value) -> String {
    escaped(&schema["description"]).replace('\n', " ")
}

fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|key| items(&schema[key]))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
