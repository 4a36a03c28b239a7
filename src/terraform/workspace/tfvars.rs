//! Configured values: `providers.auto.tfvars`, `variables.auto.tfvars`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::super::Provider;
use super::super::arguments::sorted_expr;
use super::super::hcl::{Body, Expr};
use super::names::CheckedTask;

/// Renders the provider arguments for `providers.auto.tfvars`.
pub(super) fn providers(checked_task: &CheckedTask<'_>) -> Body {
    let mut body = Body::default();
    let configured = checked_task.providers.iter().filter_map(|(name, provider)| Some((*name, (*provider)?)));
    let configured = configured.filter(|(_, provider)| !provider.passes_args_in_env);
    for (index, (name, provider)) in configured.enumerate() {
        if index > 0 {
            body.blank();
        }
        body.attribute(name, provider_value(provider));
    }
    body
}

/// All arguments and the alias, sorted.
pub(super) fn provider_value(provider: &Provider) -> Expr {
    let mut arguments: BTreeMap<String, Expr> =
        provider.args.iter().map(|(name, value)| (name.clone(), sorted_expr(value))).collect_map();
    if let Some(alias) = &provider.alias {
        arguments.insert("alias".to_owned(), Expr::string(alias));
    }
    Expr::Object(arguments.into_iter().collect())
}

/// Renders the task's non-sensitive variables for `variables.auto.tfvars`.
pub(super) fn task_variables(checked_task: &CheckedTask<'_>, sensitive: &BTreeSet<String>) -> Body {
    let mut body = Body::default();
    for (name, value) in checked_task.variables.iter().filter(|(name, _)| !sensitive.contains(*name)) {
        body.attribute(name, value.to_expr());
    }
    body
}

/// Returns the values that are never written to a file, as `TF_VAR_name` environment variables.
pub(super) fn env_values(checked_task: &CheckedTask<'_>, sensitive: &BTreeSet<String>) -> BTreeMap<String, String> {
    let sensitive_variables = checked_task.variables.iter().filter(|(name, _)| sensitive.contains(*name));
    let sensitive_variables = sensitive_variables.map(|(name, constant)| match constant.value() {
        // Terraform reads a primitive value verbatim, and any other value as an expression.
        Some(Value::String(text)) => (*name, text.clone()),
        Some(value @ (Value::Null | Value::Bool(_) | Value::Number(_))) => (*name, value.to_string()),
        Some(Value::Array(_) | Value::Object(_)) => (*name, expression(constant.to_expr())),
        // A heredoc needs a trailing newline.
        None => (*name, expression(constant.to_expr()) + "\n"),
    });
    let providers = checked_task.providers.iter().filter_map(|(name, provider)| Some((*name, (*provider)?)));
    let providers = providers.filter(|(_, provider)| provider.passes_args_in_env);
    let providers = providers.map(|(name, provider)| (name, expression(provider_value(provider))));
    sensitive_variables.chain(providers).map(|(name, text)| (format!("TF_VAR_{name}"), text)).collect_map()
}

fn expression(value: Expr) -> String {
    let mut body = Body::default();
    body.attribute("v", value);
    let text = body.to_text();
    text.trim().strip_prefix("v = ").unwrap_or(&text).to_owned()
}
