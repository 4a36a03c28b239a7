//! Bodies about the health of an agent.

use serde::{Deserialize, Serialize};

/// `GET /v1/health`: empty, as in CTS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Health {}

/// `GET /readyz`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Readiness {
    /// Whether the agent can process changes.
    pub ready: bool,
    /// Why not; empty when it is ready.
    pub reasons: Vec<Reason>,
    /// With `verbose`: every check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Vec<Check>>,
}

/// A check that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Reason {
    /// Its name.
    #[cfg_attr(test, schemars(extend("enum" = ["majority", "leader", "caught-up", "vote", "disk", "stopping"])))]
    pub check: String,
    /// The result as text.
    pub reason: String,
}

/// `GET /livez?verbose`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Liveness {
    /// Always true.
    pub alive: bool,
    /// Every check.
    pub checks: Vec<Check>,
}

/// A check with its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Check {
    /// Its name.
    pub check: String,
    /// Whether its condition holds.
    pub passed: bool,
    /// The result as text.
    pub text: String,
    /// It never makes an agent unready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub advisory: bool,
}
