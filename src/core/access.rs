//! Access control: tokens, roles, configured rules, and request authorization.
//!
//! A caller has an authenticated [`Identity`]. [`AccessRules`] and the [`TokenTable`] map it to [`ScopedRoles`], which
//! must satisfy the request's [`RequiredPermission`]. Every agent authorizes the requests it serves against its own rules and token
//! table. The leader also does so for forwarded requests, so a caller cannot gain permissions by going through another
//! agent.
//!
//! # Invariants
//!
//! - A token's secret is never stored, only its [`TokenHash`]. Debug output contains neither.
//! - Unknown, revoked and expired tokens get the same response.
//! - Anonymous callers can never manage tokens.
//!
//! Time and randomness are passed in as arguments. API routing and storage are handled outside this module.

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
pub use self::identity::{Identity, NAME_MAX, NAMES_MAX, TokenIdentity, UNKNOWN_UID};
pub use self::lockout::{Locked, Lockout};
pub use self::pattern::{PATTERN_MAX, PatternError, check_pattern, matches};
pub use self::record::{DESCRIPTION_MAX, PATTERNS_MAX, RecordError, TokenRecord};
pub use self::role::{RequiredPermission, Role, Scope, ScopedRole, ScopedRoles, TaskSelector};
pub use self::rules::{AccessRules, AnonymousPolicy, CertificateRule, OPEN_BY_DEFAULT, OPENABLE_PATHS, UnknownToken};
#[cfg(feature = "testing")]
pub use self::token::fuzz_token;
pub use self::token::{PREFIX, Secret, TokenError, TokenHash};
pub use self::token_table::TokenTable;
