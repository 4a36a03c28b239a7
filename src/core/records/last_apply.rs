//! The revision and the inputs with which a module was last applied, and the resources that resulted.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::{Data, Query};
use crate::ids::ResourceId;
use crate::revision::RevisionId;
use crate::rollout::OutputsByTask;
use crate::task::{Inputs, RunId};

/// A module's last successful apply. Another agent plans with these inputs to distinguish a real removal from a module
/// that behaves differently on that agent. Each successful apply replaces the whole record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LastApply {
    /// The ID of the successful run.
    pub run: RunId,
    /// The applied revision.
    pub revision: RevisionId,
    /// The resources in the state after the apply, or `None` if its executor or leader did not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<BTreeSet<ResourceId>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<Value>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    data: Vec<(Query, Arc<Data>)>,
    /// Upstream outputs with sensitive values redacted. The plan uses the current values for those.
    #[serde(default, skip_serializing_if = "OutputsByTask::is_empty")]
    outputs: OutputsByTask,
}

impl LastApply {
    /// Creates the record for a successful run.
    pub fn new(run: RunId, revision: RevisionId, inputs: Inputs, resources: Option<&[ResourceId]>) -> Self {
        Self {
            run,
            revision,
            resources: resources.map(|ids| ids.iter().copied().collect_set()),
            outputs: inputs.redacted().outputs,
            members: inputs.members,
            data: inputs.data.into_iter().collect(),
        }
    }

    /// Returns the inputs of the recorded run.
    pub fn inputs(&self) -> Inputs {
        Inputs {
            members: self.members.clone(),
            data: self.data.iter().cloned().collect_map(),
            outputs: self.outputs.clone(),
            ..Inputs::default()
        }
    }
}
