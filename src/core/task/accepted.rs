//! The extent to which an operator's request overrides a task's guards.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The loss of instances that a request accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AcceptedLoss {
    /// The request is no override, or no guard was tripped at that time.
    Nothing,
    /// The hashed names of the instances that remained at the time of the request. Guards measure further losses
    /// against them.
    Instances(BTreeSet<u64>),
    /// Any loss is accepted. Only releases up to 0.8.0 store this.
    Everything,
}
