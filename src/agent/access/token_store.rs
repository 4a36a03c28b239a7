//! Token management on the leader. Changes are serialized, start from the current registers, and return once a majority
//! has stored them. The leader updates its own token table at that point.

use std::collections::BTreeMap;

use quorate_base::clock;
use quorate_cluster::Lease;
use quorate_cluster::text::{Keep, truncate};
use quorate_core::access::Caller;
use quorate_core::access::{Identity, Role, Secret, TokenRecord};
use quorate_core::time;
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::gossip::command::ProposeError;
use quorate_proto::Epoch;
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{Authorizer, StoreHandles, TOKEN_PREFIX, decode_tokens, now};

/// The store key that records the creation of the bootstrap token.
const BOOTSTRAP_KEY: &str = "access/bootstrap";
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
    Disabled,
    /// Only the leader can change tokens. Nothing changed.
    #[error("this agent is not the leader")]
    NotLeader,
    /// No token has this accessor. Nothing changed.
    #[error("there is no token with the accessor {0}")]
    NotFound(String),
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
    LeadershipLost,
}

impl From<UnreadableValue> for TokenStoreError {
    fn from(error: UnreadableValue) -> Self {
        Self::Conflict(error.to_string())
    }
}

impl From<ProposeError> for TokenStoreError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader => Self::NotLeader,
            ProposeError::OutcomeUnknown => Self::LeadershipLost,
            ProposeError::Rejected(reason) | ProposeError::DiskFull(reason) => Self::Conflict(reason),
        }
    }
}

/// The content of [`BOOTSTRAP_KEY`].
#[derive(Debug, Serialize, Deserialize)]
struct BootstrapRecord {
    accessor: String,
    at: i64,
    by: String,
}

impl Authorizer {
    /// Returns the store handles and the epoch, if this agent is the leader.
    pub(super) fn leadership(&self) -> Option<(&StoreHandles, Epoch)> {
        let store = self.store.as_ref()?;
        let lease = *store.lease.borrow();
        let lease = lease.filter(|lease| lease.is_live(std::time::Duration::ZERO, clock::now()))?;
        Some((store, Lease::epoch(&lease)))
    }

    fn require_leader(&self) -> Result<(&StoreHandles, Epoch), TokenStoreError> {
        self.rules().ok_or(TokenStoreError::Disabled)?;
        self.leadership().ok_or(TokenStoreError::NotLeader)
    }

    /// Creates a token.
    pub async fn create(&self, new_token: NewToken, caller: &Caller) -> Result<CreatedToken, TokenStoreError> {
        self.create_token(new_token, caller, Vec::new()).await
    }

    /// Creates the very first token. This works only once.
    pub async fn bootstrap(&self, caller: &Caller) -> Result<CreatedToken, TokenStoreError> {
        if !matches!(caller.identity, Identity::Socket { admin: true, .. }) {
            let message = "the first token can only be created on the host of an agent, over the socket admin.sock in its \
                       data directory: quorate token bootstrap";
            return Err(TokenStoreError::Invalid(message.to_owned()));
        }
        let (role, description) = (Role::Admin, "the first token (bootstrap)".to_owned());
        let new_token = NewToken { role, tasks: Vec::new(), description, ttl: None };
        self.create_token(new_token, caller, vec![BOOTSTRAP_KEY]).await
    }

    async fn create_token(
        &self,
        new_token: NewToken,
        caller: &Caller,
        write_once_keys: Vec<&str>,
    ) -> Result<CreatedToken, TokenStoreError> {
        let NewToken { role, tasks, description, ttl } = new_token;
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
        // A token record must stay within the store's size limit.
        let created_by = truncate(&caller.to_string(), 200, Keep::Start).to_owned();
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
        let (store, epoch) = self.require_leader()?;
        let mut cached_versions = store.cached_versions.lock().await;
        for key in &write_once_keys {
            let Some(bootstrap_record) = store.replica.get(key).await? else { continue };
            return Err(TokenStoreError::Conflict(already_bootstrapped_message(&bootstrap_record)));
        }
        let tokens = decode_tokens(store.replica.list(TOKEN_PREFIX).await?);
        if tokens.len() >= TOKENS_MAX {
            let message = format!("the limit of {TOKENS_MAX} tokens is reached: revoke unused tokens");
            return Err(TokenStoreError::Conflict(message));
        }
        let accessor = generate_accessor(&tokens);
        let mut entries = vec![entry(&accessor, Some(&record))];
        for key in write_once_keys {
            let bootstrap_record = BootstrapRecord { accessor: accessor.clone(), at: created, by: created_by.clone() };
            entries.push(Entry::new(key.to_owned(), serde_json::to_vec(&bootstrap_record).ok()));
        }
        store.replica.propose(epoch, entries).await?;
        info!(accessor, role = %record.role, tasks = record.tasks.join(","), by = %caller, "token created");
        self.update_cached_token(tokens, &accessor, Some(record.clone()));
        cached_versions.clear();
        Ok(CreatedToken { accessor, record, secret })
    }

    /// Deletes a token.
    pub async fn revoke(&self, accessor: &str, caller: &Caller) -> Result<(), TokenStoreError> {
        let (store, epoch) = self.require_leader()?;
        let mut cached_versions = store.cached_versions.lock().await;
        let tokens = decode_tokens(store.replica.list(TOKEN_PREFIX).await?);
        if !tokens.contains_key(accessor) {
            return Err(TokenStoreError::NotFound(accessor.to_owned()));
        }
        // Update the cache before the write commits, so that a revoked token stops working immediately.
        self.update_cached_token(tokens, accessor, None);
        cached_versions.clear();
        store.replica.propose(epoch, vec![entry(accessor, None)]).await?;
        info!(accessor, by = %caller, "token revoked");
        Ok(())
    }

    /// Gives a token a new secret. The old one becomes invalid.
    pub async fn rotate(&self, accessor: &str, caller: &Caller) -> Result<CreatedToken, TokenStoreError> {
        let (store, epoch) = self.require_leader()?;
        let mut cached_versions = store.cached_versions.lock().await;
        let tokens = decode_tokens(store.replica.list(TOKEN_PREFIX).await?);
        let old = tokens.get(accessor).filter(|record| !record.is_expired(now()));
        let old = old.ok_or_else(|| TokenStoreError::NotFound(accessor.to_owned()))?;
        let secret = Secret::new(random());
        let record = TokenRecord { hash: secret.hash(), rotated: Some(now()), ..old.clone() };
        store.replica.propose(epoch, vec![entry(accessor, Some(&record))]).await?;
        info!(accessor, by = %caller, "token secret rotated");
        self.update_cached_token(tokens, accessor, Some(record.clone()));
        cached_versions.clear();
        Ok(CreatedToken { accessor: accessor.to_owned(), record, secret })
    }

    /// Deletes expired tokens and persists last-used times. Returns the number of deleted tokens.
    pub(super) async fn write_sweep(&self, usage: BTreeMap<String, i64>) -> Result<usize, TokenStoreError> {
        let (store, epoch) = self.require_leader()?;
        let mut cached_versions = store.cached_versions.lock().await;
        let mut tokens = decode_tokens(store.replica.list(TOKEN_PREFIX).await?);
        let now = now();
        let mut entries = Vec::new();
        for (accessor, hour) in usage {
            if let Some(record) = tokens.get_mut(&accessor).filter(|it| !it.is_expired(now) && it.used < Some(hour)) {
                record.used = Some(hour);
                entries.push(entry(&accessor, Some(record)));
            }
        }
        let expired_accessors: Vec<String> =
            tokens.iter().filter(|(_, record)| record.is_expired(now)).map(|(accessor, _)| accessor.clone()).collect();
        entries.extend(expired_accessors.iter().map(|accessor| entry(accessor, None)));
        if entries.is_empty() {
            return Ok(0);
        }
        store.replica.propose(epoch, entries).await?;
        tokens.retain(|_, record| !record.is_expired(now));
        self.set_token_table(tokens);
        cached_versions.clear();
        Ok(expired_accessors.len())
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
    Entry::new(format!("{TOKEN_PREFIX}{accessor}"), record.and_then(|record| serde_json::to_vec(record).ok()))
}

fn already_bootstrapped_message(register: &[u8]) -> String {
    let bootstrap_record: Option<BootstrapRecord> = serde_json::from_slice(register).ok();
    let details = bootstrap_record.map_or_else(String::new, |bootstrap_record| {
        let time = format!(
            "{:.0}",
            time::in_zone(jiff::Timestamp::from_second(bootstrap_record.at).unwrap_or_default(), &time::UTC)
        );
        format!(" at {time} by {} (accessor {})", bootstrap_record.by, bootstrap_record.accessor)
    });
    format!(
        "the first token was already created{details}; users with access to admin.sock can create others: quorate token \
         create -http-addr unix://DATA_DIR/admin.sock -role admin"
    )
}

/// Generates an unused accessor of 12 hex digits.
fn generate_accessor(tokens: &BTreeMap<String, TokenRecord>) -> String {
    loop {
        let number = random().iter().take(6).fold(0_u64, |acc, byte| (acc << 8) | u64::from(*byte));
        let accessor = format!("{number:012x}");
        if !tokens.contains_key(&accessor) {
            return accessor;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a secret must be unpredictable")]
fn random() -> [u8; 32] {
    rand::random()
}
