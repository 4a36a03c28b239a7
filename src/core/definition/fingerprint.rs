//! Fingerprints of run inputs.

/// A hash of everything that a run depends on: inputs, module, configuration. Equal fingerprints mean equal results.
pub type Fingerprint = [u8; 32];

/// How many leading bytes of a module run's fingerprint come from the hash of the module files.
pub const MODULE_HASH_LEN: usize = 8;

/// Returns a short hash that is stable across agents.
pub(crate) fn digest(value: &impl serde::Serialize) -> u64 {
    let hash = blake3::hash(&serde_json::to_vec(value).unwrap_or_default());
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}
