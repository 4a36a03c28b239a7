//! Token management on the leader. Changes are serialized, start from the current registers, and return once a majority
//! has stored them. The leader updates its own token table at that point.

use std::collections::BTreeMap;

use quorate_base::clock;
use quorate_cluster::Lease;
use quorate_core::access::Caller;
use quorate_core::access::{Identity, Role, Secret, TokenRecord};
use quorate_peer::at_rest::Unreadable;
use quorate_peer::gossip::command::ProposeError;
use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{Authorizer, Registers, TOKEN, decode_tokens, now};

/// The store key that records the creation of the bootstrap token.
const BOOTSTRAP: &str = "access/bootstrap";
/// Maximum number of tokens. Each request is compared against all of them.
const TOKENS_MAX: usize = 1000;
/// Maximum token TTL, in seconds (100 years).
const TTL_MAX: i64 = 100 * 366 * 86_400;

/// The properties of a token to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewToken {
    /// The role that the token grants.
    pub role: Role,
    /// The tasks that the token is scoped to. Empty means all tasks.
    pub tasks: Vec<String>,
    /// A human-readable description.
    pub description: String,
    /// The lifetime in seconds. If `None`, the token is valid until revoked.
    pub ttl: Option<i64>,
}

/// A new token. Its secret is stored nowhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedToken {
    /// The public ID of the token.
    pub accessor: String,
    /// The stored record.
    pub record: TokenRecord,
    /// The secret, shown only once.
    pub secret: Secret,
}

/// An error from a token operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenStoreError {
    /// Access control is disabled. Nothing changed.
    #[error("access control is off: add an `access` block to the configuration of every agent")]
    Off,
    /// Only the leader can change tokens. Nothing changed.
    #[error("this agent is not the leader")]
    NotLeader,
    /// No token has this accessor. Nothing changed.
    #[error("there is no token with the accessor {0}")]
    Unknown(String),
    /// Nothing changed; the request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// Bootstrap already ran, the token limit is reached, or the store failed. Nothing changed.
    #[error("{0}")]
    Conflict(String),
    /// Leadership was lost, so the outcome is unknown.
    #[error(
        "leadership was lost before the change was acknowledged; whether it took effect is unknown: see \
         `quorate token list`"
    )]
    Lost,
}

impl From<Unreadable> for TokenStoreError {
    fn from(why: Unreadable) -> Self {
        Self::Conflict(why.to_string())
    }
}

impl From<ProposeError> for TokenStoreError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::NotLeader,
            ProposeError::Unknown => Self::Lost,
            ProposeError::Refused(why) => Self::Conflict(why),
        }
    }
}

/// The content of [`BOOTSTRAP`].
#[derive(Debug, Serialize, Deserialize)]
struct Bootstrap {
    accessor: String,
    at: i64,
    by: String,
}

impl Authorizer {
    /// Returns the store handles and the epoch, if this agent is the leader.
    pub(super) fn leadership(&self) -> Option<(&Registers, Epoch)> {
        let registers = self.registers.as_ref()?;
        let lease = *registers.lease.borrow();
        let lease = lease.filter(|lease| lease.is_live(std::time::Duration::ZERO, clock::now()))?;
        Some((registers, Lease::epoch(&lease)))
    }

    fn require_leader(&self) -> Result<(&Registers, Epoch), TokenStoreError> {
        self.rules().ok_or(TokenStoreError::Off)?;
        self.leadership().ok_or(TokenStoreError::NotLeader)
    }

    /// Creates a token.
    pub async fn create(&self, requested: NewToken, by: &Caller) -> Result<CreatedToken, TokenStoreError> {
        self.create_token(requested, by, Vec::new()).await
    }

    /// Creates the very first token. This works only once.
    pub async fn bootstrap(&self, by: &Caller) -> Result<CreatedToken, TokenStoreError> {
        if !matches!(by.identity, Identity::Socket { admin: true, .. }) {
            let why = "the first token can only be created on the host of an agent, over the socket admin.sock in its \
                       data directory: quorate token bootstrap";
            return Err(TokenStoreError::Invalid(why.to_owned()));
        }
        let (role, description) = (Role::Admin, "the first token (bootstrap)".to_owned());
        let requested = NewToken { role, tasks: Vec::new(), description, ttl: None };
        self.create_token(requested, by, vec![BOOTSTRAP]).await
    }

    async fn create_token(
        &self,
        requested: NewToken,
        by: &Caller,
        once: Vec<&str>,
    ) -> Result<CreatedToken, TokenStoreError> {
        let NewToken { role, tasks, description, ttl } = requested;
        let created = now();
        let expires = match ttl {
            Some(1..=TTL_MAX) => ttl.map(|ttl| created + ttl),
            Some(_) => {
                return Err(TokenStoreError::Invalid(
                    "the ttl must be between one second and a hundred years".to_owned(),
                ));
            }
            None => None,
        };
        let secret = Secret::new(random());
        let created_by = truncate(&by.to_string());
        let record = TokenRecord {
            hash: secret.hash(),
            role,
            tasks,
            description,
            created,
            created_by: created_by.clone(),
            expires,
            used: None,
            rotated: None,
        };
        record.check().map_err(|error| TokenStoreError::Invalid(error.to_string()))?;
        let (registers, epoch) = self.require_leader()?;
        let mut known = registers.cached_versions.lock().await;
        for key in &once {
            let Some(done) = registers.replica.get(key).await? else { continue };
            return Err(TokenStoreError::Conflict(already_bootstrapped_message(&done)));
        }
        let tokens = decode_tokens(registers.replica.list(TOKEN).await?);
        if tokens.len() >= TOKENS_MAX {
            let why = format!("the limit of {TOKENS_MAX} tokens is reached: revoke unused tokens");
            return Err(TokenStoreError::Conflict(why));
        }
        let accessor = generate_accessor(&tokens);
        let mut entries = vec![entry(&accessor, Some(&record))];
        for key in once {
            let done = Bootstrap { accessor: accessor.clone(), at: created, by: created_by.clone() };
            entries.push(Entry::new(key.to_owned(), serde_json::to_vec(&done).ok()));
        }
        registers.replica.propose(epoch, entries).await?;
        info!(accessor, role = %record.role, tasks = record.tasks.join(","), by = %by, "token created");
        self.update_cached_token(tokens, &accessor, Some(record.clone()));
        known.clear();
        Ok(CreatedToken { accessor, record, secret })
    }

    /// Deletes a token.
    pub async fn revoke(&self, accessor: &str, by: &Caller) -> Result<(), TokenStoreError> {
        let (registers, epoch) = self.require_leader()?;
        let mut known = registers.cached_versions.lock().await;
        let tokens = decode_tokens(registers.replica.list(TOKEN).await?);
        if !tokens.contains_key(accessor) {
            return Err(TokenStoreError::Unknown(accessor.to_owned()));
        }
        // Update the cache before the write commits, so that a revoked token stops working immediately.
        self.update_cached_token(tokens, accessor, None);
        known.clear();
        registers.replica.propose(epoch, vec![entry(accessor, None)]).await?;
        info!(accessor, by = %by, "token revoked");
        Ok(())
    }

    /// Gives a token a new secret. The old one becomes invalid.
    pub async fn rotate(&self, accessor: &str, by: &Caller) -> Result<CreatedToken, TokenStoreError> {
        let (registers, epoch) = self.require_leader()?;
        let mut known = registers.cached_versions.lock().await;
        let tokens = decode_tokens(registers.replica.list(TOKEN).await?);
        let old = tokens.get(accessor).filter(|record| !record.is_expired(now()));
        let old = old.ok_or_else(|| TokenStoreError::Unknown(accessor.to_owned()))?;
        let secret = Secret::new(random());
        let record = TokenRecord { hash: secret.hash(), rotated: Some(now()), ..old.clone() };
        registers.replica.propose(epoch, vec![entry(accessor, Some(&record))]).await?;
        info!(accessor, by = %by, "token secret rotated");
        self.update_cached_token(tokens, accessor, Some(record.clone()));
        known.clear();
        Ok(CreatedToken { accessor: accessor.to_owned(), record, secret })
    }

    /// Deletes expired tokens and persists last-used times. Returns the number of deleted tokens.
    pub(super) async fn write_sweep(&self, used: BTreeMap<String, i64>) -> Result<usize, TokenStoreError> {
        let (registers, epoch) = self.require_leader()?;
        let mut known = registers.cached_versions.lock().await;
        let mut tokens = decode_tokens(registers.replica.list(TOKEN).await?);
        let now = now();
        let mut entries = Vec::new();
        for (accessor, hour) in used {
            if let Some(record) = tokens.get_mut(&accessor).filter(|it| !it.is_expired(now) && it.used < Some(hour)) {
                record.used = Some(hour);
                entries.push(entry(&accessor, Some(record)));
            }
        }
        let over: Vec<String> =
            tokens.iter().filter(|(_, record)| record.is_expired(now)).map(|(accessor, _)| accessor.clone()).collect();
        entries.extend(over.iter().map(|accessor| entry(accessor, None)));
        if entries.is_empty() {
            return Ok(0);
        }
        registers.replica.propose(epoch, entries).await?;
        tokens.retain(|_, record| !record.is_expired(now));
        self.set_token_table(tokens);
        known.clear();
        Ok(over.len())
    }

    fn update_cached_token(
        &self,
        mut tokens: BTreeMap<String, TokenRecord>,
        accessor: &str,
        record: Option<TokenRecord>,
    ) {
        match record {
            Some(record) => drop(tokens.insert(accessor.to_owned(), record)),
            None => drop(tokens.remove(accessor)),
        }
        self.set_token_table(tokens);
    }
}

fn entry(accessor: &str, record: Option<&TokenRecord>) -> Entry {
    Entry::new(format!("{TOKEN}{accessor}"), record.and_then(|record| serde_json::to_vec(record).ok()))
}

fn already_bootstrapped_message(register: &[u8]) -> String {
    let done: Option<Bootstrap> = serde_json::from_slice(register).ok();
    let when = done.map_or_else(String::new, |done| {
        let at = chrono::DateTime::from_timestamp(done.at, 0).map_or_else(String::new, |at| at.to_rfc3339());
        format!(" at {at} by {} (accessor {})", done.by, done.accessor)
    });
    format!(
        "the first token was already created{when}; users with access to admin.sock can create others: quorate token \
         create -http-addr unix://DATA_DIR/admin.sock -role admin"
    )
}

/// Generates an unused accessor of 12 hex digits.
fn generate_accessor(tokens: &BTreeMap<String, TokenRecord>) -> String {
    loop {
        let number = random().iter().take(6).fold(0_u64, |all, byte| (all << 8) | u64::from(*byte));
        let accessor = format!("{number:012x}");
        if !tokens.contains_key(&accessor) {
            return accessor;
        }
    }
}

/// Truncates a string to 200 bytes, so that a token record stays within the store's size limit.
fn truncate(text: &str) -> String {
    let end = text.char_indices().map(|(at, c)| at + c.len_utf8()).take_while(|end| *end <= 200).last();
    text[..end.unwrap_or(0)].to_owned()
}

#[expect(clippy::disallowed_methods, reason = "a secret must be unpredictable")]
fn random() -> [u8; 32] {
    rand::random()
}
