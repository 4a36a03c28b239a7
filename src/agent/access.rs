//! Authenticates API callers against the agent's access rules and its local copy of the tokens.
//!
//! Tokens are replicated registers, `token/<accessor>`. Every agent polls its copy ([`REFRESH_INTERVAL`]), so a change
//! applies everywhere within a second. The leader applies its own changes immediately ([`token_store`]). An agent that
//! has lost quorum still accepts tokens revoked since then, but it can only serve stale data, reload its configuration,
//! and leave.
//!
//! `api::routes` defines the role that each request requires, and `access` defines each role's permissions.

mod token_store;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::{Lease, View};
use quorate_core::access::Caller;
use quorate_core::access::{
    AccessRules, Identity, Locked, Lockout, ScopedRoles, TokenRecord, TokenTable, UnknownToken,
};
use quorate_peer::api_request::ApiRequest;
use quorate_peer::control::Control;
use quorate_peer::replica::Replica;
use quorate_proto::WriteVersion;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::time::MissedTickBehavior;
use tracing::{debug, info, warn};

pub use self::token_store::{CreatedToken, NewToken, TokenStoreError};

/// Key prefix of tokens in the replicated store.
const TOKEN_PREFIX: &str = "token/";
/// Interval at which an agent checks its local replica for token changes. Each check reads only the key index.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Interval for deleting expired tokens and persisting last-used times.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);
/// Timeout for reporting used tokens to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Granularity of last-used times, so that each token costs at most one write per hour.
const HOUR: i64 = 3600;
/// Maximum number of tokens read from one usage report.
const USAGE_REPORT_MAX: usize = 10_000;
/// Path for reporting token usage to the leader. Served only on the control connection.
pub const TOKEN_USAGE_PATH: &str = "/internal/tokens-used";

/// Authenticates callers and resolves their roles.
#[derive(Debug)]
pub struct Authorizer {
    /// `None` if access control is disabled.
    rules: Option<AccessRules>,
    token_table: watch::Sender<Arc<TokenTable>>,
    lockout: Mutex<Lockout>,
    /// Local token usage that is not persisted yet: the hour of last use, by accessor.
    pending_usage: Mutex<BTreeMap<String, i64>>,
    store: Option<StoreHandles>,
}

#[derive(Debug)]
struct StoreHandles {
    replica: Replica,
    lease: watch::Receiver<Option<Lease>>,
    /// The versions of the cached tokens. The lock also serializes reloads and updates of the cache.
    cached_versions: AsyncMutex<Vec<(String, WriteVersion)>>,
}

impl Authorizer {
    /// Creates an authorizer without access rules.
    pub fn allow_all() -> Self {
        Self::from_parts(None, None)
    }

    /// Creates an authorizer backed by the replicated store. It has no tokens until [`Self::run`] loads them.
    pub fn new(rules: Option<AccessRules>, replica: Replica, lease: watch::Receiver<Option<Lease>>) -> Self {
        Self::from_parts(rules, Some(StoreHandles { replica, lease, cached_versions: AsyncMutex::default() }))
    }

    /// Creates an authorizer with a fixed set of tokens, for API tests.
    pub fn fixed(rules: AccessRules, token_table: TokenTable) -> Self {
        Self { token_table: watch::Sender::new(Arc::new(token_table)), ..Self::from_parts(Some(rules), None) }
    }

    fn from_parts(rules: Option<AccessRules>, store: Option<StoreHandles>) -> Self {
        Self {
            rules,
            token_table: watch::Sender::default(),
            lockout: Mutex::default(),
            pending_usage: Mutex::default(),
            store,
        }
    }

    /// Returns the access rules, or `None` if access control is disabled.
    pub fn rules(&self) -> Option<&AccessRules> {
        self.rules.as_ref()
    }

    /// Returns the tokens that this agent knows.
    pub fn token_table(&self) -> Arc<TokenTable> {
        self.token_table.borrow().clone()
    }

    /// Subscribes to changes of the token table.
    pub fn watch_token_table(&self) -> watch::Receiver<Arc<TokenTable>> {
        self.token_table.subscribe()
    }

    /// Authenticates a caller and returns its identity and roles.
    pub fn admit(&self, caller: &Caller) -> Result<(Identity, ScopedRoles), UnknownToken> {
        let (identity, roles) = self.authenticate(&caller.identity)?;
        Ok((identity, if caller.is_local_reader() { roles.read_only() } else { roles }))
    }

    fn authenticate(&self, identity: &Identity) -> Result<(Identity, ScopedRoles), UnknownToken> {
        let Some(rules) = &self.rules else { return Ok((identity.clone(), ScopedRoles::unrestricted())) };
        let now = now();
        let token_table = self.token_table();
        let admitted = rules.authenticate(identity, &token_table, now)?;
        if let Identity::Token(token) = &admitted.0 {
            let hour = now - now.rem_euclid(HOUR);
            if token_table.get(&token.accessor).is_some_and(|record| record.used < Some(hour)) {
                self.pending_usage.lock().insert(token.accessor.clone(), hour);
            }
        }
        Ok(admitted)
    }

    /// Checks whether the address is locked out from trying this token. `token` is a number that identifies the token.
    pub fn check_lockout(&self, address: IpAddr, token: u64) -> Result<(), Locked> {
        self.lockout.lock().check(address, token, clock::now().mono)
    }

    /// Whether this token recently failed authentication from this address.
    pub fn recently_failed(&self, address: IpAddr, token: u64) -> bool {
        self.lockout.lock().recently_failed(address, token, clock::now().mono)
    }

    /// Records a successful authentication from this address.
    pub fn record_success(&self, address: IpAddr, token: u64) {
        self.lockout.lock().record_success(address, token, clock::now().mono);
    }

    /// Records a failed authentication from this address. `token` is a number that identifies the token.
    pub fn record_failure(&self, address: IpAddr, token: u64) {
        let locked = self.lockout.lock().record_failure(address, token, clock::now().mono);
        if locked {
            warn!(%address, "too many invalid tokens from this address: temporarily ignoring its tokens");
        }
    }

    /// Keeps the token table in sync with the store.
    pub async fn run(
        self: Arc<Self>,
        local_id: quorate_proto::MemberId,
        views: watch::Receiver<Arc<View>>,
        control: Control,
    ) {
        let Some(store) = &self.store else { return };
        if self.rules.is_none() {
            return;
        }
        let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
        refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = refresh.tick() => self.reload_if_changed(store).await,
                _ = sweep.tick() => self.sweep(&local_id, &views, &control).await,
            }
        }
    }

    /// Reloads the tokens immediately. A new leader calls this before it serves any request.
    pub async fn refresh(&self) {
        if let Some(store) = self.store.as_ref().filter(|_| self.rules.is_some()) {
            self.reload_if_changed(store).await;
        }
    }

    async fn reload_if_changed(&self, store: &StoreHandles) {
        let mut cached_versions = store.cached_versions.lock().await;
        let index = store.replica.list_versions(TOKEN_PREFIX).await;
        let versions: Vec<(String, WriteVersion)> = index.into_iter().map(|entry| (entry.key, entry.version)).collect();
        if *cached_versions == versions {
            return;
        }
        match store.replica.list(TOKEN_PREFIX).await {
            Ok(entries) => {
                self.set_token_table(decode_tokens(entries));
                *cached_versions = versions;
            }
            Err(error) => warn!(reason = %error, "failed to read tokens; cached tokens remain valid"),
        }
    }

    fn set_token_table(&self, tokens: BTreeMap<String, TokenRecord>) {
        debug!(tokens = tokens.len(), "tokens loaded");
        self.token_table.send_replace(Arc::new(TokenTable::new(tokens)));
    }

    /// On the leader, deletes expired tokens and persists usage. On a follower, reports usage to the leader.
    async fn sweep(&self, local_id: &quorate_proto::MemberId, views: &watch::Receiver<Arc<View>>, control: &Control) {
        let usage = std::mem::take(&mut *self.pending_usage.lock());
        if self.leadership().is_some() {
            match self.write_sweep(usage).await {
                Ok(0) => {}
                Ok(deleted_count) => info!(tokens = deleted_count, "expired tokens deleted"),
                Err(error) => debug!(%error, "failed to store token last-used times"),
            }
            return;
        }
        if usage.is_empty() {
            return;
        }
        let leader =
            views.borrow().members.iter().find(|member| member.leader && member.id != *local_id).map(|m| m.gossip_addr);
        let Some(leader) = leader else { return };
        let request = ApiRequest {
            method: "PUT".to_owned(),
            target: TOKEN_USAGE_PATH.to_owned(),
            body: serde_json::to_vec(&usage).unwrap_or_default(),
            request_id: String::new(),
            caller: Caller::member(local_id),
        };
        // If the report is lost, the next use of the token is reported again.
        drop(control.request(leader, request, REPORT_TIMEOUT).await);
    }

    /// Records a token usage report from another agent.
    pub fn record_usage(&self, body: &[u8]) {
        let Ok(report) = serde_json::from_slice::<BTreeMap<String, i64>>(body) else { return };
        let (token_table, now) = (self.token_table(), now());
        let mut usage = self.pending_usage.lock();
        for (accessor, hour) in report.into_iter().take(USAGE_REPORT_MAX) {
            // The other agent's clock may be wrong, so clamp the time to the last two hours on the local clock.
            let hour = hour.clamp(now - 2 * HOUR, now);
            let hour = hour - hour.rem_euclid(HOUR);
            if token_table.get(&accessor).is_some_and(|record| record.used < Some(hour)) {
                usage.insert(accessor, hour);
            }
        }
    }
}

/// Returns the current time in Unix seconds.
fn now() -> i64 {
    clock::wall().as_second()
}

/// Decodes stored tokens, skipping unreadable ones.
fn decode_tokens(entries: Vec<(String, Vec<u8>)>) -> BTreeMap<String, TokenRecord> {
    let decode = |(key, value): (String, Vec<u8>)| {
        let accessor = key.strip_prefix(TOKEN_PREFIX)?.to_owned();
        match serde_json::from_slice(&value) {
            Ok(record) => Some((accessor, record)),
            Err(error) => {
                warn!(accessor, %error, "ignoring unreadable token; a newer version may have written it");
                None
            }
        }
    };
    entries.into_iter().filter_map(decode).collect_map()
}
