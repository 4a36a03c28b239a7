//! `main.tf`: the terraform block, the providers, the module.

use quorate_core::definition::run_data::InputData;
use quorate_core::definition::spec::{TaskSpec, TerraformWork};
use quorate_core::rollout::OutputsByTask;
use serde_json::{Map, Value};

use super::super::arguments::{backend_body, blocks, sorted_by_name};
use super::super::hcl::{Body, Expr, Reference};
use super::super::inputs::extra_variables;
use super::super::{Backend, Provider, Settings};
use super::names::CheckedTask;
use super::upstream_outputs;

/// A provider argument that the agent consumes and does not pass on.
const AGENT_ONLY_ARGUMENT: &str = "auto_commit";

pub(super) fn body(
    task: &TaskSpec,
    work: &TerraformWork,
    checked_task: &CheckedTask<'_>,
    settings: &Settings,
    backend: &Backend,
    outputs: &OutputsByTask,
) -> Body {
    let mut body = Body::default();
    body.block("terraform", &[], terraform(checked_task, settings, backend)).blank();
    for (name, instance) in &checked_task.providers {
        body.block("provider", &[name], provider(name, *instance)).blank();
    }
    if !task.description.is_empty() {
        body.comment(&task.description);
    }
    body.block("module", &[&task.name], module(task, work, checked_task, outputs));
    body
}

fn terraform(checked_task: &CheckedTask<'_>, settings: &Settings, backend: &Backend) -> Body {
    let mut body = Body::default();
    body.attribute("required_version", Expr::string(super::REQUIRED_VERSION));
    let mut required = Body::default();
    let mut has_requirements = false;
    for (name, _) in &checked_task.providers {
        if let Some(requirement) = settings.required_providers.get(*name) {
            let entry = [("source", &requirement.source), ("version", &requirement.version)];
            let entry =
                entry.into_iter().filter_map(|(key, value)| Some((key.to_owned(), Expr::string(value.as_ref()?))));
            required.attribute(name, Expr::Object(entry.collect()));
            has_requirements = true;
        }
    }
    if has_requirements {
        body.block("required_providers", &[], required);
    }
    body.block("backend", &[&backend.kind], backend_body(backend));
    body
}

/// Renders a provider's arguments as references to its variable, which keeps secrets out of this file.
fn provider(name: &str, instance: Option<&Provider>) -> Body {
    let mut body = Body::default();
    for (argument, value) in instance.map_or_default(|provider| sorted_by_name(&provider.args)) {
        if argument == AGENT_ONLY_ARGUMENT {
            continue;
        }
        let reference = Reference::variable(name).key(argument);
        match (blocks(value), value) {
            (Some(list), Value::Array(_)) => {
                for (index, block) in list.into_iter().enumerate() {
                    body.block(argument, &[], references(&reference.clone().index(index), block));
                }
            }
            (Some(single_block), _) => {
                for block in single_block {
                    body.block(argument, &[], references(&reference, block));
                }
            }
            (None, _) => {
                body.attribute(argument, Expr::Reference(reference));
            }
        }
    }
    body
}

fn references(base: &Reference, arguments: &Map<String, Value>) -> Body {
    let mut body = Body::default();
    for (name, _) in sorted_by_name(arguments) {
        body.attribute(name, Expr::Reference(base.clone().key(name)));
    }
    body
}

fn module(task: &TaskSpec, work: &TerraformWork, checked_task: &CheckedTask<'_>, outputs: &OutputsByTask) -> Body {
    let mut body = Body::default();
    let variable = |name: &str| Expr::Reference(Reference::variable(name));
    body.attribute("source", Expr::string(&work.module));
    if !work.version.is_empty() {
        body.attribute("version", Expr::string(&work.version));
    }
    body.attribute("services", variable("services"));
    for input in extra_variables(task) {
        let name = input.variable();
        body.attribute(
            name,
            if input == InputData::Outputs { upstream_outputs::argument(outputs) } else { variable(name) },
        );
    }
    if !checked_task.variables.is_empty() {
        body.blank();
    }
    for (name, _) in &checked_task.variables {
        body.attribute(name, variable(name));
    }
    body
}
