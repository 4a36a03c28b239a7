//! The extent to which an operator's request overrides a task's guards.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The loss of instances that a request accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AcceptedLoss {
    /// No guard was tripped at the time of the request, so the operator accepted no loss.
    Nothing,
    /// The hashed names of the instances that remained at the time of the request. Guards measure further losses
    /// against them.
    Instances(BTreeSet<u64>),
    /// Any loss is accepted, because the leader that received the request did not store the instances.
    Everything,
}
