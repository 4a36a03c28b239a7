//! The output values of a module.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::spec::HIDDEN;
use crate::ids::TaskName;

/// Limit of the outputs of one task as JSON, in bytes. They are stored with each run, and sent to each later one.
pub const OUTPUTS_MAX: usize = 1 << 20;

/// The outputs of several tasks.
pub type OutputsByTask = BTreeMap<TaskName, Arc<Outputs>>;

/// The outputs of one task.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outputs {
    /// By name.
    pub values: BTreeMap<String, Value>,
    /// The names of those that only runs may see.
    pub sensitive: BTreeSet<String>,
    /// Those of them that Terraform has not marked, each with the secrets of the run that it contains. That may be by
    /// chance, so later tasks get them unmarked too: a mark would make their `for_each` fail.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unmarked: BTreeMap<String, BTreeSet<String>>,
}

impl Outputs {
    /// The outputs as people may see them.
    #[must_use]
    pub fn hidden(&self) -> Self {
        let mut shown = Self { unmarked: BTreeMap::new(), ..self.clone() };
        shown.values.extend(self.sensitive.iter().map(|name| (name.clone(), HIDDEN.into())));
        shown
    }

    /// The sensitive outputs.
    pub fn secrets(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.values.iter().filter(|(name, _)| self.sensitive.contains(*name))
    }

    /// The strings and numbers in them, which no log may show.
    pub fn secret_texts(&self) -> Vec<String> {
        let mut open: Vec<&Value> = self.secrets().map(|(_, value)| value).collect();
        // Terraform may print a part of an unmarked value.
        let mut texts: Vec<String> = self.unmarked.values().flatten().cloned().collect();
        while let Some(value) = open.pop() {
            match value {
                Value::String(text) => texts.push(text.clone()),
                Value::Number(number) => texts.push(number.to_string()),
                Value::Array(items) => open.extend(items),
                Value::Object(fields) => open.extend(fields.values()),
                Value::Null | Value::Bool(_) => {}
            }
        }
        texts
    }
}

impl fmt::Debug for Outputs {
    /// Without the values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}
