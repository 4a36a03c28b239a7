//! The keys that one agent uses: the agreed ones or, before the first agreement, those of its configuration.

use quorate_proto::seal::{Fingerprint, Key, RING_MAX, Ring};

use super::{Agreed, FirstSeen, KeyringReport};

/// The keys with which this agent encrypts and decrypts its traffic.
#[derive(Debug, Clone)]
pub struct OwnKeys {
    ring: Ring,
    agreed: Option<Agreed>,
    /// The agent uses the configured keys instead of the agreed ones.
    is_overridden: bool,
}

/// How an agent treats a configured key when the cluster has agreed on keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configured {
    /// It was removed from the cluster's ring, so it is not used.
    Removed(Fingerprint),
    /// The known ring has other keys of the configuration, but not this one. The agent uses this key too until it
    /// learns the newest agreed keys, because it may have been away while the key was changed.
    Added(Fingerprint),
    /// The configuration has only keys that the cluster never agreed on, this one first. They are used until the
    /// cluster agrees on other ones. The key was changed while this agent was away, or all agents were stopped to
    /// change it.
    Instead(Fingerprint),
    /// There is no room for it in the ring.
    RingFull(Fingerprint),
    /// It is the first key of the configuration, but the cluster seals with another one.
    NotPrimary(Fingerprint),
}

impl OwnKeys {
    /// Chooses the keys at the start. `configured`: those of the configuration; `stored`: the agreed ones, as stored
    /// here.
    pub fn new(configured: Ring, stored: Option<Agreed>, first_seen: &FirstSeen) -> (Self, Vec<Configured>) {
        let Some(agreed) = stored else {
            return (Self { ring: configured, agreed: None, is_overridden: false }, Vec::new());
        };
        let is_foreign = |print| !agreed.ring.contains(print) && !first_seen.is_removed(print, &agreed);
        if configured.fingerprints().all(is_foreign) {
            let told = vec![Configured::Instead(configured.primary())];
            return (Self { ring: configured, agreed: Some(agreed), is_overridden: true }, told);
        }
        let mut keys: Vec<Key> = agreed.ring.keys().cloned().collect();
        let mut told = Vec::new();
        for (print, key) in configured.fingerprints().zip(configured.keys()) {
            if agreed.ring.contains(print) {
                let is_first = print == configured.primary() && print != agreed.ring.primary();
                told.extend(is_first.then_some(Configured::NotPrimary(print)));
            } else if first_seen.is_removed(print, &agreed) {
                told.push(Configured::Removed(print));
            } else if keys.len() >= RING_MAX {
                told.push(Configured::RingFull(print));
            } else {
                told.push(Configured::Added(print));
                keys.push(key.clone());
            }
        }
        // No key is there twice, and there are not too many.
        let ring = Ring::new(keys).unwrap_or_else(|_| agreed.ring.clone());
        (Self { ring, agreed: Some(agreed), is_overridden: false }, told)
    }

    /// Takes over the present value of the register. Returns whether the keys have changed.
    pub fn apply(&mut self, agreed: Agreed) -> bool {
        if self.agreed.as_ref() == Some(&agreed) {
            return false;
        }
        let changed = self.ring != agreed.ring;
        self.ring = agreed.ring.clone();
        self.agreed = Some(agreed);
        self.is_overridden = false;
        changed
    }

    /// The state before the next change, if this agent leads. `register`: the value of the register.
    pub fn base(&self, register: Option<Agreed>) -> Agreed {
        match register {
            Some(agreed) if self.is_overridden && self.agreed.as_ref() == Some(&agreed) => agreed.replaced(&self.ring),
            Some(agreed) => agreed,
            None => Agreed::first(self.ring.clone()),
        }
    }

    /// The keys in use.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The agreed keys, as far as this agent knows.
    pub fn agreed(&self) -> Option<&Agreed> {
        self.agreed.as_ref()
    }

    /// A report for people and other agents.
    pub fn report(&self) -> KeyringReport {
        KeyringReport::new(self.agreed.as_ref().map_or(0, |agreed| agreed.revision), &self.ring)
    }
}
