//! Converts between API task objects and task definitions.
//!
//! An object is parsed like a JSON configuration, so the same rules apply. API-specific forms (underscores, the buffer
//! period, multiple conditions) are normalized first.

mod hcl;
mod show;

use std::collections::BTreeMap;
use std::time::Duration;

pub use hcl::to_hcl;
use quorate_core::definition::duration;
use quorate_core::definition::spec::{Buffer, Condition, TaskSpec};
use serde_json::{Map, Value};
pub use show::to_object;
pub(super) use show::to_unredacted_object;

use super::diagnostic::{Diagnostics, Severity};
use super::json;
use super::object_context::ObjectContext;
use super::raw::RawRoot;
use super::raw::task::{CONDITIONS, INPUTS, RawTask};
use super::read::{Key, Spanned};
use super::resolve::{ConfigContext, TaskFormat, api_buffer, check_task_overlaps, one_task};
use super::span::{Format, SourceFile, Span};
use super::task_keys::api_fields;

/// Why JSON is not a valid task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The value is not an object.
    #[error("a task must be an object")]
    NotAnObject,
    /// A field is unknown, missing or invalid.
    #[error("{0}")]
    Field(String),
    /// The task sets a policy command.
    #[error("`command` in `policy` confines a task's runs, so only the agents' configuration files can set it")]
    PolicyCommand,
}

/// Converts an API task object to a task definition.
pub fn from_object(object: &Value, context: &ObjectContext) -> Result<TaskSpec, ObjectError> {
    parse(object, context).map(|task| task.spec)
}

/// A valid task object.
pub(super) struct ParsedTask {
    pub(super) spec: TaskSpec,
    pub(super) raw: RawTask,
    pub(super) warnings: Diagnostics,
}

pub(super) fn parse(object: &Value, context: &ObjectContext) -> Result<ParsedTask, ObjectError> {
    let Value::Object(fields) = object else { return Err(ObjectError::NotAnObject) };
    reject_unknown_keys(fields, &api_fields(), "task").map_err(ObjectError::Field)?;
    let mut fields = fields.clone();
    let buffer = buffer(fields.remove("buffer_period").as_ref()).map_err(ObjectError::Field)?;
    let [single, list] = ["condition", "conditions"].map(|key| fields.remove(key).unwrap_or_default());
    let conditions = condition_blocks(&single, &list).map_err(ObjectError::Field)?;
    fields.extend(conditions.map(|blocks| ("condition".to_owned(), blocks)));
    if let Some(input) = fields.remove("module_input") {
        fields.extend(
            input_blocks(&input).map_err(ObjectError::Field)?.map(|blocks| ("module_input".to_owned(), blocks)),
        );
    }
    let mut task = parse_as_config(&Value::Object(fields), context).map_err(ObjectError::Field)?;
    if !task.spec.run.review.policy.is_empty() {
        return Err(ObjectError::PolicyCommand);
    }
    if let (Some(task_buffer), false) = (buffer, matches!(task.spec.condition, Condition::Schedule { .. })) {
        task.spec.buffer = task_buffer;
        task.spec.run.has_written_buffer = task_buffer == Some(Buffer::DEFAULT);
    }
    Ok(task)
}

/// Parses a task in the configuration file format.
fn parse_as_config(task: &Value, context: &ObjectContext) -> Result<ParsedTask, String> {
    let file = SourceFile::new("task", task.to_string(), Format::Json);
    let object = json::parse(&file).map_err(|problem| problem.message)?;
    let mut problems = Diagnostics::default();
    let span = Span::new(&file, 0..0);
    let value = RawTask::from_object(&object, "task", &mut problems);
    let block = Spanned { value, span: span.clone(), key: span };
    let env = BTreeMap::new();
    let config_context = ConfigContext { env: &env, hostname: "", cwd: &context.cwd };
    let spec = one_task(&block, TaskFormat::Api, &RawRoot::default(), context, &config_context, &mut problems);
    check_task_overlaps(&block, &spec, &config_context, &mut problems);
    if !problems.has_errors() {
        return Ok(ParsedTask { spec, raw: block.value, warnings: problems });
    }
    let errors: Vec<String> = problems
        .into_sorted()
        .into_iter()
        .filter(|problem| problem.severity == Severity::Error)
        .map(|problem| {
            problem.help.map_or_else(|| problem.message.clone(), |help| format!("{} ({help})", problem.message))
        })
        .collect();
    Err(errors.join("; "))
}

/// Parses `buffer_period`. The outer `None` means unset, and the inner one means disabled.
#[expect(clippy::option_option, reason = "unset, disabled and enabled are distinct")]
fn buffer(value: Option<&Value>) -> Result<Option<Option<Buffer>>, String> {
    let Some(value) = value.filter(|value| !value.is_null()) else { return Ok(None) };
    let Value::Object(fields) = value else { return Err("`buffer_period` must be an object".to_owned()) };
    reject_unknown_keys(fields, &["enabled", "min", "max"], "buffer_period")?;
    if fields.is_empty() {
        return Ok(None);
    }
    let enabled = match fields.get("enabled") {
        None | Some(Value::Null) => None,
        Some(Value::Bool(enabled)) => Some(*enabled),
        Some(_) => return Err("`enabled` in `buffer_period` must be true or false".to_owned()),
    };
    let parse_bound = |name: &str| -> Result<Option<Duration>, String> {
        match fields.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => duration::parse(text).map(Some).map_err(|error| {
                format!("`{name}` {text:?} in `buffer_period` {error} (write it like \"5s\" or \"1m30s\")")
            }),
            Some(_) => Err(format!("`{name}` in `buffer_period` must be a string like \"5s\"")),
        }
    };
    Ok(Some(api_buffer(enabled, parse_bound("min")?, parse_bound("max")?)))
}

/// Combines `condition` and `conditions`. A response has both, so a request may repeat the first of the list.
fn condition_blocks(single: &Value, list: &Value) -> Result<Option<Value>, String> {
    let single = condition_block(single)?;
    let items = match list {
        Value::Array(items) if !items.is_empty() => items,
        Value::Array(_) | Value::Null => return Ok(single),
        _ => return Err("`conditions` must be a list".to_owned()),
    };
    let mut blocks = Vec::new();
    for (index, item) in items.iter().enumerate() {
        if item.as_object().is_none_or(|kinds| kinds.values().filter(|body| !body.is_null()).count() != 1) {
            return Err(format!(
                "`conditions[{index}]` must have exactly one key, such as `services`: use one item for each condition"
            ));
        }
        blocks.extend(condition_block(item)?);
    }
    if single.is_some_and(|single| blocks.first() != Some(&single)) {
        return Err("`condition` differs from `conditions[0]`: list every condition in `conditions`, and leave `condition` empty".to_owned());
    }
    Ok(Some(blocks.into()))
}

fn condition_block(value: &Value) -> Result<Option<Value>, String> {
    let Value::Object(fields) = value else {
        return if value.is_null() { Ok(None) } else { Err("`condition` must be an object".to_owned()) };
    };
    reject_unknown_keys(fields, &CONDITIONS.map(api_name), "condition")?;
    let with_body = |label: Key| Some((label, fields.get(&api_name(label)).filter(|body| !body.is_null())?));
    let mut blocks = CONDITIONS.into_iter().filter_map(with_body);
    let Some((label, body)) = blocks.next() else { return Ok(None) };
    if let Some((other, _)) = blocks.next() {
        let [first, second] = [label, other].map(api_name);
        return Err(format!("`condition` has both `{first}` and `{second}`: list each as an item of `conditions`"));
    }
    Ok(Some(Value::Object(Map::from_iter([(label.name.to_owned(), normalize_body(body)?)]))))
}

/// Returns the API's name for a type of condition or module input.
fn api_name(label: Key) -> String {
    label.name.replace('-', "_")
}

fn input_blocks(value: &Value) -> Result<Option<Value>, String> {
    let Value::Object(fields) = value else {
        return if value.is_null() { Ok(None) } else { Err("`module_input` must be an object".to_owned()) };
    };
    reject_unknown_keys(fields, &INPUTS.map(api_name), "module_input")?;
    let mut blocks = Map::new();
    for (name, body) in fields.iter().filter(|(_, body)| !body.is_null()) {
        blocks.insert(name.replace('_', "-"), normalize_body(body)?);
    }
    Ok((!blocks.is_empty()).then_some(Value::Object(blocks)))
}

/// Removes `regexp` if `names` has entries, and removes an empty `names`. Rejects `source_includes_var`, which only
/// configuration files may use.
fn normalize_body(body: &Value) -> Result<Value, String> {
    if body.get("source_includes_var").is_some() {
        return Err("unknown key `source_includes_var` (write `use_as_module_input`)".to_owned());
    }
    let mut body = body.clone();
    if let Some(fields) = body.as_object_mut() {
        match fields.get("names").and_then(Value::as_array) {
            Some(names) if names.is_empty() => drop(fields.shift_remove("names")),
            Some(_) => drop(fields.shift_remove("regexp")),
            None => {}
        }
    }
    Ok(body)
}

fn reject_unknown_keys(
    fields: &Map<String, Value>,
    valid_keys: &[impl AsRef<str>],
    block_name: &str,
) -> Result<(), String> {
    let valid_keys: Vec<&str> = valid_keys.iter().map(AsRef::as_ref).collect();
    let unknown: Vec<&str> = fields.keys().map(String::as_str).filter(|key| !valid_keys.contains(key)).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(format!("`{block_name}` has invalid keys: {} (known: {})", unknown.join(", "), valid_keys.join(", ")))
}

#[cfg(test)]
mod tests;
