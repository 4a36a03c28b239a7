//! Bodies for tokens and access.

use quorate_core::access::{AnonymousPolicy, Role};
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// The request `POST /v1/tokens`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenWanted {
    /// The token's role.
    #[cfg_attr(test, schemars(with = "String", extend("enum" = ["read", "operate", "admin"])))]
    pub role: Role,
    /// Task name patterns. If empty, the token covers all tasks and requests that are not task-specific.
    #[serde(default)]
    #[cfg_attr(test, schemars(length(max = 10), inner(length(max = 128))))]
    pub tasks: Vec<String>,
    /// The token's purpose.
    #[serde(default)]
    #[cfg_attr(test, schemars(length(max = 200)))]
    pub description: String,
    /// The lifetime, such as `720h`. If null, the token is valid until revoked.
    #[serde(default)]
    pub ttl: Option<String>,
}

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenBody {
    /// The token's ID, which is not secret.
    pub accessor: String,
    /// The token's purpose.
    pub description: String,
    /// `read`, `operate` or `admin`.
    pub role: OpenEnum<Role>,
    /// The task name patterns that the token covers. Empty means all tasks.
    pub tasks: Vec<String>,
    /// The creation time, RFC 3339 in UTC.
    pub created: String,
    /// The caller that created the token.
    pub created_by: String,
    /// The expiry time, RFC 3339 in UTC. Null if the token never expires.
    pub expires: Option<String>,
    /// The hour of last use, RFC 3339 in UTC. Null if never used.
    pub last_used: Option<String>,
    /// When the secret was last rotated, RFC 3339 in UTC. Null if never rotated.
    pub rotated: Option<String>,
}

/// `GET /v1/tokens`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Tokens {
    /// Sorted by accessor.
    pub tokens: Vec<TokenBody>,
    /// The request ID.
    pub request_id: String,
}

/// `GET /v1/tokens/{accessor}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenText {
    /// The token.
    pub token: TokenBody,
    /// The request ID.
    pub request_id: String,
}

/// A newly created or rotated token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenMade {
    /// The token.
    pub token: TokenBody,
    /// The secret, which is only returned in this response.
    pub secret: String,
    /// The request ID.
    pub request_id: String,
}

impl std::fmt::Debug for TokenMade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenMade").field("token", &self.token).finish_non_exhaustive()
    }
}

/// `DELETE /v1/tokens/{accessor}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenRevoked {
    /// The accessor of the revoked token.
    pub revoked: String,
    /// The request ID.
    pub request_id: String,
}

/// A role scoped to a set of tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct TokenRole {
    /// `read`, `operate` or `admin`.
    pub role: String,
    /// The task name patterns that the role covers. Empty means all tasks.
    pub tasks: Vec<String>,
}

/// `GET /v1/tokens/self`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenSelf {
    /// `anonymous`, `token`, `certificate` or `socket`.
    #[cfg_attr(test, schemars(extend("enum" = ["anonymous", "token", "certificate", "socket", "agent"])))]
    pub kind: String,
    /// The human-readable identity.
    pub name: String,
    /// The address of the client.
    pub address: String,
    /// The agent that received the request.
    pub agent: String,
    /// Whether there is an `access` block.
    pub access: bool,
    /// The caller's permissions without a token: `deny`, `read` or `write`.
    pub anonymous: OpenEnum<AnonymousPolicy>,
    /// The caller's additional permissions.
    pub roles: Vec<TokenRole>,
    /// The token of the request, if there is one.
    pub token: Option<TokenBody>,
    /// The request ID.
    pub request_id: String,
}

/// The access control of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct AccessBody {
    /// Whether there is an `access` block.
    pub enabled: bool,
    /// Permissions of anonymous callers: `deny`, `read` or `write`.
    pub anonymous: OpenEnum<AnonymousPolicy>,
    /// Whether all remote callers have full write access (`insecure = true`).
    pub insecure: bool,
}
