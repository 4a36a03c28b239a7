//! Identifies the callers of an agent, from its own rules and its own copy of the tokens.
//!
//! Tokens are replicated registers, `token/<accessor>`. Every agent reads its copy regularly ([`REFRESH_INTERVAL`]), so
//! a change applies everywhere within a second. The leader knows its own changes at once ([`token_store`]). An agent
//! without a majority still accepts a token that was revoked meanwhile, but such an agent can only show old data,
//! reload its files, and leave.
//!
//! # Not here
//!
//! The role that a request needs (`api::routes`), and the rights of a role (`access`).

mod token_store;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::{Lease, View};
use quorate_core::access::Caller;
use quorate_core::access::{AccessRules, Identity, Locked, Lockout, ScopedRoles, TokenRecord, TokenTable, Unknown};
use quorate_peer::api_request::ApiRequest;
use quorate_peer::control::Control;
use quorate_peer::replica::Replica;
use quorate_proto::Stamp;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::time::MissedTickBehavior;
use tracing::{debug, info, warn};

pub use self::token_store::{CreatedToken, NewToken, TokenStoreError};

/// Register prefix of tokens.
const TOKEN: &str = "token/";
/// Interval at which an agent checks its copy for changes. It reads only an index of some hundred keys.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which expired tokens are deleted and uses are stored.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);
/// Timeout for reporting used tokens to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Uses are stored by the hour. So each token costs at most one write an hour.
const HOUR: i64 = 3600;
/// Maximum number of tokens read from one report of uses.
const USES_MAX: usize = 10_000;
/// Path on which an agent tells the leader which tokens were used there. Only over the control connection.
pub const USED_PATH: &str = "/internal/tokens-used";

/// Finds out who has sent a request, and which role that caller has.
#[derive(Debug)]
pub struct Authorizer {
    /// `None`: everybody may do everything.
    rules: Option<AccessRules>,
    token_table: watch::Sender<Arc<TokenTable>>,
    attempts: Mutex<Lockout>,
    /// Tokens that were used here and whose record does not show it yet: accessor and hour.
    used: Mutex<BTreeMap<String, i64>>,
    registers: Option<Registers>,
}

#[derive(Debug)]
struct Registers {
    replica: Replica,
    lease: watch::Receiver<Option<Lease>>,
    /// Locked to read or change the whole copy. It holds the stamps of the tokens that are in the copy.
    known_stamps: AsyncMutex<Vec<(String, Stamp)>>,
}

impl Authorizer {
    /// Without access control: everybody may do everything.
    pub fn open() -> Self {
        Self::with(None, None)
    }

    /// With these rules, over these registers. [`Self::run`] reads the tokens; before that, none is known.
    pub fn new(rules: Option<AccessRules>, replica: Replica, lease: watch::Receiver<Option<Lease>>) -> Self {
        Self::with(rules, Some(Registers { replica, lease, known_stamps: AsyncMutex::default() }))
    }

    /// With these rules and these tokens, for tests of the API.
    pub fn fixed(rules: AccessRules, token_table: TokenTable) -> Self {
        Self { token_table: watch::Sender::new(Arc::new(token_table)), ..Self::with(Some(rules), None) }
    }

    fn with(rules: Option<AccessRules>, registers: Option<Registers>) -> Self {
        Self {
            rules,
            token_table: watch::Sender::default(),
            attempts: Mutex::default(),
            used: Mutex::default(),
            registers,
        }
    }

    /// The rules; `None`: everybody may do everything.
    pub fn rules(&self) -> Option<&AccessRules> {
        self.rules.as_ref()
    }

    /// The tokens that this agent knows.
    pub fn token_table(&self) -> Arc<TokenTable> {
        self.token_table.borrow().clone()
    }

    /// The same, and every change.
    pub fn watch_token_table(&self) -> watch::Receiver<Arc<TokenTable>> {
        self.token_table.subscribe()
    }

    /// The identity and rights of a caller.
    pub fn admit(&self, identity: &Identity) -> Result<(Identity, ScopedRoles), Unknown> {
        let Some(rules) = &self.rules else { return Ok((identity.clone(), ScopedRoles::everything())) };
        let now = now();
        let token_table = self.token_table();
        let admitted = rules.admit(identity, &token_table, now)?;
        if let Identity::Token(token) = &admitted.0 {
            let hour = now - now.rem_euclid(HOUR);
            if token_table.get(&token.accessor).is_some_and(|record| record.used < Some(hour)) {
                self.used.lock().unwrap_or_else(PoisonError::into_inner).insert(token.accessor.clone(), hour);
            }
        }
        Ok(admitted)
    }

    /// Whether this token may be tried from this address now. `token` is a number that tells tokens apart.
    pub fn listens_to(&self, address: IpAddr, token: u64) -> Result<(), Locked> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner).check(address, token, clock::now().mono)
    }

    /// Whether this token came from this address a moment ago and was wrong.
    pub fn is_wrong(&self, address: IpAddr, token: u64) -> bool {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner).is_wrong(address, token, clock::now().mono)
    }

    /// Notes a valid token from this address.
    pub fn succeeded(&self, address: IpAddr, token: u64) {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner).succeeded(address, token, clock::now().mono);
    }

    /// Notes a wrong token from this address. `token` is a number that tells tokens apart.
    pub fn failed(&self, address: IpAddr, token: u64) {
        let locked =
            self.attempts.lock().unwrap_or_else(PoisonError::into_inner).failed(address, token, clock::now().mono);
        if locked {
            warn!(%address, "too many wrong tokens from this address: its tokens are ignored for a while");
        }
    }

    /// Keeps the tokens up to date with the registers, for ever. `me`: the name of this agent.
    pub async fn run(
        self: Arc<Self>,
        me: quorate_proto::MemberId,
        views: watch::Receiver<Arc<View>>,
        control: Control,
    ) {
        let Some(registers) = &self.registers else { return };
        if self.rules.is_none() {
            return;
        }
        let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
        refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = refresh.tick() => self.reload_if_changed(registers).await,
                _ = sweep.tick() => self.sweep(&me, &views, &control).await,
            }
        }
    }

    /// Reads the tokens now. A new leader does this before it answers anybody.
    pub async fn refresh(&self) {
        if let Some(registers) = self.registers.as_ref().filter(|_| self.rules.is_some()) {
            self.reload_if_changed(registers).await;
        }
    }

    async fn reload_if_changed(&self, registers: &Registers) {
        let mut known = registers.known_stamps.lock().await;
        let index = registers.replica.index(TOKEN).await;
        let stamps: Vec<(String, Stamp)> = index.into_iter().map(|entry| (entry.key, entry.stamp)).collect();
        if *known == stamps {
            return;
        }
        match registers.replica.list(TOKEN).await {
            Ok(found) => {
                self.set_token_table(records(found));
                *known = stamps;
            }
            Err(why) => warn!(reason = %why, "the tokens cannot be read; the known ones stay valid"),
        }
    }

    fn set_token_table(&self, tokens: BTreeMap<String, TokenRecord>) {
        debug!(tokens = tokens.len(), "the tokens are read");
        self.token_table.send_replace(Arc::new(TokenTable::new(tokens)));
    }

    /// The leader deletes expired tokens and stores uses. Other agents report their uses to the leader.
    async fn sweep(&self, me: &quorate_proto::MemberId, views: &watch::Receiver<Arc<View>>, control: &Control) {
        let used = std::mem::take(&mut *self.used.lock().unwrap_or_else(PoisonError::into_inner));
        if self.leads().is_some() {
            match self.write_sweep(used).await {
                Ok(0) => {}
                Ok(gone) => info!(tokens = gone, "expired tokens deleted"),
                Err(error) => debug!(%error, "the last use of tokens could not be stored"),
            }
            return;
        }
        if used.is_empty() {
            return;
        }
        let leader =
            views.borrow().members.iter().find(|member| member.leader && member.id != *me).map(|m| m.gossip_addr);
        let Some(leader) = leader else { return };
        let request = ApiRequest {
            method: "PUT".to_owned(),
            target: USED_PATH.to_owned(),
            body: serde_json::to_vec(&used).unwrap_or_default(),
            request_id: String::new(),
            caller: Caller::member(me),
        };
        // If the report is lost, the next use of the token is reported again.
        drop(control.ask(leader, request, REPORT_TIMEOUT).await);
    }

    /// Notes a report of another agent about the tokens that were used there.
    pub fn note_used(&self, body: &[u8]) {
        let Ok(told) = serde_json::from_slice::<BTreeMap<String, i64>>(body) else { return };
        let (token_table, now) = (self.token_table(), now());
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        for (accessor, hour) in told.into_iter().take(USES_MAX) {
            // The clock of the other agent may be wrong, so the hour is limited to the last two of this clock.
            let hour = hour.clamp(now - 2 * HOUR, now);
            let hour = hour - hour.rem_euclid(HOUR);
            if token_table.get(&accessor).is_some_and(|record| record.used < Some(hour)) {
                used.insert(accessor, hour);
            }
        }
    }
}

/// Seconds since 1970.
fn now() -> i64 {
    clock::utc().timestamp()
}

/// The tokens among these registers. Unreadable ones are left out.
fn records(found: Vec<(String, Vec<u8>)>) -> BTreeMap<String, TokenRecord> {
    let read = |(key, value): (String, Vec<u8>)| {
        let accessor = key.strip_prefix(TOKEN)?.to_owned();
        match serde_json::from_slice(&value) {
            Ok(record) => Some((accessor, record)),
            Err(error) => {
                warn!(accessor, %error, "a token cannot be read and is ignored; a newer version may have written it");
                None
            }
        }
    };
    found.into_iter().filter_map(read).collect_map()
}
