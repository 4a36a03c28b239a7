//! How far a request of a person overrules the guards of its task.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The loss of instances that a request accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accepted {
    /// The guards had no objection at its time, so the person has seen no loss.
    Nothing,
    /// These were left then, as hashed names. The guards judge a further loss as if they had been applied.
    Instances(BTreeSet<u64>),
    /// Its leader has not stored what it saw.
    Everything,
}
