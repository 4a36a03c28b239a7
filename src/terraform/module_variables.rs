//! Compares the variables that a task passes to its module with those that a local module declares.
//!
//! Terraform reports the same errors, but only during a run. If a module file cannot be read or parsed, this check
//! reports nothing, and `module_syntax` or Terraform reports the cause.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_core::definition::spec::{TaskSpec, Work};
use serde_json::Value;

use super::hcl::reader::{self, Content};
use super::inputs::builtin_variables;
use super::module_syntax::configuration_files;

/// The maximum size of a module file, in bytes.
const FILE_MAX: u64 = 1024 * 1024;

/// The variables that a module declares, and whether each must be set.
type DeclaredVariables = BTreeMap<String, bool>;

/// Returns the mismatches that would fail every run of the task, as messages that start with the module. Empty if the
/// module is not in a local directory.
pub fn mismatches(task: &TaskSpec) -> Vec<String> {
    let Work::Terraform(work) = &task.work else { return Vec::new() };
    let path = work.module.strip_prefix("file://").unwrap_or(&work.module);
    let Some(declared) = path.starts_with('/').then(|| declared_variables(Path::new(path))).flatten() else {
        return Vec::new();
    };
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
    for (name, _) in declared.iter().filter(|(name, is_required)| **is_required && !is_set(name)) {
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
        for (name, is_required) in variables {
            // An override file may add a default.
            declared.entry(name).and_modify(|existing| *existing &= is_required).or_insert(is_required);
        }
    }
    (!files.is_empty()).then_some(declared)
}

fn from_hcl(text: &str) -> Option<DeclaredVariables> {
    let variables = reader::parse_file(text).ok()?.into_iter().filter(|item| item.name == "variable");
    variables
        .map(|item| {
            let Content::Block(labels, body) = item.content else { return None };
            Some((labels.into_iter().next()?, body.iter().all(|item| item.name != "default")))
        })
        .collect()
}

/// Returns the variables declared in a JSON file, where blocks may be wrapped in lists.
fn from_json(text: &str) -> Option<DeclaredVariables> {
    fn add(value: &Value, declared: &mut DeclaredVariables) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| add(item, declared)),
            Value::Object(variables) => {
                declared.extend(variables.iter().map(|(name, body)| (name.clone(), !has_default(body))));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    fn has_default(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(has_default),
            value => value.get("default").is_some(),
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
