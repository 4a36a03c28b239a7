//! A task's warnings: one list, which the API has as one field for each kind.

use serde::{Deserialize, Serialize};

/// What a task's warning is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WarningKind {
    /// The current run takes far longer than usual.
    Stall,
    /// A target's `check` fails on every agent.
    Target,
    /// A run left processes listening on a port.
    KilledListener,
    /// Consul has a state that the task did not import.
    UnimportedState,
    /// A `check` block of the module fails.
    FailedCheck,
    /// The definition has a mistake.
    Definition,
}

/// The warnings of a task, in the order of their kinds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WarningFields", into = "WarningFields")]
pub struct TaskWarnings(Vec<(WarningKind, String)>);

impl TaskWarnings {
    /// Adds warnings of one kind.
    #[must_use]
    pub fn with(mut self, kind: WarningKind, texts: impl IntoIterator<Item = String>) -> Self {
        let end = self.0.partition_point(|(other, _)| *other <= kind);
        self.0.splice(end..end, texts.into_iter().map(|text| (kind, text)));
        self
    }

    /// Returns all warnings.
    pub fn iter(&self) -> impl Iterator<Item = (WarningKind, &String)> {
        self.0.iter().map(|(kind, text)| (*kind, text))
    }

    /// Returns the warnings of one kind.
    pub fn of(&self, kind: WarningKind) -> impl Iterator<Item = &String> {
        self.iter().filter(move |(other, _)| *other == kind).map(|(_, text)| text)
    }
}

#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct WarningFields {
    /// A warning that a run left processes listening on a port, which were terminated. Cleared by a successful run that
    /// leaves none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    killed_listener_warning: Option<String>,
    /// A warning that the current run takes far longer than the task's successful runs did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stall_warning: Option<String>,
    /// A warning that Consul has a Terraform state with the task's name, which the task did not import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unimported_state_warning: Option<String>,
    /// Warnings about the task's targets whose `check` fails on every agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    target_warnings: Vec<String>,
    /// Warnings about the module's `check` blocks that failed in the latest apply or drift check. Their messages require
    /// the operate role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    check_warnings: Vec<String>,
    /// Mistakes in the definition that let runs succeed with the wrong target or the wrong instances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    definition_warnings: Vec<String>,
}

impl From<TaskWarnings> for WarningFields {
    fn from(warnings: TaskWarnings) -> Self {
        let texts = |kind| warnings.of(kind).cloned();
        Self {
            killed_listener_warning: texts(WarningKind::KilledListener).next(),
            stall_warning: texts(WarningKind::Stall).next(),
            unimported_state_warning: texts(WarningKind::UnimportedState).next(),
            target_warnings: texts(WarningKind::Target).collect(),
            check_warnings: texts(WarningKind::FailedCheck).collect(),
            definition_warnings: texts(WarningKind::Definition).collect(),
        }
    }
}

impl From<WarningFields> for TaskWarnings {
    fn from(fields: WarningFields) -> Self {
        Self::default()
            .with(WarningKind::KilledListener, fields.killed_listener_warning)
            .with(WarningKind::Stall, fields.stall_warning)
            .with(WarningKind::UnimportedState, fields.unimported_state_warning)
            .with(WarningKind::Target, fields.target_warnings)
            .with(WarningKind::FailedCheck, fields.check_warnings)
            .with(WarningKind::Definition, fields.definition_warnings)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_documented_field_is_read_into_the_list_and_written_back() {
        let fields = json!({
            "killed_listener_warning": "killed", "stall_warning": "stall", "unimported_state_warning": "state",
            "target_warnings": ["fw-1", "fw-2"], "definition_warnings": ["alias"],
        });
        let warnings = TaskWarnings::deserialize(&fields).unwrap();
        let texts: Vec<_> = warnings.iter().map(|(_, text)| text).collect();
        assert_eq!(texts, ["stall", "fw-1", "fw-2", "killed", "state", "alias"]);
        assert_eq!(json!(warnings), fields);
        assert_eq!(json!(TaskWarnings::default()), json!({}));
    }
}
