//! Compares the variables that a task passes to its module with those that a local module declares.
//!
//! Terraform reports the same errors, but only during a run. If a module file cannot be read or parsed, this check
//! reports nothing, and `module_syntax` or Terraform reports the cause.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{TaskSpec, Work};
use serde_json::Value;

use super::hcl::reader::{self, Content};
use super::inputs::builtin_variables;
use super::module_syntax::configuration_files;

/// The maximum size of a module file, in bytes.
const FILE_MAX: u64 = 1024 * 1024;

/// The variables that a module declares, by name.
type DeclaredVariables = BTreeMap<String, Declaration>;

/// A `variable` block.
struct Declaration {
    is_required: bool,
    /// The source text of the `type` argument.
    type_text: Option<String>,
}

/// Returns the source text of each variable's `type`. Empty if the module is not in a readable local directory.
pub fn declared_types(module: &str) -> BTreeMap<String, String> {
    let declared = local_path(module).and_then(|path| declared_variables(Path::new(path))).unwrap_or_default();
    declared.into_iter().filter_map(|(name, declaration)| Some((name, declaration.type_text?))).collect_map()
}

fn local_path(module: &str) -> Option<&str> {
    Some(module.trim_prefix("file://")).filter(|path| path.starts_with('/'))
}

/// Returns the mismatches that would fail every run of the task, as messages that start with the module. Empty if the
/// module is not in a local directory.
pub fn mismatches(task: &TaskSpec) -> Vec<String> {
    let Work::Terraform(work) = &task.work else { return Vec::new() };
    let Some(path) = local_path(&work.module) else { return Vec::new() };
    let Some(declared) = declared_variables(Path::new(path)) else { return Vec::new() };
    let builtins = builtin_variables(task);
    let mut messages = Vec::new();
    for name in builtins.iter().filter(|name| !declared.contains_key(**name)) {
        let note = if *name == "services" { ", which every module gets" } else { "" };
        messages.push(format!(
            "module {path} does not declare the variable {name:?}{note}; add this line to it: variable {name:?} {{ type \
             = any }}"
        ));
    }
    for name in work.variables.keys().filter(|name| !declared.contains_key(*name)) {
        messages.push(format!("module {path} does not declare the variable {name:?}, which the task sets"));
    }
    let is_set = |name: &str| builtins.contains(name) || work.variables.contains_key(name);
    for (name, _) in declared.iter().filter(|(name, declaration)| declaration.is_required && !is_set(name)) {
        messages.push(format!("module {path} needs the variable {name:?}, which the task does not set"));
    }
    messages
}

/// Returns a module's variables, or `None` if the directory is not a module or has an unreadable file.
fn declared_variables(dir: &Path) -> Option<DeclaredVariables> {
    let mut declared = DeclaredVariables::new();
    let files = configuration_files(dir);
    for path in &files {
        let is_json = path.extension().is_some_and(|extension| extension == "json");
        if path.metadata().ok()?.len() > FILE_MAX {
            return None;
        }
        let text = std::fs::read_to_string(path).ok()?;
        let variables = if is_json { from_json(&text)? } else { from_hcl(&text)? };
        let is_override = path.file_name()?.to_string_lossy().contains("override.t");
        for (name, Declaration { is_required, type_text }) in variables {
            // An override file may add a default or replace the type.
            let merged = declared.entry(name).or_insert(Declaration { is_required, type_text: None });
            merged.is_required &= is_required;
            if type_text.is_some() && (is_override || merged.type_text.is_none()) {
                merged.type_text = type_text;
            }
        }
    }
    (!files.is_empty()).then_some(declared)
}

fn from_hcl(text: &str) -> Option<DeclaredVariables> {
    let variables = reader::parse_file(text).ok()?.into_iter().filter(|item| item.name == "variable");
    variables
        .map(|item| {
            let Content::Block(labels, body) = item.content else { return None };
            let type_text = body.iter().find_map(|item| match &item.content {
                Content::Attribute(value) if item.name == "type" => Some(text[value.range.clone()].to_owned()),
                Content::Attribute(_) | Content::Block(..) => None,
            });
            let is_required = body.iter().all(|item| item.name != "default");
            Some((labels.into_iter().next()?, Declaration { is_required, type_text }))
        })
        .collect()
}

/// Returns the variables declared in a JSON file, where blocks may be wrapped in lists.
fn from_json(text: &str) -> Option<DeclaredVariables> {
    fn add(value: &Value, declared: &mut DeclaredVariables) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| add(item, declared)),
            Value::Object(variables) => {
                for (name, body) in variables {
                    let type_text = argument(body, "type").and_then(Value::as_str).map(str::to_owned);
                    let is_required = argument(body, "default").is_none();
                    declared.insert(name.clone(), Declaration { is_required, type_text });
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    fn argument<'a>(body: &'a Value, name: &str) -> Option<&'a Value> {
        match body {
            Value::Array(items) => items.iter().find_map(|item| argument(item, name)),
            body => body.get(name),
        }
    }
    let mut declared = DeclaredVariables::new();
    add(&serde_json::from_str::<Value>(text).ok()?["variable"], &mut declared);
    Some(declared)
}

#[cfg(test)]
mod tests {
    use quorate_core::definition::spec::{Condition, TerraformWork};

    use super::*;

    #[test]
    fn a_variable_that_is_not_declared_is_found() {
        let none = check(&[("main.tf", "")], &[]);
        assert_eq!(none.len(), 2, "{none:?}");
        assert!(none[0].contains("does not declare the variable \"members\"; add this line"), "{none:?}");
        let services =
            "\"services\", which every module gets; add this line to it: variable \"services\" { type = any }";
        assert!(none[1].ends_with(services), "{none:?}");
        let both = "variable \"services\" {}\nvariable \"members\" {}\n";
        assert_eq!(check(&[("main.tf", both)], &[]), [""; 0]);
        let own = check(&[("main.tf", both)], &["zone"]);
        assert!(own.len() == 1 && own[0].ends_with("declare the variable \"zone\", which the task sets"), "{own:?}");
    }

    #[test]
    fn a_variable_that_must_be_set_is_found() {
        let text = "variable \"services\" {}\nvariable \"members\" {}\nvariable \"zone\" { type = string }\n\
                    variable \"size\" { default = 1 }\n";
        let found = check(&[("a.tf", text)], &[]);
        assert!(found.len() == 1 && found[0].contains("needs the variable \"zone\""), "{found:?}");
        assert_eq!(check(&[("a.tf", text)], &["zone"]), [""; 0]);
        let default = ("b_override.tf", "variable \"zone\" { default = null }");
        assert_eq!(check(&[("a.tf", text), default], &[]), [""; 0]);
    }

    #[test]
    fn variables_are_read_from_all_module_files() {
        let json = r#"{"variable": {"services": {}, "size": {"default": 1}}}"#;
        let list = r#"{"variable": [{"members": [{"type": "any"}]}]}"#;
        assert_eq!(check(&[("a.tf.json", json), ("b.tf.json", list), ("README.md", "{")], &[]), [""; 0]);
    }

    #[test]
    fn modules_with_complex_hcl_syntax_are_parsed() {
        let text = "\u{feff}locals {\n a = <<E\nE\n b = [for x in var.l[*].a : provider::p::f(x...) if !x.0]\n}\n\
                    variable services {\n type = map(object({ a = string }))\n}\nlocals {\n c = <<E\nx\nE\n}\n";
        let found = check(&[("a.tf", text)], &[]);
        assert!(found.len() == 1 && found[0].contains("declare the variable \"members\""), "{found:?}");
    }

    #[test]
    fn an_unreadable_module_is_left_to_terraform() {
        for files in [&[("main.tf", "variable {{")][..], &[("a.tf.json", "{")], &[("notes.txt", "")], &[]] {
            assert_eq!(check(files, &[]), [""; 0], "{files:?}");
        }
        assert_eq!(mismatches(&task("example/module/aws", &[])), [""; 0]);
    }

    /// The mismatches of a task with the members as input.
    fn check(files: &[(&str, &str)], variables: &[&str]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        mismatches(&task(dir.path().to_str().unwrap(), variables))
    }

    fn task(module: &str, variables: &[&str]) -> TaskSpec {
        let variables = variables.iter().map(|name| ((*name).to_owned(), "1".to_owned())).collect();
        let (module, version, providers) = (module.to_owned(), String::new(), Vec::new());
        let work = Work::Terraform(TerraformWork { module, version, providers, variables });
        let condition = Condition::Members { use_as_module_input: true };
        TaskSpec { condition, ..TaskSpec::new("t", work) }
    }
}
