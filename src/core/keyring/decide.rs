//! Decides whether a keyring change is currently safe.

use std::collections::BTreeMap;

use quorate_proto::MemberId;
use quorate_proto::seal::{Fingerprint, Key, RING_MAX, Ring};

use super::{ClusterKeyring, KeyringReport};

/// A keyring change requested by an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyringChange {
    /// Adds a key that all agents accept for decryption.
    Install(Key),
    /// Makes an installed key the primary key, which all agents encrypt with.
    Use(Fingerprint),
    /// Removes a key, so that agents no longer accept it.
    Remove(Fingerprint),
}

impl KeyringChange {
    /// Returns the fingerprint of the affected key.
    pub fn key(&self) -> Fingerprint {
        match self {
            Self::Install(key) => Fingerprint::from_key(key),
            Self::Use(fingerprint) | Self::Remove(fingerprint) => *fingerprint,
        }
    }

    /// Whether `report` shows that the agent has applied the change.
    pub fn is_applied_in(&self, report: &KeyringReport) -> bool {
        match self {
            Self::Install(key) => report.has_key(Fingerprint::from_key(key)),
            Self::Use(fingerprint) => report.encrypts_with(*fingerprint),
            Self::Remove(fingerprint) => !report.has_key(*fingerprint),
        }
    }
}

/// The known state of a member's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberKeyState {
    /// The member is alive and reported its keys.
    Reported(KeyringReport),
    /// The member is alive but did not report its keys, for this reason.
    Unreported(String),
    /// The member is down or has left, so it is only affected when it rejoins.
    Unavailable,
}

/// The key state of every member, including the leader.
pub type MemberKeyStates = BTreeMap<MemberId, MemberKeyState>;

/// The result of an accepted keyring change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyringDecision {
    /// The next cluster keyring, or `None` if the change is already in effect.
    pub next: Option<ClusterKeyring>,
    /// Warnings for the operator, one sentence each.
    pub warnings: Vec<String>,
}

/// Why a keyring change was rejected. The keyring is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringChangeError {
    /// There is no such key.
    #[error("no installed key has the fingerprint {0}; run `quorate keyring list` to see the keys")]
    Unknown(String),
    /// Several keys match.
    #[error("more than one key fingerprint starts with {0}: specify more digits")]
    Ambiguous(String),
    /// The keyring is full.
    #[error("the keyring already has the maximum of {RING_MAX} keys: remove one first")]
    Full,
    /// The primary key cannot be removed.
    #[error(
        "{0} is the primary key, which all agents use for encryption: switch to another key with `quorate \
         keyring use` first"
    )]
    Primary(Fingerprint),
    /// Some members are not ready for the change. `force` overrides this.
    #[error("{problem}: {}. {advice}", .messages.join("; "))]
    NotReady {
        /// The unmet condition.
        problem: &'static str,
        /// One message per member that is not ready.
        messages: Vec<String>,
        /// Advice for the operator.
        advice: &'static str,
    },
}

/// Finds a key by a fingerprint prefix of at least four digits.
pub fn find(ring: &Ring, text: &str) -> Result<Fingerprint, KeyringChangeError> {
    let prefix = text.trim().to_ascii_lowercase();
    let mut candidates =
        ring.fingerprints().filter(|fingerprint| prefix.len() >= 4 && fingerprint.to_string().starts_with(&prefix));
    match (candidates.next(), candidates.next()) {
        (Some(fingerprint), None) => Ok(fingerprint),
        (Some(_), Some(_)) => Err(KeyringChangeError::Ambiguous(prefix)),
        (None, _) => Err(KeyringChangeError::Unknown(prefix)),
    }
}

/// Validates a change and computes the next keyring. `force` allows the change even if live members are not ready.
pub fn decide(
    current: &ClusterKeyring,
    change: &KeyringChange,
    members: &MemberKeyStates,
    force: bool,
) -> Result<KeyringDecision, KeyringChangeError> {
    let key = change.key();
    let is_installed = current.ring.contains(key);
    let unchanged = KeyringDecision { next: None, warnings: Vec::new() };
    match change {
        KeyringChange::Install(_) if is_installed => Ok(unchanged),
        KeyringChange::Install(new_key) => {
            let keys = current.ring.keys().cloned().chain([new_key.clone()]);
            let ring = Ring::new(keys).map_err(|_| KeyringChangeError::Full)?;
            Ok(KeyringDecision {
                next: Some(current.next_revision(ring, None)),
                warnings: unreported_key_warnings(members),
            })
        }
        KeyringChange::Use(_) | KeyringChange::Remove(_) if !is_installed => {
            // Removal is idempotent, but using a removed key is an error.
            let is_removed = matches!(change, KeyringChange::Remove(_)) && current.removed.contains(&key);
            if is_removed { Ok(unchanged) } else { Err(KeyringChangeError::Unknown(key.to_string())) }
        }
        KeyringChange::Use(_) if current.ring.primary() == key => Ok(unchanged),
        KeyringChange::Use(_) => {
            let problem = "not every available member has the key yet";
            let advice =
                "Try again in a moment, or use -force: those members keep using the old key while it is installed";
            let is_missing_key = |report: &KeyringReport| (!report.has_key(key)).then(|| "does not have it".to_owned());
            let mut warnings = check_members_ready(members, force, problem, advice, is_missing_key)?;
            let rejoin_warning = "is unavailable: it can rejoin with the old key while that key is installed";
            warnings.extend(unavailable(members).map(|id| format!("{id} {rejoin_warning}")));
            let primary = current.ring.key(key).cloned();
            let other_keys =
                current.ring.fingerprints().zip(current.ring.keys()).filter(|(fingerprint, _)| *fingerprint != key);
            let keys = primary.into_iter().chain(other_keys.map(|(_, other)| other.clone()));
            let ring = Ring::new(keys).map_err(|_| KeyringChangeError::Full)?;
            Ok(KeyringDecision { next: Some(current.next_revision(ring, None)), warnings })
        }
        KeyringChange::Remove(_) if current.ring.primary() == key => Err(KeyringChangeError::Primary(key)),
        KeyringChange::Remove(_) => {
            let problem = "not every available member encrypts with another key yet";
            let advice = "Try again in a moment, or use -force: those members are cut off until their key file \
                 contains an installed key";
            let uses_old_key = |report: &KeyringReport| {
                let is_missing_primary = !report.has_key(current.ring.primary());
                (report.encrypts_with(key) || is_missing_primary).then(|| "still encrypts with this key".to_owned())
            };
            let mut warnings = check_members_ready(members, force, problem, advice, uses_old_key)?;
            let lockout_warning = "is unavailable: unless it has another installed key, it cannot rejoin until its encrypt_file \
                 contains the current key";
            warnings.extend(unavailable(members).map(|id| format!("{id} {lockout_warning}")));
            let other_keys =
                current.ring.fingerprints().zip(current.ring.keys()).filter(|(fingerprint, _)| *fingerprint != key);
            let ring =
                Ring::new(other_keys.map(|(_, other)| other.clone())).map_err(|_| KeyringChangeError::Primary(key))?;
            Ok(KeyringDecision { next: Some(current.next_revision(ring, Some(key))), warnings })
        }
    }
}

/// Fails if any live member is not ready. With `force`, returns a warning for each such member instead.
fn check_members_ready(
    members: &MemberKeyStates,
    force: bool,
    problem: &'static str,
    advice: &'static str,
    unready_reason: impl Fn(&KeyringReport) -> Option<String>,
) -> Result<Vec<String>, KeyringChangeError> {
    let unready = members.iter().filter_map(|(id, key_state)| match key_state {
        MemberKeyState::Reported(report) => unready_reason(report).map(|reason| format!("{id} {reason}")),
        MemberKeyState::Unreported(reason) => Some(format!("{id} does not report its keys ({reason})")),
        MemberKeyState::Unavailable => None,
    });
    let messages: Vec<String> = unready.collect();
    if messages.is_empty() || force {
        Ok(messages)
    } else {
        Err(KeyringChangeError::NotReady { problem, messages, advice })
    }
}

fn unavailable(members: &MemberKeyStates) -> impl Iterator<Item = &MemberId> {
    members.iter().filter(|(_, key_state)| **key_state == MemberKeyState::Unavailable).map(|(id, _)| id)
}

fn unreported_key_warnings(members: &MemberKeyStates) -> Vec<String> {
    let warnings = members.iter().filter_map(|(id, key_state)| match key_state {
        MemberKeyState::Unreported(reason) => Some(format!("{id} does not report its keys ({reason})")),
        MemberKeyState::Reported(_) | MemberKeyState::Unavailable => None,
    });
    warnings.collect()
}
