//! Access control: tokens, roles, the rules of the configuration, and the decision about each request.
//!
//! A caller has an [`Identity`]: what it has proved, not what it claims. [`AccessRules`] and the [`TokenTable`] give its
//! [`ScopedRoles`], and each request has a [`Need`]. Every agent that answers a request decides by its own rules and its own
//! table. The leader does so too for a request that another agent has forwarded, so nobody gains rights through an
//! agent.
//!
//! # Invariants
//!
//! - The secret of a token is never stored: only its [`TokenHash`]. Debug output contains neither.
//! - The answer is the same for an unknown, a revoked and an expired token.
//! - Anonymous callers can never manage tokens.
//!
//! # Not here
//!
//! Clocks (time is an argument), randomness (likewise), paths of the API, registers.

mod caller;
mod identity;
mod lockout;
mod pattern;
mod record;
mod role;
mod rules;
mod token;
mod token_table;

pub use self::caller::Caller;
pub use self::identity::{Identity, NAME_MAX, NAMES_MAX, TokenIdentity};
pub use self::lockout::{Locked, Lockout};
pub use self::pattern::{PATTERN_MAX, PatternError, check_pattern, matches};
pub use self::record::{DESCRIPTION_MAX, PATTERNS_MAX, RecordError, TokenRecord};
pub use self::role::{Need, Role, Scope, ScopedRole, ScopedRoles, TaskSelector};
pub use self::rules::{AccessRules, Anonymous, CertificateRule, OPEN_BY_DEFAULT, OPENABLE, Unknown};
pub use self::token::{PREFIX, Secret, TokenError, TokenHash, fuzz_token};
pub use self::token_table::TokenTable;
