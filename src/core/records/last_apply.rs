//! The revision and the inputs with which a module was last applied.

use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::{Data, Query};
use crate::revision::RevisionId;
use crate::rollout::OutputsByTask;
use crate::task::{Inputs, RunId};

/// The last successful apply of a module. Another agent plans with it, to tell a real removal from a module that differs there. Each successful
/// apply replaces the whole record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LastApply {
    /// The run.
    pub run: RunId,
    /// Its revision.
    pub revision: RevisionId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<Value>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    data: Vec<(Query, Arc<Data>)>,
    /// Without the sensitive values. The plan gets the present ones.
    #[serde(default, skip_serializing_if = "OutputsByTask::is_empty")]
    outputs: OutputsByTask,
}

impl LastApply {
    /// For a run that has succeeded.
    pub fn new(run: RunId, revision: RevisionId, inputs: Inputs) -> Self {
        Self {
            run,
            revision,
            outputs: inputs.hidden().outputs,
            members: inputs.members,
            data: inputs.data.into_iter().collect(),
        }
    }

    /// The inputs of that run.
    pub fn inputs(&self) -> Inputs {
        Inputs {
            members: self.members.clone(),
            data: self.data.iter().cloned().collect_map(),
            outputs: self.outputs.clone(),
            ..Inputs::default()
        }
    }
}
