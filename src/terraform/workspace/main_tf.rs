//! `main.tf`: the terraform block, the providers, the module.

use quorate_core::definition::run_data::InputData;
use quorate_core::definition::spec::{TaskSpec, TerraformWork};
use quorate_core::rollout::OutputsByTask;
use serde_json::{Map, Value};

use super::super::arguments::{backend_body, blocks, by_name};
use super::super::hcl::{Body, Expr, Reference};
use super::super::inputs::extra_variables;
use super::super::{Backend, Provider, Settings};
use super::names::CheckedTask;
use super::taken_outputs;

/// A provider argument that the agent consumes and does not pass on.
const AGENT_ONLY_ARGUMENT: &str = "auto_commit";

pub(super) fn body(
    task: &TaskSpec,
    work: &TerraformWork,
    parts: &CheckedTask<'_>,
    settings: &Settings,
    backend: &Backend,
    outputs: &OutputsByTask,
) -> Body {
    let mut body = Body::default();
    body.block("terraform", &[], terraform(parts, settings, backend)).blank();
    for (name, instance) in &parts.providers {
        body.block("provider", &[name], provider(name, *instance)).blank();
    }
    if !task.description.is_empty() {
        body.comment(&task.description);
    }
    body.block("module", &[&task.name], module(task, work, parts, outputs));
    body
}

fn terraform(parts: &CheckedTask<'_>, settings: &Settings, backend: &Backend) -> Body {
    let mut body = Body::default();
    body.attribute("required_version", Expr::string(super::REQUIRED_VERSION));
    let mut required = Body::default();
    let mut any = false;
    for (name, _) in &parts.providers {
        if let Some(wanted) = settings.required_providers.get(*name) {
            let entry = [("source", &wanted.source), ("version", &wanted.version)];
            let entry =
                entry.into_iter().filter_map(|(key, value)| Some((key.to_owned(), Expr::string(value.as_ref()?))));
            required.attribute(name, Expr::Object(entry.collect()));
            any = true;
        }
    }
    if any {
        body.block("required_providers", &[], required);
    }
    body.block("backend", &[&backend.kind], backend_body(backend));
    body
}

/// Renders a provider's arguments as references to its variable, which keeps secrets out of this file.
fn provider(name: &str, instance: Option<&Provider>) -> Body {
    let mut body = Body::default();
    for (argument, value) in instance.map(|provider| by_name(&provider.args)).unwrap_or_default() {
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
            (Some(one), _) => {
                for block in one {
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

fn references(into: &Reference, arguments: &Map<String, Value>) -> Body {
    let mut body = Body::default();
    for (name, _) in by_name(arguments) {
        body.attribute(name, Expr::Reference(into.clone().key(name)));
    }
    body
}

fn module(task: &TaskSpec, work: &TerraformWork, parts: &CheckedTask<'_>, outputs: &OutputsByTask) -> Body {
    let mut body = Body::default();
    let variable = |name: &str| Expr::Reference(Reference::variable(name));
    body.attribute("source", Expr::string(&work.module));
    if !work.version.is_empty() {
        body.attribute("version", Expr::string(&work.version));
    }
    body.attribute("services", variable("services"));
    for subject in extra_variables(task) {
        let name = subject.variable();
        body.attribute(
            name,
            if subject == InputData::Outputs { taken_outputs::argument(outputs) } else { variable(name) },
        );
    }
    if !parts.variables.is_empty() {
        body.blank();
    }
    for (name, _) in &parts.variables {
        body.attribute(name, variable(name));
    }
    body
}
