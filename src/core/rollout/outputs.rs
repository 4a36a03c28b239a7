//! The output values of a module.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::spec::REDACTED;
use crate::ids::TaskName;

/// The maximum size of a task's outputs as JSON, in bytes. Outputs are stored with each run and sent to each later run.
pub const OUTPUTS_MAX: usize = 1 << 20;

/// The outputs of several tasks.
pub type OutputsByTask = BTreeMap<TaskName, Arc<Outputs>>;

/// The outputs of one task.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outputs {
    /// The output values, by name.
    pub values: BTreeMap<String, Value>,
    /// The names of the outputs that are visible only to runs.
    pub sensitive: BTreeSet<String>,
    /// The sensitive outputs that Terraform did not mark as such, each with the run secrets that it contains. The match
    /// may be a coincidence, so later tasks also receive them unmarked: a sensitive value would break their `for_each`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unmarked: BTreeMap<String, BTreeSet<String>>,
}

impl Outputs {
    /// Returns a copy with the sensitive values redacted.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let mut redacted = Self { unmarked: BTreeMap::new(), ..self.clone() };
        redacted.values.extend(self.sensitive.iter().map(|name| (name.clone(), REDACTED.into())));
        redacted
    }

    /// The sensitive outputs.
    pub fn secrets(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.values.iter().filter(|(name, _)| self.sensitive.contains(*name))
    }

    /// Returns the strings and numbers in the sensitive outputs, which must be redacted from logs.
    pub fn secret_strings(&self) -> Vec<String> {
        let mut stack: Vec<&Value> = self.secrets().map(|(_, value)| value).collect();
        // Terraform may print a part of an unmarked value.
        let mut strings: Vec<String> = self.unmarked.values().flatten().cloned().collect();
        while let Some(value) = stack.pop() {
            match value {
                Value::String(text) => strings.push(text.clone()),
                Value::Number(number) => strings.push(number.to_string()),
                Value::Array(items) => stack.extend(items),
                Value::Object(fields) => stack.extend(fields.values()),
                Value::Null | Value::Bool(_) => {}
            }
        }
        strings
    }
}

impl fmt::Debug for Outputs {
    /// Prints only the output names.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}
