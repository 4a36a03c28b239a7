//! Manages the cluster's gossip encryption keys.
//!
//! The agreed keys are stored in a register ([`quorate_core::keyring`]). Once it is on the local disk, [`watch_register`]
//! distributes the keys to every component that encrypts. [`KeyringService`] reports each member's keys and, on the
//! leader, applies changes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::member::MemberState;
use quorate_cluster::settings::LeadershipMode;
use quorate_cluster::view::MemberView;
use quorate_cluster::{Lease, View};
use quorate_core::keyring::{
    ClusterKeyring, KeyringChange, KeyringChangeError, MemberKeyState, MemberKeyStates, REGISTER, decide, find,
};
use quorate_peer::api_request::{ApiRequest, ApiResponse};
use quorate_peer::at_rest::AtRest;
use quorate_peer::control::Control;
use quorate_peer::gossip::command::{Command, ProposeError};
use quorate_peer::gossip_keys::{GossipKeys, decode_keyring};
use quorate_peer::replica::{Replica, reencrypt_until_done};
use quorate_proto::at_rest::{KeyId, derive_storage_key};
use quorate_proto::message::Entry;
use quorate_proto::seal::{Fingerprint, Key};
use quorate_proto::{Epoch, MemberId};
use tokio::sync::{mpsc, watch};

/// Path for querying an agent's keys. Served only on the control connection.
pub const PATH: &str = "/internal/keyring";
/// Timeout for querying a member's keys.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a change to reach all connected members.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Poll interval while waiting for propagation or re-encryption.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Watches the keyring register and applies each new value to this agent's keys.
pub async fn watch_register(
    keys: GossipKeys,
    at_rest: AtRest,
    mut register_rx: watch::Receiver<Option<Vec<u8>>>,
    commands: mpsc::Sender<Command>,
) {
    while register_rx.changed().await.is_ok() {
        let value = register_rx.borrow_and_update().clone();
        let Some(cluster_keyring) = value.as_deref().and_then(decode_keyring) else { continue };
        at_rest.update_keyring(Some(cluster_keyring.clone()), false);
        let Some(ring) = keys.apply(cluster_keyring) else { continue };
        // Update the gossip thread first, so that no component uses a key before this agent can decrypt datagrams with
        // it.
        drop(commands.send(Command::SetKeyring(ring.clone())).await);
        keys.publish(ring);
    }
}

/// A keyring change requested by an operator.
#[derive(Debug, Clone)]
pub enum KeyringRequest {
    /// Add a new key.
    Install(Key),
    /// Encrypt with this key.
    Use(KeyReference),
    /// Remove this key.
    Remove(KeyReference),
}

/// An operator's reference to a key in the keyring.
#[derive(Debug, Clone)]
pub enum KeyReference {
    /// The key itself.
    Key(Key),
    /// A prefix of the key's fingerprint.
    Fingerprint(String),
}

/// Why a change failed, or may have failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// Gossip encryption is disabled.
    #[error(
        "this cluster's traffic is not encrypted, so there are no keys. To enable encryption, generate a key \
         with `quorate keygen`, set `encrypt_file` in every agent's `gossip` block, and restart all agents"
    )]
    EncryptionDisabled,
    /// This agent is not the leader.
    #[error("this agent is not the leader")]
    NotLeader,
    /// With `leadership = "alive"`, there is no quorum to agree on keys.
    #[error(
        "with leadership = \"alive\" there is no quorum to agree on keys. Edit every agent's encrypt_file in \
         three steps, with a rolling restart after each: add the new key below the old one, move the new key \
         first, then remove the old key"
    )]
    RequiresQuorumMode,
    /// The change would not be safe, or there is no such key.
    #[error("{0}")]
    Rejected(#[from] KeyringChangeError),
    /// Stored values could not be read without this key.
    #[error(
        "{count} stored value{} still encrypted at rest with {key} (such as {first}); the leader is \
         re-encrypting them with the primary key: try again in a moment. If this persists, check the leader's \
         log",
        if *count == 1 { " is" } else { "s are" }
    )]
    KeyInUse {
        /// The key to be removed.
        key: Fingerprint,
        /// The number of values.
        count: usize,
        /// The name of the first affected value.
        first: String,
    },
    /// The change was not written.
    #[error("{0}")]
    Failed(String),
    /// The change may or may not have been written.
    #[error(
        "leadership was lost before the change was acknowledged; whether it took effect is unknown: see \
         `quorate keyring list`"
    )]
    LeadershipLost,
}

/// The result of a change.
#[derive(Debug, Clone)]
pub struct KeyringOutcome {
    /// The key.
    pub key: Fingerprint,
    /// `false` if the request was a no-op.
    pub changed: bool,
    /// Available members that had not seen the change in time.
    pub pending_members: Vec<MemberId>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

/// A member and its keys.
#[derive(Debug, Clone)]
pub struct MemberKeys {
    /// The member.
    pub member: MemberView,
    /// The member's reported keys, or why they are unknown.
    pub key_state: MemberKeyState,
}

/// Serves keyring requests. Each agent has one.
#[derive(Debug)]
pub struct KeyringService {
    keys: GossipKeys,
    replica: Replica,
    lease: watch::Receiver<Option<Lease>>,
    views: watch::Receiver<Arc<View>>,
    control: Control,
    /// Locked during a change, because each change depends on the one before.
    change_lock: tokio::sync::Mutex<()>,
}

impl KeyringService {
    /// Creates the service. `lease` tracks this agent's lease.
    pub fn new(
        keys: GossipKeys,
        replica: Replica,
        lease: watch::Receiver<Option<Lease>>,
        views: watch::Receiver<Arc<View>>,
        control: Control,
    ) -> Self {
        Self { keys, replica, lease, views, control, change_lock: tokio::sync::Mutex::default() }
    }

    /// Returns this agent's response to another agent. It contains no key.
    pub fn respond_to_peer(&self) -> ApiResponse {
        let content_type = "application/json".to_owned();
        match self.keys.report() {
            Some(report) => {
                let body = serde_json::to_vec(&report).unwrap_or_default();
                ApiResponse { status: 200, content_type, body }
            }
            None => ApiResponse { status: 404, content_type, body: Vec::new() },
        }
    }

    /// Lists every member's keys, querying available members concurrently.
    pub async fn list(&self) -> Result<Vec<MemberKeys>, KeyringError> {
        let local_report = self.keys.report().ok_or(KeyringError::EncryptionDisabled)?;
        let view = self.views.borrow().clone();
        let is_relevant = |member: &&MemberView| member.state != MemberState::Left || member.voter;
        let members: Vec<MemberView> = view.members.iter().filter(is_relevant).cloned().collect();
        let queries = members.into_iter().map(async |member| {
            let key_state = match member.state {
                _ if member.id == view.observer => MemberKeyState::Reported(local_report.clone()),
                MemberState::Alive | MemberState::Suspect => self.query_member(&view.observer, &member).await,
                MemberState::Down | MemberState::Left => MemberKeyState::Unavailable,
            };
            MemberKeys { member, key_state }
        });
        Ok(join_all(queries).await)
    }

    async fn query_member(&self, local_id: &MemberId, member: &MemberView) -> MemberKeyState {
        let request = ApiRequest::from_member(local_id, "GET", PATH, Vec::new());
        match self.control.request(member.gossip_addr, request, MEMBER_TIMEOUT).await {
            None => MemberKeyState::Unreported("it is not responding".to_owned()),
            Some(response) => serde_json::from_slice(&response.body).map_or_else(
                |_| MemberKeyState::Unreported("its response is invalid".to_owned()),
                MemberKeyState::Reported,
            ),
        }
    }

    async fn key_states(&self) -> Result<MemberKeyStates, KeyringError> {
        let members = self.list().await?;
        Ok(members.into_iter().map(|entry| (entry.member.id, entry.key_state)).collect_map())
    }

    /// Changes the cluster's keyring (leader only). With `force`, proceeds even if available members are not ready.
    pub async fn change(&self, request: KeyringRequest, force: bool) -> Result<KeyringOutcome, KeyringError> {
        if self.keys.ring().is_none() {
            return Err(KeyringError::EncryptionDisabled);
        }
        if self.views.borrow().mode == LeadershipMode::Alive {
            return Err(KeyringError::RequiresQuorumMode);
        }
        let _guard = self.change_lock.lock().await;
        let epoch = self.leader_epoch().ok_or(KeyringError::NotLeader)?;
        let stored = self.replica.get(REGISTER).await.map_err(|reason| KeyringError::Failed(reason.to_string()))?;
        let register = match stored {
            Some(value) => Some(
                ClusterKeyring::decode(&value)
                    .map_err(|reason| KeyringError::Failed(format!("failed to read the keyring register: {reason}")))?,
            ),
            None => None,
        };
        let current_keyring = self.keys.base_keyring(register).ok_or(KeyringError::EncryptionDisabled)?;
        let change = resolve(request, &current_keyring)?;
        let outcome = decide(&current_keyring, &change, &self.key_states().await?, force)?;
        let changed = outcome.next.is_some();
        if let Some(next) = outcome.next {
            if let KeyringChange::Remove(fingerprint) = &change
                && let Some(key) = current_keyring.ring.key(*fingerprint)
            {
                wait_until_unused(&self.replica, key, epoch, PROPAGATION_TIMEOUT).await?;
            }
            let entry = Entry { key: REGISTER.to_owned(), value: Some(next.encode()) };
            self.replica.propose(epoch, vec![entry]).await.map_err(|error| match error {
                ProposeError::NotLeader => KeyringError::NotLeader,
                ProposeError::Rejected(reason) | ProposeError::DiskFull(reason) => KeyringError::Failed(reason),
                ProposeError::OutcomeUnknown => KeyringError::LeadershipLost,
            })?;
            // Do this before any other write, so that new values use the new keys. In-flight values encrypted with the
            // old keys are still tracked.
            self.replica.at_rest().update_keyring(Some(next), true);
            runtime::spawn(reencrypt_until_done(self.replica.clone(), epoch));
        }
        let pending_members = self.wait_for_propagation(&change).await?;
        Ok(KeyringOutcome { key: change.key(), changed, pending_members, warnings: outcome.warnings })
    }

    /// Waits for a limited time until every available member has seen a change. Returns the members that have not.
    async fn wait_for_propagation(&self, change: &KeyringChange) -> Result<Vec<MemberId>, KeyringError> {
        let started_at = clock::now().mono;
        loop {
            let key_states = self.key_states().await?;
            let pending_members = key_states.into_iter().filter(|(_, key_state)| match key_state {
                MemberKeyState::Reported(report) => !change.is_applied_in(report),
                MemberKeyState::Unreported(_) => true,
                MemberKeyState::Unavailable => false,
            });
            let pending_members: Vec<MemberId> = pending_members.map(|(id, _)| id).collect();
            if pending_members.is_empty() || clock::now().mono.saturating_sub(started_at) >= PROPAGATION_TIMEOUT {
                return Ok(pending_members);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn leader_epoch(&self) -> Option<Epoch> {
        let lease = *self.lease.borrow();
        lease.filter(|lease| lease.is_live(Duration::ZERO, clock::now())).map(|lease| lease.epoch())
    }
}

/// Waits up to `max_wait` until no stored value is encrypted with the key being removed. `force` does not skip this,
/// because such a value would become permanently unreadable.
async fn wait_until_unused(replica: &Replica, key: &Key, epoch: Epoch, max_wait: Duration) -> Result<(), KeyringError> {
    let id = KeyId::from_key(&derive_storage_key(key.bytes()));
    let started_at = clock::now().mono;
    loop {
        let remaining = max_wait.saturating_sub(clock::now().mono.saturating_sub(started_at));
        let task_replica = replica.clone();
        // The task keeps running after the timeout.
        let reencryption = runtime::spawn(async move { task_replica.reencrypt(epoch).await });
        drop(tokio::time::timeout(remaining, reencryption).await);
        let mut encrypted_entries = replica.entries_encrypted_with(id).await;
        if replica.at_rest().is_in_flight(id) {
            encrypted_entries.push("a write in progress".to_owned());
        }
        let Some(first) = encrypted_entries.first().cloned() else { return Ok(()) };
        if clock::now().mono.saturating_sub(started_at) >= max_wait {
            return Err(KeyringError::KeyInUse {
                key: Fingerprint::from_key(key),
                count: encrypted_entries.len(),
                first,
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn resolve(request: KeyringRequest, current_keyring: &ClusterKeyring) -> Result<KeyringChange, KeyringChangeError> {
    let resolve_key = |reference: KeyReference, removed: &[Fingerprint]| match reference {
        KeyReference::Key(key) => Ok(Fingerprint::from_key(&key)),
        KeyReference::Fingerprint(text) => {
            match (find(&current_keyring.ring, &text), text.trim().parse::<Fingerprint>()) {
                (Err(KeyringChangeError::Unknown(_)), Ok(fingerprint)) if removed.contains(&fingerprint) => {
                    Ok(fingerprint)
                }
                (result, _) => result,
            }
        }
    };
    Ok(match request {
        KeyringRequest::Install(key) => KeyringChange::Install(key),
        KeyringRequest::Use(reference) => KeyringChange::Use(resolve_key(reference, &[])?),
        KeyringRequest::Remove(reference) => KeyringChange::Remove(resolve_key(reference, &current_keyring.removed)?),
    })
}

#[cfg(test)]
mod tests {
    use quorate_peer::at_rest::Source;
    use quorate_peer::replica::testing::fake_leader;
    use quorate_proto::seal::Ring;

    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes(&[byte; 32]).unwrap()
    }

    #[tokio::test]
    async fn a_key_still_used_for_encryption_at_rest_is_not_removed() {
        let epoch = Epoch(1);
        let keys = GossipKeys::new(Some(Ring::single(key(1))), None);
        let (replica, fake) = fake_leader(AtRest::new(Source::Cluster { encrypts: true }, keys, None));
        replica.propose(epoch, vec![Entry::new("task/a", Some(b"text".to_vec()))]).await.unwrap();
        let ring = Ring::new([key(2), key(1)]).unwrap();
        replica.at_rest().update_keyring(Some(ClusterKeyring { revision: 1, ring, removed: Vec::new() }), true);

        fake.lock().rejected_key = Some("task/a");
        let refused = wait_until_unused(&replica, &key(1), epoch, Duration::ZERO).await.unwrap_err();
        let text = refused.to_string();
        assert!(
            text.starts_with("1 stored value is still encrypted at rest with ") && text.contains("task/a"),
            "{text}"
        );
        fake.lock().rejected_key = None;

        // No stored value is encrypted with this key, but an in-flight write is.
        let in_flight = {
            let old = GossipKeys::new(Some(Ring::single(key(1))), None);
            let at_rest = AtRest::new(Source::Cluster { encrypts: true }, old, None);
            (at_rest.encrypt(Vec::new()), fake_leader(at_rest).0)
        };
        let ring = Ring::new([key(2), key(1)]).unwrap();
        in_flight.1.at_rest().update_keyring(Some(ClusterKeyring { revision: 1, ring, removed: Vec::new() }), true);
        let refused = wait_until_unused(&in_flight.1, &key(1), epoch, Duration::ZERO).await.unwrap_err();
        assert!(refused.to_string().contains("a write in progress"), "{refused}");
        drop(in_flight.0);
        assert_eq!(wait_until_unused(&in_flight.1, &key(1), epoch, Duration::ZERO).await, Ok(()));

        assert_eq!(
            wait_until_unused(&replica, &key(1), epoch, PROPAGATION_TIMEOUT).await,
            Ok(()),
            "it was written anew"
        );
        assert_eq!(replica.get("task/a").await, Ok(Some(b"text".to_vec())));
        assert_eq!(replica.entries_encrypted_with(KeyId::from_key(&derive_storage_key(&[2; 32]))).await, ["task/a"]);
    }
}
