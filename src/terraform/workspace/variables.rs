//! `variables.tf` and `variables.module.tf`: declarations.

use std::collections::BTreeSet;

use quorate_core::definition::run_data::InputData;
use quorate_core::definition::spec::TaskSpec;
use quorate_core::rollout::OutputsByTask;

use super::super::Binary;
use super::super::hcl::{Body, Expr, Type};
use super::super::inputs::{extra_variables, members_type, services_type};
use super::names::CheckedTask;
use super::tfvars::provider_value;

/// Declares the variables that the agent renders, then those for the providers' values.
pub(super) fn input_variables(
    task: &TaskSpec,
    checked_task: &CheckedTask<'_>,
    outputs: &OutputsByTask,
    binary: &Binary,
) -> Body {
    let mut body = Body::default();
    body.comment("Service definition protocol v0");
    body.block(
        "variable",
        &["services"],
        declaration("Services that are inputs of the task, by instance", services_type()),
    );
    for input in extra_variables(task) {
        body.blank();
        let (comment, description, ty) = match input {
            InputData::Catalog(_) => (
                Some("Catalog Services definition protocol v0"),
                "Names of services in Consul's catalog, with all their tags",
                Type::map(Type::list(Type::Keyword("string"))),
            ),
            InputData::Kv(_) => {
                let ty = Type::map(Type::Keyword("string"));
                (Some("Consul KV definition protocol v0"), "Keys and values of Consul's KV store", ty)
            }
            InputData::Outputs => {
                super::upstream_outputs::declare_secrets(&mut body, outputs, binary);
                (None, "Outputs of other tasks, by task and name", Type::Keyword("any"))
            }
            InputData::Members => (None, "Agents of the cluster that runs the task, by id", members_type()),
            InputData::Services(_) => continue,
        };
        if let Some(comment) = comment {
            body.comment(comment);
        }
        body.block("variable", &[input.variable()], declaration(description, ty));
    }
    for (name, provider) in &checked_task.providers {
        let Some(provider) = provider else { continue };
        let mut variable = Body::default();
        variable.attribute("default", Expr::Null);
        variable.attribute("description", Expr::string(format!("Configuration object for {name}")));
        if binary.version.at_least(0, 14) {
            variable.attribute("sensitive", Expr::Bool(true));
        }
        variable.attribute("type", Expr::Type(Type::infer(&provider_value(provider))));
        body.blank().block("variable", &[name], variable);
    }
    body
}

fn declaration(description: &str, ty: Type) -> Body {
    let mut body = Body::default();
    body.attribute("description", Expr::string(description)).attribute("type", Expr::Type(ty));
    body
}

/// Declares the task's own variables.
///
/// A module's `const` variable accepts only a `const` argument, and a remote module is unknown before `init`. With
/// `declares_const`, every variable is therefore `const`, except sensitive ones, for which Terraform forbids it.
pub(super) fn task_variables(
    checked_task: &CheckedTask<'_>,
    sensitive: &BTreeSet<String>,
    binary: &Binary,
    declares_const: bool,
) -> Body {
    let mut body = Body::default();
    for (index, (name, value)) in checked_task.variables.iter().enumerate() {
        let mut variable = Body::default();
        if declares_const && !sensitive.contains(*name) {
            variable.attribute("const", Expr::Bool(true));
        }
        variable.attribute("default", Expr::Null);
        if sensitive.contains(*name) && binary.version.at_least(0, 14) {
            variable.attribute("sensitive", Expr::Bool(true));
        }
        variable.attribute("type", Expr::Type(Type::infer(&value.to_expr())));
        if index > 0 {
            body.blank();
        }
        body.block("variable", &[name], variable);
    }
    body
}
