//! The keys with which this agent encrypts and decrypts the traffic between agents.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::keyring::{Agreed, Configured, FirstSeen, KeyringReport, OwnKeys};
use quorate_proto::seal::{Key, Ring};
use tokio::sync::watch;
use tracing::{error, info, warn};

/// The file in the data directory with [`FirstSeen`]. It is not in the database, so that older versions can still open that.
const FIRST_SEEN_FILE: &str = "key-fingerprints.json";

/// The keys of this agent. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TrafficKeys {
    /// `None`: nothing is encrypted.
    own: Option<Arc<Mutex<OwnKeys>>>,
    configured: Option<Ring>,
    ring: Arc<watch::Sender<Option<Ring>>>,
}

impl TrafficKeys {
    /// At start: the keys of the configuration, and the value of the register in the store.
    pub fn open(configured: Option<Ring>, stored: Option<&[u8]>, data_dir: &Path) -> Self {
        let stored = stored.and_then(read);
        let first_seen = configured.as_ref().map(|ring| note_start(data_dir, ring, stored.as_ref()));
        Self::choose(configured, stored, &first_seen.unwrap_or_default())
    }

    /// The same without a data directory.
    pub fn new(configured: Option<Ring>, stored: Option<&[u8]>) -> Self {
        Self::choose(configured, stored.and_then(read), &FirstSeen::default())
    }

    fn choose(configured: Option<Ring>, stored: Option<Agreed>, first_seen: &FirstSeen) -> Self {
        let own = configured.clone().map(|configured| {
            let (own, told) = OwnKeys::new(configured, stored, first_seen);
            told.iter().for_each(log_configured);
            own
        });
        let ring = own.as_ref().map(|own| own.ring().clone());
        let (ring, _) = watch::channel(ring);
        Self { own: own.map(|own| Arc::new(Mutex::new(own))), configured, ring: Arc::new(ring) }
    }

    /// The current keys; `None`: nothing is encrypted.
    pub fn ring(&self) -> Option<Ring> {
        self.ring.borrow().clone()
    }

    /// The current keys and their changes.
    pub fn watch(&self) -> watch::Receiver<Option<Ring>> {
        self.ring.subscribe()
    }

    /// Encrypts with these keys from now on.
    pub fn publish(&self, ring: Ring) {
        self.ring.send_replace(Some(ring));
    }

    /// This agent's report about its keys.
    pub fn report(&self) -> Option<KeyringReport> {
        self.own.as_ref().map(|own| own.lock().unwrap_or_else(PoisonError::into_inner).report())
    }

    /// Every key that this agent knows; none if nothing is encrypted. First come the keys that the cluster uses
    /// according to the register, the primary key before the others. Last come the keys of the configuration, including
    /// removed ones.
    pub fn known(&self, register: Option<Agreed>) -> Vec<Key> {
        let Some(own) = &self.own else { return Vec::new() };
        let own = own.lock().unwrap_or_else(PoisonError::into_inner);
        let said = register.as_ref().map(|agreed| agreed.ring.clone());
        let mut rings = vec![own.base(register).ring, own.ring().clone()];
        rings.extend(said);
        rings.extend(own.agreed().map(|agreed| agreed.ring.clone()));
        rings.extend(self.configured.clone());
        let mut known: Vec<Key> = Vec::new();
        for key in rings.iter().flat_map(Ring::keys) {
            if known.iter().all(|other| other.bytes() != key.bytes()) {
                known.push(key.clone());
            }
        }
        known
    }

    /// The agreed keys on which a change is based. `register`: the newest value of the register.
    pub fn base(&self, register: Option<Agreed>) -> Option<Agreed> {
        let own = self.own.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        Some(own.base(register))
    }

    /// Takes over agreed keys. `None`: nothing changed.
    pub fn apply(&self, agreed: Agreed) -> Option<Ring> {
        let mut own = self.own.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        let revision = agreed.revision;
        let changed = own.apply(agreed);
        let ring = own.ring().clone();
        if !changed {
            return None;
        }
        let others: Vec<String> = ring.fingerprints().skip(1).map(|print| print.to_string()).collect();
        info!(revision, primary = %ring.primary(), also_opens = others.join(","), "the keys of the cluster have changed");
        Some(ring)
    }
}

/// Reads since when this agent has had the configured keys, and stores that for new ones.
fn note_start(data_dir: &Path, configured: &Ring, stored: Option<&Agreed>) -> FirstSeen {
    let path = data_dir.join(FIRST_SEEN_FILE);
    let before: FirstSeen =
        fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    let now = before.after_start(configured, stored);
    let store = || -> io::Result<()> {
        let draft = path.with_extension("new");
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(&serde_json::to_vec(&now)?)?;
        file.sync_data()?;
        fs::rename(draft, &path)?;
        File::open(data_dir)?.sync_all()
    };
    if now != before
        && let Err(error) = store()
    {
        warn!(path = %path.display(), %error, "this file cannot be written; update encrypt_file after each change of the key");
    }
    now
}

/// Reads the register of the keys; logs an error if it cannot be read.
pub fn read(value: &[u8]) -> Option<Agreed> {
    let agreed = Agreed::decode(value).map_err(|error| error.to_string());
    agreed
        .inspect_err(|why| {
            error!(reason = why, "the register of the keys cannot be read; a newer version may have written it");
        })
        .ok()
}

fn log_configured(what: &Configured) {
    match what {
        Configured::Removed(key) => warn!(
            %key,
            "a key of the configuration was removed from the cluster's ring and is not used. The agent uses the keys \
             that the cluster agreed on. Put the current key in encrypt_file, so that this agent can come back with an \
             empty data directory"
        ),
        Configured::Added(key) => warn!(
            %key,
            "a key of the configuration is not in the last ring that this agent knew; it is tried too, until this \
             agent receives the keys that the cluster agreed on"
        ),
        Configured::Instead(key) => warn!(
            %key,
            "the configuration has none of the keys that the cluster last agreed on; this agent uses the configured keys"
        ),
        Configured::RingFull(key) => warn!(%key, "a key of the configuration is not used: the ring is full"),
        Configured::NotPrimary(key) => {
            info!(%key, "the first key of the configuration only decrypts: the cluster encrypts with another key");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_does_not_revive_a_key_that_the_register_has_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let ring = |byte| Ring::of(Key::from_bytes(&[byte; 32]).unwrap());
        let start = |configured, stored| TrafficKeys::open(Some(ring(configured)), stored, dir.path()).ring();
        let later = Agreed { revision: 500, ring: ring(2), removed: Vec::new() }.encode();
        assert_eq!(start(1, None), Some(ring(1)));
        assert_eq!(start(1, Some(&later)), Some(ring(2)));
        assert_eq!(start(3, Some(&later)), Some(ring(3)), "the operator has changed the file");
    }
}
