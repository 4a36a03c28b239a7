//! The module of a task at cluster version 6. The rest of such a task is a [`LocalTask`](crate::records::tasks::LocalTask).

use std::collections::BTreeMap;

use quorate_proto::message::Entry;

use crate::definition::TaskSpec;
use crate::records::{Encoding, Owner, REVISION_CONTENT, Record, Register};
use crate::registry::{Task, TaskRevision, plain_variables};
use crate::revision::{Digest, Layer, ModuleSnapshot};

/// The module, providers and variables that a task's runs use. The content is keyed by task name.
pub(in crate::records) const MODULE: Record<ModuleSnapshot> = Record::json("revision/").owned_by(Owner::Task);
/// Hashes of a task's conditions. Only deleted.
const WATCHED: Register = Register { owner: Owner::Task, ..Register::new("watched/", Encoding::Json) };
pub(in crate::records) const REGISTERS: &[Register] = &[MODULE.register, WATCHED];

/// The module that a task last ran with.
#[derive(Debug, Clone)]
pub(in crate::records) struct LegacyModule {
    snapshot: ModuleSnapshot,
    /// The variables from the module content, if it was loaded.
    variables: Option<BTreeMap<String, String>>,
}

impl LegacyModule {
    pub(in crate::records) fn new(snapshot: ModuleSnapshot) -> Self {
        Self { snapshot, variables: None }
    }

    /// Whether the variables are neither those of `spec` nor loaded from the module content.
    pub(in crate::records) fn is_missing_variables(&self, spec: &TaskSpec) -> bool {
        self.variables.is_none() && self.snapshot.variables != Digest::of(&plain_variables(spec))
    }

    /// Loads the variables from the encoded module content.
    pub(in crate::records) fn set_content(&mut self, value: &[u8]) {
        self.variables = REVISION_CONTENT.decode(value).map(|content| content.variables);
    }

    /// Adds the module and its variables to a revision that was built from configuration files.
    pub(in crate::records) fn add_to(&self, revision: TaskRevision) -> TaskRevision {
        TaskRevision {
            number: self.snapshot.number.max(1),
            created_at: self.snapshot.origin.at,
            cause: self.snapshot.origin.cause,
            module: Some(self.snapshot.clone().into()),
            layers: vec![Layer { key: revision.spec.name.to_string(), ..Layer::default() }],
            ..revision.with_source_of(&self.snapshot, self.variables.as_ref())
        }
    }
}

/// Returns the writes that delete a task's legacy registers. The module content stays if a revision refers to it.
pub(in crate::records) fn delete(name: &str, task: &Task) -> impl Iterator<Item = Entry> {
    let is_used = task.revisions.iter().flat_map(|it| &it.layers).any(|layer| layer.key == name);
    let registers = REGISTERS.iter().chain((!is_used).then_some(&REVISION_CONTENT.register));
    registers.map(move |register| Entry::new(register.key(name), None))
}
