//! The inputs of a task's module, other than its configured variables.
//!
//! Inputs are the condition's data followed by the module inputs' data, at most once per variable. Variables without
//! data are neither declared nor passed, except `services`, which every module receives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::run_data::{InputData, variables};
use quorate_core::definition::spec::TaskSpec;
use quorate_core::definition::{Attribute, Data, Instance, Query};
use quorate_core::rollout::OutputsByTask;
use quorate_core::task::members::{self, MemberInput};
use serde_json::{Map, Value};

use super::hcl::{Expr, Type};

/// A point-in-time snapshot of a task's input data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inputs {
    /// The members as rendered by the `task` module, for tasks that use them.
    pub members: Map<String, Value>,
    /// Query results, including at least those that the task renders.
    pub data: BTreeMap<Query, Arc<Data>>,
    /// The outputs that the task consumes from other tasks.
    pub outputs: OutputsByTask,
}

impl Inputs {
    /// Inputs with these members, and without data from Consul.
    pub fn from_members(members: &[MemberInput]) -> Self {
        match members::render(members) {
            Value::Object(members) => Self { members, ..Self::default() },
            _ => Self::default(),
        }
    }

    /// Adds query results.
    #[must_use]
    pub fn with_data(mut self, data: impl IntoIterator<Item = (Query, Arc<Data>)>) -> Self {
        self.data.extend(data);
        self
    }
}

/// The rendered inputs except `services`, which every task has.
pub(super) fn extra_variables(task: &TaskSpec) -> impl Iterator<Item = InputData<'_>> {
    variables(task).into_iter().map(|it| it.first_block).filter(|input| input.variable() != "services")
}

/// The variables that the agent passes to the module of a task.
pub(super) fn builtin_variables(task: &TaskSpec) -> BTreeSet<&'static str> {
    std::iter::once("services").chain(extra_variables(task).map(InputData::variable)).collect_set()
}

/// Returns the `map(object({..}))` type of all rendered member attributes. A module may declare fewer.
pub(super) fn members_type() -> Type {
    let empty_member = MemberInput::default();
    let rendered = members::render(&[empty_member]);
    let member = rendered.as_object().and_then(|map| map.values().next());
    Type::map(Type::infer(&Expr::from(member.unwrap_or(&Value::Null))))
}

/// The attributes of a service, in the order of service definition protocol v0.
pub(super) fn services_type() -> Type {
    let attributes = Instance::default().attributes(&BTreeMap::new()).map(|(name, attribute)| {
        let attribute_type = match attribute {
            Attribute::Text(_) => Type::Keyword("string"),
            Attribute::Number(_) => Type::Keyword("number"),
            Attribute::List(_) => Type::list(Type::Keyword("string")),
            Attribute::Map(_) => Type::map(Type::Keyword("string")),
        };
        (name.to_owned(), attribute_type)
    });
    Type::map(Type::Object(attributes.into()))
}
