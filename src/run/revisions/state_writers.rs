//! Tracks which Terraform version wrote each state that the cluster stores.

use std::collections::BTreeMap;

use quorate_core::state::{INDEX_PREFIX, StateIndex, content_key, parts};
use quorate_peer::replica::Replica;
use quorate_terraform::version::Version;

/// Terraform writes its version into the first lines of a state.
const HEAD_SIZE: usize = 4096;

/// Caches each task's state hash and Terraform version, so that a state is only read when it changes.
#[derive(Debug, Default)]
pub struct StateWriters(BTreeMap<String, ([u8; 32], Option<Version>)>);

impl StateWriters {
    /// Returns the tasks whose state in the local replica was written by a Terraform version newer than
    /// `local_version`.
    pub async fn newer_than(&mut self, local_version: &Version, replica: &Replica) -> Vec<String> {
        let mut cache = std::mem::take(&mut self.0);
        for (key, index) in replica.list(INDEX_PREFIX).await.unwrap_or_default() {
            let (task, index) = (&key[INDEX_PREFIX.len()..], StateIndex::decode(Some(&index)).unwrap_or_default());
            let Some(current) = index.current.and_then(|number| index.version(Some(number))) else { continue };
            let version = match cache.remove(task).filter(|(hash, _)| *hash == current.hash) {
                Some((_, version)) => version,
                None => match read_prefix(replica, &content_key(task, current.number), &current.hash).await {
                    Some(state) => writer_version(&state),
                    None => continue,
                },
            };
            self.0.insert(task.to_owned(), (current.hash, version));
        }
        let is_newer = |version: &Option<Version>| {
            version.as_ref().is_some_and(|version| local_version.release() < version.release())
        };
        self.0.iter().filter(|(_, (_, version))| is_newer(version)).map(|(task, _)| task.clone()).collect()
    }
}

/// Returns a small state, or the first bytes of a large one. `None` if this version has not been replicated locally
/// yet.
async fn read_prefix(replica: &Replica, key: &str, hash: &[u8; 32]) -> Option<Vec<u8>> {
    let value = replica.get(key).await.ok()??;
    let Some(manifest) = parts::Manifest::decode(&value) else {
        return (blake3::hash(&value).as_bytes() == hash).then_some(value);
    };
    let first_part = replica.get(&manifest.parts.key(0)).await.ok()??;
    (manifest.hash == *hash).then(|| parts::decompress_prefix(&first_part, HEAD_SIZE))
}

/// Returns the Terraform version that wrote a state, or `None` if it is unknown, for example because the state is
/// encrypted.
fn writer_version(state: &[u8]) -> Option<Version> {
    #[derive(serde::Deserialize)]
    struct Head {
        terraform_version: String,
    }
    let head = String::from_utf8_lossy(&state[..state.len().min(HEAD_SIZE)]);
    let head_version =
        head.split_once("\"terraform_version\"").and_then(|(_, rest)| rest.split('"').nth(1)?.parse().ok());
    head_version.or_else(|| serde_json::from_slice::<Head>(state).ok()?.terraform_version.parse().ok())
}
