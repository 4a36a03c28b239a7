//! Visits all strings that can be templates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::super::Settings;
use super::super::hcl::quoted;
use super::{RenderError, is_template, is_template_variable};

/// A string's location in the configuration, for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextLocation {
    /// The enclosing block, such as `terraform_provider "fw"` or `task "edge"`.
    pub block: String,
    /// The key within the block.
    pub key: String,
}

impl fmt::Display for TextLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, `{}`", self.block, self.key)
    }
}

/// A callback that inspects one string and may modify it. Returns an error if the string is invalid.
pub type Visit<'a> = dyn FnMut(&TextLocation, &mut String) -> Result<(), super::TemplateError> + 'a;

/// Data that contains strings that may be templates.
pub trait Templated: Clone {
    /// Visits every string that may be a template.
    fn visit_strings(&mut self, visit: &mut Visit<'_>) -> Result<(), RenderError>;
}

fn visit_string(location: &TextLocation, text: &mut String, visit: &mut Visit<'_>) -> Result<(), RenderError> {
    visit(location, text).map_err(|error| RenderError::Template(location.clone(), error.0))
}

fn visit_value(location: &TextLocation, value: &mut Value, visit: &mut Visit<'_>) -> Result<(), RenderError> {
    match value {
        Value::String(text) => visit_string(location, text, visit),
        Value::Array(items) => items.iter_mut().try_for_each(|item| visit_value(location, item, visit)),
        Value::Object(items) => items.values_mut().try_for_each(|item| visit_value(location, item, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}

/// A single string with its location.
impl Templated for (TextLocation, String) {
    fn visit_strings(&mut self, visit: &mut Visit<'_>) -> Result<(), RenderError> {
        visit_string(&self.0, &mut self.1, visit)
    }
}

/// Visits every string in the providers and the backend.
impl Templated for Settings {
    fn visit_strings(&mut self, visit: &mut Visit<'_>) -> Result<(), RenderError> {
        for provider in &mut self.providers {
            let block = format!("terraform_provider {:?}", provider.id());
            let location = |key: &str| TextLocation { block: block.clone(), key: key.to_owned() };
            for (name, value) in &mut provider.args {
                visit_value(&location(name), value, visit)?;
            }
            for (name, text) in &mut provider.task_env {
                visit_string(&location(name), text, visit)?;
            }
        }
        if let Some(backend) = &mut self.backend {
            let block = format!("backend {:?}", backend.kind);
            for (name, value) in &mut backend.body {
                visit_value(&TextLocation { block: block.clone(), key: name.clone() }, value, visit)?;
            }
        }
        Ok(())
    }
}

/// All strings that may need rendering for one run.
#[derive(Clone, Default)]
pub struct RunTemplates {
    /// Name of the task.
    pub task: String,
    /// Whether that is the name of an inventory, whose program runs like a command.
    pub is_inventory: bool,
    /// The driver settings, with only the task's providers.
    pub settings: Settings,
    /// The task's variables, as literals or templates.
    pub variables: BTreeMap<String, String>,
    /// The variables to set in the run's environment.
    pub run_env: BTreeMap<String, String>,
    /// The [`vault_reads`](super::files::vault_reads) of the task's files, for health checks. A run leaves this empty.
    pub vault_reads: Vec<(TextLocation, String)>,
}

impl fmt::Debug for RunTemplates {
    /// Omits all values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunTemplates").field("task", &self.task).finish_non_exhaustive()
    }
}

impl RunTemplates {
    /// Returns the names of the providers that have a template in an argument.
    pub fn templated_providers(&self) -> BTreeSet<String> {
        let has_template = |args: &serde_json::Map<String, Value>| {
            let mut args = Value::Object(args.clone());
            let mut found = false;
            let location = TextLocation { block: String::new(), key: String::new() };
            let result = visit_value(&location, &mut args, &mut |_, text| {
                found |= is_template(text);
                Ok(())
            });
            result.is_ok() && found
        };
        self.settings.providers.iter().filter(|it| has_template(&it.args)).map(|it| it.name.clone()).collect_set()
    }

    /// Names of the variables that are templates.
    pub fn templated_variables(&self) -> BTreeSet<String> {
        self.variables.iter().filter(|(_, text)| is_template_variable(text)).map(|(name, _)| name.clone()).collect_set()
    }

    /// Quotes the variables whose templates were rendered. A template yields plain text, but a variable is an HCL
    /// value.
    pub fn quote(&mut self, rendered_names: &BTreeSet<String>) {
        for (_, text) in self.variables.iter_mut().filter(|(name, _)| rendered_names.contains(*name)) {
            *text = quoted(text);
        }
    }
}

impl Templated for RunTemplates {
    fn visit_strings(&mut self, visit: &mut Visit<'_>) -> Result<(), RenderError> {
        self.settings.visit_strings(visit)?;
        let block = format!("{} {:?}", if self.is_inventory { "inventory" } else { "task" }, self.task);
        let location = |key: String| TextLocation { block: block.clone(), key };
        for (name, text) in self.variables.iter_mut().filter(|(_, text)| is_template_variable(text)) {
            visit_string(&location(format!("variables.{name}")), text, visit)?;
        }
        for (name, text) in &mut self.run_env {
            visit_string(&location(format!("run_env.set.{name}")), text, visit)?;
        }
        self.vault_reads.iter_mut().try_for_each(|read| read.visit_strings(visit))
    }
}
