//! The reason for having no leader, in parts.

use quorate_cluster::no_leader::{Clause, ELECTION};
use quorate_core::version_13;
use serde::{Deserialize, Serialize};

use super::Cluster;

/// One statement about why there is no leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ClauseBody {
    /// The statement. The wording may change.
    pub text: String,
    /// If it only says that some members or seeds are absent: their IDs or addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<String>,
}

impl From<Clause> for ClauseBody {
    fn from(Clause { text, absent }: Clause) -> Self {
        Self { text, absent }
    }
}

impl Cluster {
    /// Explains why there is no leader, for a sentence that already says whether there is a quorum. Omits the clauses that
    /// only list members that are shown elsewhere. `is_shown` gets a member's ID or gossip address.
    pub fn explain_no_leader(&self, is_shown: impl Fn(&str) -> bool) -> String {
        let mut clauses = self.reason_clauses.clone();
        if clauses.is_empty() {
            clauses.extend(version_13::reason_clauses(&self.reason).map(Into::into));
        }
        clauses.retain(|clause| clause.absent.is_empty() || !clause.absent.iter().all(|name| is_shown(name)));
        let texts: Vec<String> = clauses.into_iter().map(|clause| clause.text).collect();
        if texts.is_empty() { ELECTION.to_owned() } else { texts.join("; ") }
    }
}
