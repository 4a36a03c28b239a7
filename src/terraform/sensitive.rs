//! Finds what a module declares `sensitive`, and hides the values of variables for display.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::REDACTED;
use serde_json::Value;

use super::hcl::reader::{self, Content, Item};
use super::initialized::is_configuration;
use super::revision::packed_configuration;
use super::template::is_template_variable;

/// Redacts the values of the selected variables in an API task object. A template stays, because it only refers to a
/// secret.
pub fn hide_variables(task: &mut Value, is_hidden: impl Fn(&str) -> bool) {
    for (name, value) in task.get_mut("variables").and_then(Value::as_object_mut).into_iter().flatten() {
        if is_hidden(name) && !value.as_str().is_some_and(is_template_variable) {
            *value = REDACTED.into();
        }
    }
}

/// Returns the variables that any module in a packed package declares sensitive, or `None` if that is unknown. Only
/// `init` can tell which directory of a downloaded package is the task's module.
pub fn packed_variables(archive_bytes: &[u8]) -> Option<BTreeSet<String>> {
    let texts = packed_configuration(archive_bytes).ok()?.into_iter().filter(|(path, _)| is_configuration(path));
    let with_file_name = |(path, text): (String, String)| Some((path.rsplit('/').next()?.into(), text.into_bytes()));
    let declared = declarations("variable", &texts.filter_map(with_file_name).collect::<Vec<_>>())?;
    Some(declared.into_iter().filter_map(|(name, is_sensitive)| is_sensitive.then_some(name)).collect_set())
}

/// Returns the names of the `variable` or `output` blocks in these files and whether each is sensitive, or `None` if a
/// file cannot be parsed.
pub(super) fn declarations(block_type: &str, files: &[(Vec<u8>, Vec<u8>)]) -> Option<BTreeMap<String, bool>> {
    let mut declared = BTreeMap::new();
    for (name, content) in files.iter().filter(|(name, _)| !name.starts_with(b".")) {
        let blocks: Vec<(String, bool)> = if name.ends_with(b".json") {
            from_json(block_type, &serde_json::from_slice(content).ok()?)
        } else {
            let items = reader::parse_file(str::from_utf8(content).ok()?).ok()?.into_iter();
            items.filter(|item| item.name == block_type).filter_map(from_hcl).collect()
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

fn from_json(block_type: &str, file: &Value) -> Vec<(String, bool)> {
    /// Each level of a block may be a list of objects.
    fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
        value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice)
            .iter()
            .filter_map(Value::as_object)
            .flatten()
    }
    let blocks = fields(file).filter(|(kind, _)| *kind == block_type).flat_map(|(_, blocks)| fields(blocks));
    let is_sensitive = |body| fields(body).any(|(key, value)| key == "sensitive" && *value != false);
    blocks.map(|(name, body)| (name.clone(), is_sensitive(body))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::revision::ModuleUpload;
    use super::*;

    fn sensitive_in(files: &[(&str, &str)]) -> Option<Vec<String>> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let upload = ModuleUpload::pack(dir.path().to_str().unwrap(), dir.path(), &[]).unwrap();
        packed_variables(&upload.archive).map(Vec::from_iter)
    }

    #[test]
    fn any_declaration_in_a_package_makes_a_variable_sensitive() {
        let main = "variable \"a\" { sensitive = true }\nvariable \"b\" {}\nvariable \"plain\" { sensitive = false }\n\
                    output \"result\" {\n value = 1\n sensitive = true\n}\n";
        let files = [
            ("main.tf", main),
            ("override.tofu", "variable \"b\" { sensitive = true }"),
            ("more.tf.json", r#"{"variable": {"c": {"sensitive": true}}}"#),
            (".infra/edge/main.tf", "variable \"d\" { sensitive = true }"),
            ("pool.tftpl", "%{ for"),
        ];
        assert_eq!(sensitive_in(&files).unwrap(), ["a", "b", "c", "d"]);
        assert_eq!(sensitive_in(&[("main.tf", main), ("broken.tf", "variable {{")]), None);
        assert_eq!(packed_variables(b"not an archive"), None);
    }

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
