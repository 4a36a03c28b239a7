//! Checks all names before files are generated.

use std::collections::BTreeSet;

use quorate_cluster::collections::Sort as _;
use quorate_core::definition::spec::{TaskSpec, TerraformWork};
use serde_json::{Map, Value};

use super::super::arguments::{blocks, is_backend_block};
use super::super::hcl::{DEPTH_MAX, is_identifier};
use super::super::inputs::builtin_variables;
use super::super::literal::Constant;
use super::super::{Backend, Provider, Settings, directory, literal};
use super::WorkspaceError;

/// The built-in arguments of a module block, which cannot be used as variable names.
const MODULE_ARGUMENTS: [&str; 8] =
    ["count", "depends_on", "for_each", "lifecycle", "locals", "providers", "source", "version"];

/// The validated parts of a task.
#[derive(Debug)]
pub(super) struct CheckedTask<'a> {
    /// The task's providers, sorted by name. An unconfigured provider is `None` and gets an empty block.
    pub(super) providers: Vec<(&'a str, Option<&'a Provider>)>,
    /// The task's own variables, sorted by name.
    pub(super) variables: Vec<(&'a str, Constant)>,
}

pub(super) fn check<'a>(
    task: &TaskSpec,
    work: &'a TerraformWork,
    settings: &'a Settings,
    backend: &Backend,
) -> Result<CheckedTask<'a>, WorkspaceError> {
    directory::task_dir("".as_ref(), &task.name)?;
    check_identifier("backend", &backend.kind)?;
    check_arguments("backend argument", &backend.body, |name| is_backend_block(&backend.kind, name))?;
    let builtins = builtin_variables(task);
    let providers = providers(work, settings, &builtins)?;
    let variables = work
        .variables
        .iter()
        .map(|(name, text)| {
            check_not_reserved("variable", name, &builtins)?;
            if MODULE_ARGUMENTS.contains(&name.as_str()) {
                return Err(name_taken_error("variable", name, "it is an argument of every module block"));
            }
            if providers.iter().any(|(provider, _)| provider == name) {
                return Err(name_taken_error("variable", name, "a provider of the task has this name"));
            }
            let value =
                literal::from_text(text).map_err(|source| WorkspaceError::Variable { name: name.clone(), source })?;
            Ok((name.as_str(), value))
        })
        .collect::<Result<_, _>>()?;
    Ok(CheckedTask { providers, variables })
}

fn providers<'a>(
    work: &'a TerraformWork,
    settings: &'a Settings,
    builtins: &BTreeSet<&str>,
) -> Result<Vec<(&'a str, Option<&'a Provider>)>, WorkspaceError> {
    let mut providers: Vec<(&str, Option<&Provider>)> = Vec::new();
    for id in &work.providers {
        let name = id.split_once('.').map_or(id.as_str(), |(name, _)| name);
        check_not_reserved("provider", name, builtins)?;
        let provider = settings.provider(id);
        if let Some(provider) = provider {
            check_arguments("provider argument", &provider.args, |_| true)?;
        }
        if providers.iter().any(|(existing, _)| *existing == name) {
            return Err(WorkspaceError::DuplicateProvider(name.to_owned()));
        }
        providers.push((name, provider));
    }
    providers.stable_sort_by_key(|(name, _)| *name);
    Ok(providers)
}

fn check_not_reserved(kind: &'static str, name: &str, builtins: &BTreeSet<&str>) -> Result<(), WorkspaceError> {
    check_identifier(kind, name)?;
    if builtins.contains(name) {
        return Err(name_taken_error(kind, name, "the agent passes its own data under this name"));
    }
    Ok(())
}

fn name_taken_error(kind: &'static str, name: &str, reason: &'static str) -> WorkspaceError {
    WorkspaceError::NameConflict { kind, name: name.to_owned(), reason }
}

fn check_identifier(kind: &'static str, name: &str) -> Result<(), WorkspaceError> {
    if is_identifier(name) { Ok(()) } else { Err(WorkspaceError::InvalidName { kind, name: name.to_owned() }) }
}

/// Checks argument names, including those in directly nested blocks. Map keys can be any string.
fn check_arguments(
    kind: &'static str,
    arguments: &Map<String, Value>,
    may_be_block: impl Fn(&str) -> bool,
) -> Result<(), WorkspaceError> {
    for (name, value) in arguments {
        check_identifier(kind, name)?;
        if depth(value) > DEPTH_MAX {
            return Err(WorkspaceError::TooDeep { kind, name: name.clone() });
        }
        let blocks = if may_be_block(name) { blocks(value) } else { None };
        for nested_name in blocks.unwrap_or_default().into_iter().flat_map(Map::keys) {
            check_identifier(kind, nested_name)?;
        }
    }
    Ok(())
}

/// Returns a value's nesting depth.
pub(crate) fn depth(value: &Value) -> usize {
    let child_depth = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(items) => items.values().map(depth).max(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return 0,
    };
    1 + child_depth.unwrap_or(0)
}
