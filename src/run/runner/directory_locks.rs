//! Serializes modules that share a `working_dir`, because each writes its own files there before it runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use quorate_base::runtime;
use quorate_terraform::directory::real_path;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// A lock for each directory that is in use.
#[derive(Debug, Default)]
pub(super) struct DirectoryLocks(KeyedLocks<PathBuf>);

impl DirectoryLocks {
    /// Locks a directory. Waiters are served in FIFO order.
    pub(super) async fn lock(&self, dir: &Path) -> OwnedMutexGuard<()> {
        let path = dir.to_owned();
        let dir = runtime::spawn_blocking(move || real_path(&path)).await;
        self.0.lock(dir).await
    }

    /// Returns the directories in which runs are executing or waiting to execute.
    pub(super) async fn in_use(&self) -> Vec<PathBuf> {
        let locks = self.0.0.lock().await;
        locks.iter().filter(|(_, lock)| lock.strong_count() > 0).map(|(dir, _)| dir.clone()).collect()
    }
}

/// A lock for each key that is in use.
#[derive(Debug, Default)]
pub(super) struct KeyedLocks<K>(Mutex<BTreeMap<K, Weak<Mutex<()>>>>);

impl<K: Ord> KeyedLocks<K> {
    /// Locks a key. Waiters are served in FIFO order.
    pub(super) async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        let mut locks = self.0.lock().await;
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key, Arc::downgrade(&lock));
        drop(locks);
        lock.lock_owned().await
    }
}
