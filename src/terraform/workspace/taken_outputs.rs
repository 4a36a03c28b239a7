//! Gives a module the outputs of other tasks, as `var.outputs.TASK.NAME`.
//!
//! `terraform.tfvars` has placeholders for the sensitive ones. Their values come through the environment in a sensitive
//! variable, so no file has them, and Terraform hides them and no others.

use std::collections::BTreeMap;

use serde_json::json;

use super::super::Binary;
use super::super::hcl::{Body, Expr, Type};
use super::{ENV_MAX, WorkspaceError};
use crate::rollout::OutputsByTask;

/// The variable with the sensitive outputs, as JSON.
const SECRETS: &str = "quorate_sensitive_outputs";

/// The variable of the environment that has the sensitive outputs, if there are any.
pub fn secret_outputs(outputs: &OutputsByTask) -> Result<Option<(String, String)>, WorkspaceError> {
    let secret = outputs.iter().filter(|(_, outputs)| !outputs.sensitive.is_empty());
    let secret: BTreeMap<_, BTreeMap<_, _>> =
        secret.map(|(task, outputs)| (task, outputs.secrets().collect())).collect();
    let text = json!(secret).to_string();
    if text.len() > ENV_MAX {
        return Err(WorkspaceError::TooLarge("outputs".to_owned()));
    }
    Ok((!secret.is_empty()).then(|| (format!("TF_VAR_{SECRETS}"), text)))
}

/// The value in `terraform.tfvars`.
pub(super) fn value(outputs: &OutputsByTask) -> Expr {
    Expr::Map(outputs.iter().map(|(task, it)| (task.to_string(), Expr::from(&json!(it.hidden().values)))).collect())
}

/// The argument of the module.
pub(super) fn argument() -> Expr {
    let value = format!("try(jsondecode(var.{SECRETS})[task][name], value)");
    Expr::Source(format!("{{ for task, all in var.outputs : task => {{ for name, value in all : name => {value} }} }}"))
}

/// Declares the sensitive variable.
pub(super) fn declare_secrets(body: &mut Body, binary: &Binary) {
    let mut variable = Body::default();
    variable.attribute("default", Expr::string("{}")).attribute("type", Expr::Type(Type::Word("string")));
    if binary.version.at_least(0, 14) {
        variable.attribute("sensitive", Expr::Bool(true));
    }
    body.block("variable", &[SECRETS], variable).blank();
}
