//! Bodies about tokens and access.

use quorate_core::access::Role;
use serde::{Deserialize, Serialize};

/// The request `POST /v1/tokens`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenWanted {
    /// What it may do.
    #[cfg_attr(test, schemars(with = "String", extend("enum" = ["read", "operate", "admin"])))]
    pub role: Role,
    /// Patterns of task names; empty: no limit, also requests about other things than tasks.
    #[serde(default)]
    #[cfg_attr(test, schemars(length(max = 10), inner(length(max = 128))))]
    pub tasks: Vec<String>,
    /// Its purpose.
    #[serde(default)]
    #[cfg_attr(test, schemars(length(max = 200)))]
    pub description: String,
    /// Lifetime, such as `720h`; null: until it is revoked.
    #[serde(default)]
    pub ttl: Option<String>,
}

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenBody {
    /// Its id, which is not secret.
    pub accessor: String,
    /// Its purpose.
    pub description: String,
    /// `read`, `operate` or `admin`.
    #[cfg_attr(test, schemars(extend("enum" = ["read", "operate", "admin"])))]
    pub role: String,
    /// Patterns of the tasks that it is for; empty: all.
    pub tasks: Vec<String>,
    /// RFC 3339 in UTC.
    pub created: String,
    /// Its creator.
    pub created_by: String,
    /// RFC 3339 in UTC; null: never.
    pub expires: Option<String>,
    /// The hour in which it was used last, RFC 3339 in UTC; null: not yet.
    pub last_used: Option<String>,
    /// When its secret was last replaced, RFC 3339 in UTC; null: never.
    pub rotated: Option<String>,
}

/// `GET /v1/tokens`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Tokens {
    /// Sorted by accessor.
    pub tokens: Vec<TokenBody>,
    /// Id of the request.
    pub request_id: String,
}

/// `GET /v1/tokens/{accessor}`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenText {
    /// The token.
    pub token: TokenBody,
    /// Id of the request.
    pub request_id: String,
}

/// A token that was created or has a new secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenMade {
    /// The token.
    pub token: TokenBody,
    /// Its secret, which only this answer contains.
    pub secret: String,
    /// Id of the request.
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
    /// Id of the request.
    pub request_id: String,
}

/// A role for some tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct TokenRole {
    /// `read`, `operate` or `admin`.
    pub role: String,
    /// Patterns of the tasks that it is for; empty: all.
    pub tasks: Vec<String>,
}

/// `GET /v1/tokens/self`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenSelf {
    /// `anonymous`, `token`, `certificate` or `socket`.
    #[cfg_attr(test, schemars(extend("enum" = ["anonymous", "token", "certificate", "socket", "agent"])))]
    pub kind: String,
    /// The identity as text.
    pub name: String,
    /// The address of the client.
    pub address: String,
    /// The agent that received it.
    pub agent: String,
    /// Whether there is an `access` block.
    pub access: bool,
    /// Rights of anonymous callers: `deny`, `read` or `write`.
    #[cfg_attr(test, schemars(extend("enum" = ["deny", "read", "write"])))]
    pub anonymous: String,
    /// The other rights of this caller.
    pub roles: Vec<TokenRole>,
    /// The token of the request, if there is one.
    pub token: Option<TokenBody>,
    /// Id of the request.
    pub request_id: String,
}

/// The access control of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct AccessBody {
    /// Whether there is an `access` block.
    pub enabled: bool,
    /// Rights of anonymous callers: `deny`, `read` or `write`.
    #[cfg_attr(test, schemars(extend("enum" = ["deny", "read", "write"])))]
    pub anonymous: String,
    /// Every caller on another machine may change everything (`insecure = true`).
    pub insecure: bool,
}
