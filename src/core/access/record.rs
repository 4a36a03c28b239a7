//! Token records, each stored as JSON in its own register.

use serde::{Deserialize, Serialize};

use super::pattern::check_pattern;
use super::role::{Role, ScopedRole, TaskSelector};
use super::token::TokenHash;

/// Maximum description length, in bytes.
pub const DESCRIPTION_MAX: usize = 200;
/// Maximum number of task patterns per token.
pub const PATTERNS_MAX: usize = 10;

/// A token's stored hash, permissions and metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The hash of the token's secret.
    #[serde(with = "hex")]
    pub hash: TokenHash,
    /// The role that the token grants.
    pub role: Role,
    /// Task name patterns that restrict the role. If empty, the role covers all tasks and all non-task requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<String>,
    /// What the token is used for.
    #[serde(default)]
    pub description: String,
    /// Creation time, in Unix seconds.
    pub created: i64,
    /// The caller that created the token.
    pub created_by: String,
    /// Expiration time, in Unix seconds. `None` if the token never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<i64>,
    /// The hour of last use, in Unix seconds. `None` if the token was never used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<i64>,
    /// When the secret was last rotated, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<i64>,
}

/// Why a token record is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RecordError(String);

impl TokenRecord {
    /// Returns the permissions that the token grants.
    pub fn scoped_role(&self) -> ScopedRole {
        ScopedRole { role: self.role, tasks: TaskSelector::new(self.tasks.clone()) }
    }

    /// Whether the token has expired at `now`, in Unix seconds.
    pub fn is_expired(&self, now: i64) -> bool {
        self.expires.is_some_and(|expires_at| expires_at <= now)
    }

    /// Validates the user-supplied fields.
    pub fn check(&self) -> Result<(), RecordError> {
        let invalid = |reason: String| Err(RecordError(reason));
        if self.description.len() > DESCRIPTION_MAX {
            return invalid(format!(
                "the description has {} bytes, the limit is {DESCRIPTION_MAX}",
                self.description.len()
            ));
        }
        if self.description.chars().any(char::is_control) {
            return invalid("the description contains a newline or another control character".to_owned());
        }
        if self.tasks.len() > PATTERNS_MAX {
            return invalid(format!("there are {} task patterns, the limit is {PATTERNS_MAX}", self.tasks.len()));
        }
        for pattern in &self.tasks {
            if let Err(reason) = check_pattern(pattern) {
                return invalid(format!("the task pattern {pattern:?} {reason}"));
            }
            if pattern.contains(|c: char| c.is_whitespace() || c == ',') {
                return invalid(format!(
                    "the task pattern {pattern:?} contains whitespace or a comma, so it cannot match any task"
                ));
            }
        }
        Ok(())
    }
}

mod hex {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::TokenHash;

    pub(super) fn serialize<S: Serializer>(hash: &TokenHash, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hash.to_hex())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TokenHash, D::Error> {
        TokenHash::from_hex(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("invalid token hash"))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::token::Secret;
    use super::*;

    pub(in crate::access) fn record(byte: u8, role: Role) -> TokenRecord {
        TokenRecord {
            hash: Secret::new([byte; 32]).hash(),
            role,
            tasks: Vec::new(),
            description: String::new(),
            created: 1,
            created_by: "me".to_owned(),
            expires: None,
            used: None,
            rotated: None,
        }
    }

    #[test]
    fn a_record_is_read_back_and_fits_a_register() {
        let largest = TokenRecord {
            tasks: vec!["x".repeat(super::super::PATTERN_MAX); PATTERNS_MAX],
            description: "d".repeat(DESCRIPTION_MAX),
            created_by: "c".repeat(200),
            expires: Some(i64::MAX),
            used: Some(i64::MAX),
            rotated: Some(i64::MAX),
            created: i64::MAX,
            ..record(1, Role::Operate)
        };
        largest.check().unwrap();
        let bytes = serde_json::to_vec(&largest).unwrap();
        // A value over 2 KiB would be stored in a separate file.
        assert!(bytes.len() < 2048, "{}", bytes.len());
        assert_eq!(serde_json::from_slice::<TokenRecord>(&bytes).unwrap(), largest);
        // Fields added by a later version are ignored. A record with an unknown role is rejected.
        let text = String::from_utf8(bytes).unwrap();
        assert!(serde_json::from_str::<TokenRecord>(&text.replacen('{', "{\"later\":1,", 1)).is_ok());
        assert!(serde_json::from_str::<TokenRecord>(&text.replace("operate", "god")).is_err());
    }

    #[test]
    fn an_invalid_record_is_refused() {
        let check = |record: TokenRecord| record.check().unwrap_err().to_string();
        let ok = record(1, Role::Read);
        assert!(check(TokenRecord { description: "x".repeat(201), ..ok.clone() }).contains("201 bytes"));
        assert!(check(TokenRecord { description: "a\nb".to_owned(), ..ok.clone() }).contains("newline"));
        assert!(check(TokenRecord { tasks: vec!["*".to_owned(); 11], ..ok.clone() }).contains("11 task patterns"));
        assert!(
            check(TokenRecord { tasks: vec!["web-*, db-*".to_owned()], ..ok.clone() })
                .contains("whitespace or a comma")
        );
        assert!(check(TokenRecord { tasks: vec![String::new()], ..ok }).contains("is empty"));
    }

    #[test]
    fn a_token_expires_exactly_at_its_expiry_time() {
        let ends = TokenRecord { expires: Some(100), ..record(1, Role::Read) };
        assert!(!ends.is_expired(99) && ends.is_expired(100) && !record(1, Role::Read).is_expired(i64::MAX));
    }
}
