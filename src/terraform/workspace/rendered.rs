//! `terraform.tfvars`: data from the sources and the cluster, formatted as in CTS.
//!
//! The only difference is that every string is escaped. CTS copies KV values and catalog tags unescaped, so a quote or
//! `${` breaks the file or changes its meaning.

use std::collections::BTreeMap;

use quorate_cluster::collections::Sort as _;
use quorate_core::definition::run_data::{InputData, InputVariable, merge, variables};
use quorate_core::definition::spec::{Services, TaskSpec};
use quorate_core::definition::{Attribute, Data, Instance, Query};

use super::super::hcl::{Body, Expr};
use super::super::inputs::Inputs;
use super::WorkspaceError;

/// Renders all variables, separated by blank lines. `services` is always present, and last if no block renders it.
pub(super) fn body(task: &TaskSpec, inputs: &Inputs) -> Result<Body, WorkspaceError> {
    let mut body = Body::default();
    let variables = variables(task);
    for (index, variable) in variables.iter().enumerate() {
        if index > 0 {
            body.blank();
        }
        body.attribute(variable.first_block.variable(), value(variable, inputs)?);
    }
    if !variables.iter().any(|it| matches!(it.first_block, InputData::Services(_))) {
        if !variables.is_empty() {
            body.blank();
        }
        body.attribute("services", Expr::Map(Vec::new()));
    }
    Ok(body)
}

/// The merged data of a variable's blocks.
fn value(variable: &InputVariable<'_>, inputs: &Inputs) -> Result<Expr, WorkspaceError> {
    let mut blocks = Vec::new();
    for (_, input) in &variable.blocks {
        blocks.push(match *input {
            InputData::Services(services) => instances(services, inputs)?,
            InputData::Catalog(query) => match query_result(inputs, Query::from(query.clone()))? {
                Data::Catalog(names) => names.iter().map(|(name, tags)| tags_entry(name, tags)).collect(),
                _ => return Err(WorkspaceError::WrongDataType("catalog_services")),
            },
            InputData::Kv(query) => match query_result(inputs, Query::from(query.clone()))? {
                Data::Kv(pairs) => pairs.iter().map(|(path, value)| (path.clone(), Expr::string(value))).collect(),
                _ => return Err(WorkspaceError::WrongDataType("consul_kv")),
            },
            InputData::Members => inputs.members.iter().map(|(id, member)| (id.clone(), Expr::from(member))).collect(),
            InputData::Outputs => return Ok(super::upstream_outputs::value(&inputs.outputs)),
        });
    }
    let has_objects = matches!(variable.first_block, InputData::Services(_) | InputData::Members);
    Ok(if has_objects { Expr::Map(merge(blocks)) } else { Expr::Entries(merge(blocks)) })
}

fn query_result(inputs: &Inputs, query: Query) -> Result<&Data, WorkspaceError> {
    inputs.data.get(&query).map(AsRef::as_ref).ok_or_else(|| WorkspaceError::NoData(Box::new(query)))
}

/// `"name" = ["a", "b"]`, tags in order.
fn tags_entry(name: &str, tags: &[String]) -> (String, Expr) {
    let mut tags = tags.to_vec();
    tags.stable_sort();
    (name.to_owned(), Expr::List(tags.into_iter().map(Expr::String).collect()))
}

/// Renders instances, ordered by service name and then as in the response.
fn instances(services: &Services, inputs: &Inputs) -> Result<Vec<(String, Expr)>, WorkspaceError> {
    let mut entries = Vec::new();
    for (query, meta) in sorted_by_name(services).queries_with_meta() {
        let Data::Services(instances) = query_result(inputs, query)? else {
            return Err(WorkspaceError::WrongDataType("services"));
        };
        entries.extend(instances.iter().map(|instance| (instance.key(), object(instance, meta))));
    }
    Ok(entries)
}

/// Sorts services by name, as CTS does regardless of their order in the configuration.
pub(super) fn sorted_by_name(services: &Services) -> Services {
    let mut sorted = services.clone();
    if let Services::Names(names) = &mut sorted {
        names.stable_sort_by(|a, b| a.query.name.cmp(&b.query.name));
    }
    sorted
}

fn object(instance: &Instance, meta: &BTreeMap<String, String>) -> Expr {
    let attributes = instance.attributes(meta).map(|(name, attribute)| match attribute {
        Attribute::Text(text) => (name.to_owned(), Expr::string(text)),
        Attribute::Number(number) => (name.to_owned(), Expr::Number(number.into())),
        Attribute::List(tags) => tags_entry(name, tags),
        Attribute::Map(map) => {
            (name.to_owned(), Expr::Object(map.iter().map(|(key, value)| (key.clone(), Expr::string(value))).collect()))
        }
    });
    Expr::Object(attributes.into())
}

#[cfg(test)]
mod tests;
