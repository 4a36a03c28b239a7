//! `terraform.tfvars`: data from the sources and the cluster, with the same text as in CTS.
//!
//! The only difference is that every string is escaped. CTS copies values of keys and tags of the catalog unescaped, so
//! a quote or `${` breaks the file or changes its meaning.

use std::collections::BTreeMap;

use quorate_cluster::collections::Sort as _;
use quorate_core::definition::run_data::{Subject, parts};
use quorate_core::definition::spec::{Services, TaskSpec};
use quorate_core::definition::{Attribute, Data, Instance, Query};

use super::super::hcl::{Body, Expr};
use super::super::inputs::Inputs;
use super::WorkspaceError;

/// All rendered parts, a blank line between them. `services` is always there, and last when no part renders it.
pub(super) fn body(task: &TaskSpec, inputs: &Inputs) -> Result<Body, WorkspaceError> {
    let mut body = Body::default();
    let mut has_services = false;
    for (index, part) in parts(task).into_iter().filter(|part| part.rendered).enumerate() {
        if index > 0 {
            body.blank();
        }
        let value = match part.subject {
            Subject::Services(services) => {
                has_services = true;
                Expr::Map(instances(services, inputs)?)
            }
            Subject::Catalog(query) => match answer(inputs, Query::from(query.clone()))? {
                Data::Catalog(names) => Expr::Entries(names.iter().map(|(name, tags)| tagged(name, tags)).collect()),
                _ => return Err(WorkspaceError::WrongData("catalog_services")),
            },
            Subject::Kv(query) => match answer(inputs, Query::from(query.clone()))? {
                Data::Kv(pairs) => {
                    Expr::Entries(pairs.iter().map(|(path, value)| (path.clone(), Expr::string(value))).collect())
                }
                _ => return Err(WorkspaceError::WrongData("consul_kv")),
            },
            Subject::Outputs => super::taken_outputs::value(&inputs.outputs),
            Subject::Members => {
                Expr::Map(inputs.members.iter().map(|(id, member)| (id.clone(), Expr::from(member))).collect())
            }
        };
        body.attribute(part.subject.variable(), value);
    }
    if !has_services {
        if parts(task).iter().any(|part| part.rendered) {
            body.blank();
        }
        body.attribute("services", Expr::Map(Vec::new()));
    }
    Ok(body)
}

fn answer(inputs: &Inputs, query: Query) -> Result<&Data, WorkspaceError> {
    inputs.data.get(&query).map(AsRef::as_ref).ok_or_else(|| WorkspaceError::NoData(Box::new(query)))
}

/// `"name" = ["a", "b"]`, tags in order.
fn tagged(name: &str, tags: &[String]) -> (String, Expr) {
    let mut tags = tags.to_vec();
    tags.order();
    (name.to_owned(), Expr::List(tags.into_iter().map(Expr::String).collect()))
}

/// Services by name, instances in the order of the answer.
fn instances(services: &Services, inputs: &Inputs) -> Result<Vec<(String, Expr)>, WorkspaceError> {
    let mut found = Vec::new();
    for (query, meta) in by_name(services).with_meta() {
        let Data::Services(instances) = answer(inputs, query)? else {
            return Err(WorkspaceError::WrongData("services"));
        };
        found.extend(instances.iter().map(|instance| (instance.key(), object(instance, meta))));
    }
    Ok(found)
}

/// By name, as CTS renders them whatever the order of the configuration.
pub(super) fn by_name(services: &Services) -> Services {
    let mut sorted = services.clone();
    if let Services::Names(names) = &mut sorted {
        names.order_by(|a, b| a.query.name.cmp(&b.query.name));
    }
    sorted
}

fn object(instance: &Instance, meta: &BTreeMap<String, String>) -> Expr {
    let attributes = instance.attributes(meta).map(|(name, attribute)| match attribute {
        Attribute::Text(text) => (name.to_owned(), Expr::string(text)),
        Attribute::Number(number) => (name.to_owned(), Expr::Number(number.into())),
        Attribute::List(tags) => tagged(name, tags),
        Attribute::Map(map) => {
            (name.to_owned(), Expr::Object(map.iter().map(|(key, value)| (key.clone(), Expr::string(value))).collect()))
        }
    });
    Expr::Object(attributes.into())
}

#[cfg(test)]
mod tests;
