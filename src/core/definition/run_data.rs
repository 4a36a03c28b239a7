//! A run's input data: from the task's conditions, then from its module inputs. Blocks of the same kind share a
//! variable.

use std::collections::BTreeMap;

use super::consul_query::{CatalogQuery, KvQuery};
use super::spec::{Condition, ModuleInput, Services, TaskSpec};

/// The data of one condition or module input.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum InputData<'a> {
    /// `services`.
    Services(&'a Services),
    /// `catalog_services`.
    Catalog(&'a CatalogQuery),
    /// `consul_kv`.
    Kv(&'a KvQuery),
    /// `members`.
    Members,
    /// `outputs`.
    Outputs,
}

impl InputData<'_> {
    /// Returns the name of the variable that receives the data.
    pub fn variable(self) -> &'static str {
        match self {
            Self::Services(_) => "services",
            Self::Catalog(_) => "catalog_services",
            Self::Kv(_) => "consul_kv",
            Self::Members => "members",
            Self::Outputs => "outputs",
        }
    }
}

/// The part of `terraform.tfvars` that one condition or module input supplies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct InputBlock<'a> {
    /// The data that this part holds.
    pub data: InputData<'a>,
    /// Whether the module receives the data. If `false`, the data is only watched and appears only in the template.
    pub rendered: bool,
}

/// Returns a task's input blocks in order: one per condition, then the module inputs for the remaining variables.
pub fn input_blocks(task: &TaskSpec) -> Vec<InputBlock<'_>> {
    let new_block = |data, rendered: &bool| Some(InputBlock { data, rendered: *rendered });
    let conditions = task.condition.blocks().iter().filter_map(|block| match block {
        Condition::Services { services, use_as_module_input } => {
            new_block(InputData::Services(services), use_as_module_input)
        }
        Condition::CatalogServices { catalog, use_as_module_input } => {
            new_block(InputData::Catalog(catalog), use_as_module_input)
        }
        Condition::ConsulKv { kv, use_as_module_input } => new_block(InputData::Kv(kv), use_as_module_input),
        Condition::Members { use_as_module_input } => new_block(InputData::Members, use_as_module_input),
        Condition::Schedule { .. } | Condition::None | Condition::Multiple(_) => None,
    });
    let input = |input| match input {
        &ModuleInput::Members => InputData::Members,
        ModuleInput::Outputs(_) => InputData::Outputs,
        ModuleInput::Services(services) => InputData::Services(services),
        ModuleInput::ConsulKv(kv) => InputData::Kv(kv),
    };
    let mut blocks: Vec<InputBlock<'_>> = conditions.collect();
    for data in task.inputs.iter().map(input) {
        let is_duplicate = blocks.iter().any(|part| part.rendered && part.data.variable() == data.variable());
        if !is_duplicate {
            blocks.push(InputBlock { data, rendered: true });
        }
    }
    blocks
}

/// One variable that a run receives.
#[derive(Debug, Clone, PartialEq)]
pub struct InputVariable<'a> {
    /// The first block that supplies the variable. All its blocks are of this kind.
    pub first_block: InputData<'a>,
    /// Every block that supplies the variable, with its index in [`input_blocks`].
    pub blocks: Vec<(usize, InputData<'a>)>,
}

/// Groups the input blocks that a task passes to its runs by variable, in order of first appearance.
pub fn variables(task: &TaskSpec) -> Vec<InputVariable<'_>> {
    let mut groups: Vec<InputVariable<'_>> = Vec::new();
    for (index, InputBlock { data, .. }) in input_blocks(task).into_iter().enumerate().filter(|(_, part)| part.rendered)
    {
        match groups.iter_mut().find(|it| it.first_block.variable() == data.variable()) {
            Some(variable) => variable.blocks.push((index, data)),
            None => groups.push(InputVariable { first_block: data, blocks: vec![(index, data)] }),
        }
    }
    groups
}

/// Concatenates the entries of a variable's blocks. A key belongs to the first block that has it.
pub fn merge<V>(mut blocks: Vec<Vec<(String, V)>>) -> Vec<(String, V)> {
    if blocks.len() == 1 {
        return blocks.remove(0);
    }
    let mut owners = BTreeMap::new();
    let mut merged = Vec::new();
    for (block, entries) in blocks.into_iter().enumerate() {
        merged.extend(entries.into_iter().filter(|(key, _)| *owners.entry(key.clone()).or_insert(block) == block));
    }
    merged
}
