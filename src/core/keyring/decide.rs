//! Decides whether a change of the keys is safe now.

use std::collections::BTreeMap;

use quorate_proto::MemberId;
use quorate_proto::seal::{Fingerprint, Key, RING_MAX, Ring};

use super::{Agreed, KeyringReport};

/// A change that an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyringChange {
    /// All agents also open with this key.
    Install(Key),
    /// All agents seal with this key of the ring.
    Use(Fingerprint),
    /// No agent opens with this key any more.
    Remove(Fingerprint),
}

impl KeyringChange {
    /// The key in question.
    pub fn key(&self) -> Fingerprint {
        match self {
            Self::Install(key) => Fingerprint::of(key),
            Self::Use(print) | Self::Remove(print) => *print,
        }
    }

    /// Whether an agent has carried it out.
    pub fn is_seen_in(&self, report: &KeyringReport) -> bool {
        match self {
            Self::Install(key) => report.has(Fingerprint::of(key)),
            Self::Use(print) => report.seals_with(*print),
            Self::Remove(print) => !report.has(*print),
        }
    }
}

/// The known state of a member's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberKeyState {
    /// It is present and has reported its keys.
    Reported(KeyringReport),
    /// It is present and has not reported its keys, for this reason.
    Silent(String),
    /// It is down, or has left: only its return matters.
    Away,
}

/// All members, the leader included.
pub type MemberKeyStates = BTreeMap<MemberId, MemberKeyState>;

/// The decision about a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyringDecision {
    /// The next agreed keys. `None`: the keys are as wanted already.
    pub next: Option<Agreed>,
    /// Warnings for the operator, one sentence each.
    pub warnings: Vec<String>,
}

/// Why a change is refused. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyringRefusal {
    /// There is no such key.
    #[error("no key of the ring has the fingerprint {0}; `quorate keyring list` shows them")]
    Unknown(String),
    /// Several keys match.
    #[error("more than one key of the ring begins with {0}: give more digits")]
    Ambiguous(String),
    /// The ring is full.
    #[error("the ring has {RING_MAX} keys, which is the limit: remove one first")]
    Full,
    /// The key is in use.
    #[error("{0} is the primary key, with which all agents encrypt: `quorate keyring use` another one first")]
    Primary(Fingerprint),
    /// Some members are not ready for the change. `force` makes it anyway.
    #[error("{what}: {}. {then}", .who.join("; "))]
    NotReady {
        /// The unmet condition.
        what: &'static str,
        /// One text for each of these members.
        who: Vec<String>,
        /// Advice for the operator.
        then: &'static str,
    },
}

/// The key whose fingerprint begins like this, four digits at least.
pub fn find(ring: &Ring, text: &str) -> Result<Fingerprint, KeyringRefusal> {
    let wanted = text.trim().to_ascii_lowercase();
    let mut found = ring.fingerprints().filter(|print| wanted.len() >= 4 && print.to_string().starts_with(&wanted));
    match (found.next(), found.next()) {
        (Some(print), None) => Ok(print),
        (Some(_), Some(_)) => Err(KeyringRefusal::Ambiguous(wanted)),
        (None, _) => Err(KeyringRefusal::Unknown(wanted)),
    }
}

/// Decides about a change. `force`: allow it also when present members are not ready.
pub fn decide(
    now: &Agreed,
    change: &KeyringChange,
    members: &MemberKeyStates,
    force: bool,
) -> Result<KeyringDecision, KeyringRefusal> {
    let key = change.key();
    let known = now.ring.contains(key);
    let settled = KeyringDecision { next: None, warnings: Vec::new() };
    match change {
        KeyringChange::Install(_) if known => Ok(settled),
        KeyringChange::Install(new) => {
            let keys = now.ring.keys().cloned().chain([new.clone()]);
            let ring = Ring::new(keys).map_err(|_| KeyringRefusal::Full)?;
            Ok(KeyringDecision { next: Some(now.next(ring, None)), warnings: old_agents(members) })
        }
        KeyringChange::Use(_) | KeyringChange::Remove(_) if !known => {
            // To remove a removed key again is no mistake, but to use it is one.
            let is_removed = matches!(change, KeyringChange::Remove(_)) && now.removed.contains(&key);
            if is_removed { Ok(settled) } else { Err(KeyringRefusal::Unknown(key.to_string())) }
        }
        KeyringChange::Use(_) if now.ring.primary() == key => Ok(settled),
        KeyringChange::Use(_) => {
            let what = "not every available member has the key yet";
            let then = "Try again in a moment, or use -force: such a member continues with the old key as long as that \
                        is in the ring";
            let lacking = |report: &KeyringReport| (!report.has(key)).then(|| "does not have it".to_owned());
            let mut warnings = ready(members, force, what, then, lacking)?;
            let comes_back = "is away: it can come back with the old key as long as that is in the ring";
            warnings.extend(away(members).map(|id| format!("{id} {comes_back}")));
            let first = now.ring.key(key).cloned();
            let rest = now.ring.fingerprints().zip(now.ring.keys()).filter(|(print, _)| *print != key);
            let keys = first.into_iter().chain(rest.map(|(_, other)| other.clone()));
            let ring = Ring::new(keys).map_err(|_| KeyringRefusal::Full)?;
            Ok(KeyringDecision { next: Some(now.next(ring, None)), warnings })
        }
        KeyringChange::Remove(_) if now.ring.primary() == key => Err(KeyringRefusal::Primary(key)),
        KeyringChange::Remove(_) => {
            let what = "not every available member encrypts with another key yet";
            let then =
                "Try again in a moment, or use -force: such a member is cut off until its file has a key of the ring";
            let clinging = |report: &KeyringReport| {
                let lacks = !report.has(now.ring.primary());
                (report.seals_with(key) || lacks).then(|| "still encrypts with this one".to_owned())
            };
            let mut warnings = ready(members, force, what, then, clinging)?;
            let cut_off = "is away: if it knows no other key of the ring, it is refused when it comes back, until its \
                           encrypt_file has the current key";
            warnings.extend(away(members).map(|id| format!("{id} {cut_off}")));
            let rest = now.ring.fingerprints().zip(now.ring.keys()).filter(|(print, _)| *print != key);
            let ring = Ring::new(rest.map(|(_, other)| other.clone())).map_err(|_| KeyringRefusal::Primary(key))?;
            Ok(KeyringDecision { next: Some(now.next(ring, Some(key))), warnings })
        }
    }
}

/// `Err`: some present members are not ready. With `force` they are only returned as warnings.
fn ready(
    members: &MemberKeyStates,
    force: bool,
    what: &'static str,
    then: &'static str,
    fault: impl Fn(&KeyringReport) -> Option<String>,
) -> Result<Vec<String>, KeyringRefusal> {
    let unready = members.iter().filter_map(|(id, standing)| match standing {
        MemberKeyState::Reported(report) => fault(report).map(|why| format!("{id} {why}")),
        MemberKeyState::Silent(why) => Some(format!("{id} does not report its keys ({why})")),
        MemberKeyState::Away => None,
    });
    let who: Vec<String> = unready.collect();
    if who.is_empty() || force { Ok(who) } else { Err(KeyringRefusal::NotReady { what, who, then }) }
}

fn away(members: &MemberKeyStates) -> impl Iterator<Item = &MemberId> {
    members.iter().filter(|(_, standing)| **standing == MemberKeyState::Away).map(|(id, _)| id)
}

fn old_agents(members: &MemberKeyStates) -> Vec<String> {
    let silent = members.iter().filter_map(|(id, standing)| match standing {
        MemberKeyState::Silent(why) => Some(format!("{id} does not report its keys ({why})")),
        MemberKeyState::Reported(_) | MemberKeyState::Away => None,
    });
    silent.collect()
}
