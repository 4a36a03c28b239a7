//! Passes other tasks' outputs to a module, as `var.outputs.TASK.NAME`.
//!
//! `terraform.tfvars` has placeholders for sensitive outputs. Their values are passed through the environment in a
//! sensitive variable, so no file contains them, and Terraform redacts only those. Outputs that merely contain a secret
//! are passed in a second, non-sensitive variable. The generated files are hashed, so they mention that variable only
//! while such outputs exist.

use std::collections::BTreeMap;

use quorate_core::rollout::OutputsByTask;
use serde_json::json;

use super::super::Binary;
use super::super::hcl::{Body, Expr, Type};
use super::{ENV_MAX, WorkspaceError};

/// The variable with the sensitive outputs, as JSON.
const SENSITIVE_VARIABLE: &str = "quorate_sensitive_outputs";
/// The variable with the outputs that merely contain a secret.
const UNMARKED_VARIABLE: &str = "quorate_unmarked_outputs";

/// Returns the environment variables that carry the sensitive outputs.
pub fn secret_outputs(outputs: &OutputsByTask) -> Result<Vec<(String, String)>, WorkspaceError> {
    let mut variables = BTreeMap::<_, BTreeMap<_, BTreeMap<_, _>>>::new();
    for (task, outputs) in outputs {
        for (name, value) in outputs.secrets() {
            let variable = if outputs.unmarked.contains_key(name) { UNMARKED_VARIABLE } else { SENSITIVE_VARIABLE };
            variables.entry(variable).or_default().entry(task).or_default().insert(name, value);
        }
    }
    let env: Vec<_> = variables.iter().map(|(name, it)| (format!("TF_VAR_{name}"), json!(it).to_string())).collect();
    if env.iter().any(|(_, text)| text.len() > ENV_MAX) {
        return Err(WorkspaceError::TooLarge("outputs".to_owned()));
    }
    Ok(env)
}

/// The value in `terraform.tfvars`.
pub(super) fn value(outputs: &OutputsByTask) -> Expr {
    Expr::Map(outputs.iter().map(|(task, it)| (task.to_string(), Expr::from(&json!(it.redacted().values)))).collect())
}

/// Returns the expression for the module's `outputs` argument.
pub(super) fn argument(outputs: &OutputsByTask) -> Expr {
    let unmarked = if has_unmarked(outputs) {
        format!("jsondecode(var.{UNMARKED_VARIABLE})[task][name], ")
    } else {
        String::new()
    };
    let value = format!("try({unmarked}jsondecode(var.{SENSITIVE_VARIABLE})[task][name], value)");
    Expr::Verbatim(format!(
        "{{ for task, all in var.outputs : task => {{ for name, value in all : name => {value} }} }}"
    ))
}

/// Declares the variables that are set through the environment.
pub(super) fn declare_secrets(body: &mut Body, outputs: &OutputsByTask, binary: &Binary) {
    let mut variable = Body::default();
    variable.attribute("default", Expr::string("{}")).attribute("type", Expr::Type(Type::Keyword("string")));
    if has_unmarked(outputs) {
        body.block("variable", &[UNMARKED_VARIABLE], variable.clone()).blank();
    }
    if binary.version.at_least(0, 14) {
        variable.attribute("sensitive", Expr::Bool(true));
    }
    body.block("variable", &[SENSITIVE_VARIABLE], variable).blank();
}

fn has_unmarked(outputs: &OutputsByTask) -> bool {
    outputs.values().any(|outputs| !outputs.unmarked.is_empty())
}
