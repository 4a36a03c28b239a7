//! Configured access rules, which determine a caller's permissions together with the token table.

use std::collections::BTreeSet;

use super::identity::{Identity, TokenIdentity};
use super::pattern::matches;
use super::role::{Role, ScopedRole, ScopedRoles, TaskSelector};
use super::token_table::TokenTable;

/// Paths that can be configured to allow unauthenticated access.
pub const OPENABLE_PATHS: [&str; 6] = ["/livez", "/readyz", "/leader", "/metrics", "/v1/health", "/openapi.json"];
/// Paths that allow unauthenticated access by default, for orchestrators, load balancers and the Consul health check.
pub const OPEN_BY_DEFAULT: [&str; 4] = ["/livez", "/readyz", "/leader", "/v1/health"];

/// The default policy for anonymous callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnonymousPolicy {
    /// No permissions.
    Deny,
    /// The permissions of the `read` role.
    Read,
    /// All permissions except token management. Intended for use until all clients have tokens.
    Write,
}

impl AnonymousPolicy {
    /// Returns the policy's name in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

/// Grants a role to callers that present a certificate with a matching name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateRule {
    /// Pattern for the common name or an alternative name.
    pub pattern: String,
    /// The permissions that the rule grants.
    pub scoped_role: ScopedRole,
}

/// The `access` block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRules {
    /// The policy for anonymous callers.
    pub default: AnonymousPolicy,
    /// Paths that require no permissions.
    pub open: BTreeSet<String>,
    /// Rules for certificates. All matching rules apply.
    pub certificates: Vec<CertificateRule>,
}

/// The caller presented a token that never existed, was revoked or has expired. The response does not reveal which.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the token is unknown: it was never created, was revoked, or has expired")]
pub struct UnknownToken;

impl AccessRules {
    /// Resolves a caller's identity and permissions. `now` is in Unix seconds.
    pub fn authenticate(
        &self,
        identity: &Identity,
        tokens: &TokenTable,
        now: i64,
    ) -> Result<(Identity, ScopedRoles), UnknownToken> {
        let anonymous_roles = match self.default {
            AnonymousPolicy::Deny => Vec::new(),
            AnonymousPolicy::Read => vec![ScopedRole::all(Role::Read)],
            AnonymousPolicy::Write => vec![ScopedRole::all(Role::Admin)],
        };
        let with_roles =
            |identity_roles: Vec<ScopedRole>| ScopedRoles { anonymous: anonymous_roles.clone(), identity_roles };
        match identity {
            Identity::Anonymous => Ok((Identity::Anonymous, with_roles(Vec::new()))),
            Identity::Token(TokenIdentity { hash, .. }) => {
                let (accessor, record) = tokens.find(*hash, now).ok_or(UnknownToken)?;
                let token = TokenIdentity {
                    hash: *hash,
                    accessor: accessor.to_owned(),
                    description: record.description.clone(),
                };
                Ok((Identity::Token(token), with_roles(vec![record.scoped_role()])))
            }
            Identity::Certificate(names) => {
                let matches_certificate =
                    |rule: &&CertificateRule| names.iter().any(|name| matches(&rule.pattern, name));
                let identity_roles =
                    self.certificates.iter().filter(matches_certificate).map(|rule| rule.scoped_role.clone()).collect();
                Ok((identity.clone(), with_roles(identity_roles)))
            }
            Identity::Socket { admin: true, .. } => {
                Ok((identity.clone(), with_roles(vec![ScopedRole::all(Role::Admin)])))
            }
            Identity::Socket { admin: false, .. } => Ok((identity.clone(), with_roles(Vec::new()))),
            // Agents use separate routes. On client routes they have no permissions, not even the anonymous ones.
            Identity::Member => Ok((Identity::Member, ScopedRoles::default())),
        }
    }
}

impl Default for AccessRules {
    fn default() -> Self {
        Self {
            default: AnonymousPolicy::Deny,
            open: OPEN_BY_DEFAULT.map(str::to_owned).into(),
            certificates: Vec::new(),
        }
    }
}

impl CertificateRule {
    /// Creates a rule that grants `role` for the tasks that match `tasks`, or for all tasks if `tasks` is empty.
    pub fn new(pattern: String, role: Role, tasks: Vec<String>) -> Self {
        Self { pattern, scoped_role: ScopedRole { role, tasks: TaskSelector::new(tasks) } }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::TokenRecord;
    use super::super::record::tests::record;
    use super::super::role::{RequiredPermission, Scope};
    use super::super::token::Secret;
    use super::*;

    const NOW: i64 = 1000;

    fn tokens() -> TokenTable {
        let mut tokens = TokenTable::default();
        let some = [
            ("ro", record(1, Role::Read)),
            ("op", TokenRecord { tasks: vec!["web-*".to_owned()], ..record(2, Role::Operate) }),
            ("root", TokenRecord { description: "the first".to_owned(), ..record(3, Role::Admin) }),
            ("over", TokenRecord { expires: Some(NOW), ..record(4, Role::Admin) }),
        ];
        for (accessor, record) in some {
            tokens.put(accessor.to_owned(), Some(record));
        }
        tokens
    }

    fn rules(default: AnonymousPolicy) -> AccessRules {
        let certificates = vec![
            CertificateRule::new("*.ops.example".to_owned(), Role::Admin, Vec::new()),
            CertificateRule::new("ci-*".to_owned(), Role::Operate, vec!["web-*".to_owned()]),
        ];
        AccessRules { default, certificates, ..AccessRules::default() }
    }

    fn token(byte: u8) -> Identity {
        let hash = Secret::new([byte; 32]).hash();
        // The accessor and description in a request are not trusted.
        Identity::Token(TokenIdentity { hash, accessor: "root".to_owned(), description: "me".to_owned() })
    }

    fn certificate(names: &[&str]) -> Identity {
        Identity::Certificate(names.iter().map(|name| (*name).to_owned()).collect())
    }

    fn socket(admin: bool) -> Identity {
        Identity::Socket { uid: 0, user: None, admin }
    }

    /// Returns every kind of caller, with its own highest role for a matching task, a non-matching task, and non-task
    /// requests.
    fn callers() -> Vec<(Identity, [Option<Role>; 3])> {
        let (read, operate, admin) = (Some(Role::Read), Some(Role::Operate), Some(Role::Admin));
        vec![
            (Identity::Anonymous, [None; 3]),
            (token(1), [read; 3]),
            (token(2), [operate, None, None]),
            (token(3), [admin; 3]),
            (certificate(&["a.ops.example"]), [admin; 3]),
            (certificate(&["someone", "ci-7"]), [operate, None, None]),
            (certificate(&["a.ops.example.evil", "xci-7"]), [None; 3]),
            (certificate(&[]), [None; 3]),
            (certificate(&["ci-7", "b.ops.example"]), [admin; 3]),
            (socket(true), [admin; 3]),
            (socket(false), [None; 3]),
        ]
    }

    #[test]
    fn authorization_is_correct_for_every_caller_default_policy_and_permission() {
        let scopes = [Scope::Task("web-1".to_owned()), Scope::Task("db".to_owned()), Scope::Global];
        for (default, anonymous_roles) in [
            (AnonymousPolicy::Deny, None),
            (AnonymousPolicy::Read, Some(Role::Read)),
            (AnonymousPolicy::Write, Some(Role::Admin)),
        ] {
            for (identity, identity_roles) in callers() {
                let (_, roles) = rules(default).authenticate(&identity, &tokens(), NOW).unwrap();
                for (scope, identity_roles) in scopes.iter().zip(identity_roles) {
                    for role in [Role::Read, Role::Operate, Role::Admin] {
                        let need = RequiredPermission::new(role, scope.clone());
                        let what = format!("{identity} by default {} against {need:?}", default.as_str());
                        assert_eq!(roles.allows(&need), identity_roles.max(anonymous_roles) >= Some(role), "{what}");
                        assert_eq!(
                            roles.allows(&need.require_identity()),
                            identity_roles >= Some(role),
                            "{what}, with a name"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn a_token_has_the_identity_of_its_record() {
        let (identity, _) = rules(AnonymousPolicy::Deny).authenticate(&token(3), &tokens(), NOW).unwrap();
        assert_eq!(identity.to_string(), "token root (the first)");
        let (identity, _) = rules(AnonymousPolicy::Deny).authenticate(&token(1), &tokens(), NOW).unwrap();
        assert_eq!(identity.to_string(), "token ro");
    }

    #[test]
    fn unknown_and_expired_tokens_get_the_same_refusal_with_any_default_role() {
        for default in [AnonymousPolicy::Deny, AnonymousPolicy::Read, AnonymousPolicy::Write] {
            assert_eq!(rules(default).authenticate(&token(9), &tokens(), NOW), Err(UnknownToken));
            assert_eq!(rules(default).authenticate(&token(4), &tokens(), NOW), Err(UnknownToken));
            assert!(rules(default).authenticate(&token(4), &tokens(), NOW - 1).is_ok());
        }
        assert_eq!(tokens().expired(NOW), ["over"]);
    }

    #[test]
    fn a_member_identity_has_no_client_permissions() {
        for default in [AnonymousPolicy::Deny, AnonymousPolicy::Write] {
            let (_, roles) = rules(default).authenticate(&Identity::Member, &tokens(), NOW).unwrap();
            assert!(!roles.allows(&RequiredPermission::new(Role::Read, Scope::Any)));
        }
    }
}
