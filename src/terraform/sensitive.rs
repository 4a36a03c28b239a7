//! Finds the outputs that a module declares `sensitive`, and hides the values of variables for display.

use std::collections::BTreeMap;

use quorate_core::definition::spec::REDACTED;
use serde_json::Value;

use super::hcl::reader::{self, Content, Item};
use super::template::is_template_variable;

/// Reduces an API task object to what a reader may see: no values of variables, no text of a template, and no
/// arguments of its command.
pub fn hide_values(task: &mut Value) {
    hide_variables(task, |_| true);
    let hide_arguments = |block: &mut Value| {
        if let Some(Value::Array(command)) = block.get_mut("command") {
            command.truncate(1);
        }
    };
    hide_arguments(task);
    for template in task.get_mut("template").and_then(Value::as_array_mut).into_iter().flatten() {
        template["contents"] = REDACTED.into();
        hide_arguments(template);
    }
}

/// Redacts the values of the selected variables in an API task object. A template stays, because it only refers to a
/// secret.
pub fn hide_variables(task: &mut Value, is_hidden: impl Fn(&str) -> bool) {
    for (name, value) in task.get_mut("variables").and_then(Value::as_object_mut).into_iter().flatten() {
        if is_hidden(name) && !value.as_str().is_some_and(is_template_variable) {
            *value = REDACTED.into();
        }
    }
}

/// Returns the names of the `output` blocks in these files and whether each is sensitive, or `None` if a file cannot be
/// parsed.
pub(super) fn declared_outputs(files: &[(Vec<u8>, Vec<u8>)]) -> Option<BTreeMap<String, bool>> {
    let mut declared = BTreeMap::new();
    for (name, content) in files.iter().filter(|(name, _)| !name.starts_with(b".")) {
        let blocks: Vec<(String, bool)> = if name.ends_with(b".json") {
            from_json(&serde_json::from_slice(content).ok()?)
        } else {
            let items = reader::parse_file(str::from_utf8(content).ok()?).ok()?.into_iter();
            items.filter(|item| item.name == "output").filter_map(from_hcl).collect()
        };
        // An override file may redeclare a block.
        for (name, is_sensitive) in blocks {
            *declared.entry(name).or_default() |= is_sensitive;
        }
    }
    Some(declared)
}

fn from_hcl(item: Item) -> Option<(String, bool)> {
    let Content::Block(labels, body) = item.content else { return None };
    let is_false = |it: &Item| matches!(&it.content, Content::Attribute(it) if it.value == Some(Value::Bool(false)));
    Some((labels.into_iter().next()?, body.iter().any(|it| it.name == "sensitive" && !is_false(it))))
}

fn from_json(file: &Value) -> Vec<(String, bool)> {
    /// Each level of a block may be a list of objects.
    fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
        value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice)
            .iter()
            .filter_map(Value::as_object)
            .flatten()
    }
    let blocks = fields(file).filter(|(kind, _)| *kind == "output").flat_map(|(_, blocks)| fields(blocks));
    let is_sensitive = |body| fields(body).any(|(key, value)| key == "sensitive" && *value != false);
    blocks.map(|(name, body)| (name.clone(), is_sensitive(body))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn literal_values_are_hidden_and_references_stay() {
        let reference = "{{ env \"PSK\" }}";
        let constant = "\"{{ env `PSK` }}\"";
        let mut task = json!({"variables": {"a": "\"x\"", "b": 7, "c": reference, "d": constant, "shown": "1"}});
        hide_variables(&mut task, |name| name != "shown");
        let expected = json!({"a": REDACTED, "b": REDACTED, "c": reference, "d": REDACTED, "shown": "1"});
        assert_eq!(task["variables"], expected);
        let mut command = json!({"name": "t"});
        hide_variables(&mut command, |_| true);
        assert_eq!(command, json!({"name": "t"}));
    }
}
