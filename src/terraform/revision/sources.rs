//! The directories in which the operator keeps local modules on this agent.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use rustix::fs::Mode;

use super::tree::{Tree, directory_flags};
use crate::clock;
use crate::revision::{Content, Digest, Listing, Package};

/// A hash is remembered only for files that are so many seconds old. Two writes in a short time may have the same stamp.
const SETTLED: i64 = 2;

/// Reads local packages. It reads the files of an unchanged one only once. Every method blocks on the disk.
#[derive(Debug, Default)]
pub struct Sources {
    /// The directories of the agent, which may be inside of a module.
    own: Vec<PathBuf>,
    /// By path: the stamp of a package, and its hash.
    known: Mutex<BTreeMap<String, (blake3::Hash, Option<Digest>)>>,
}

impl Sources {
    /// `own`: the directories that the agent writes to.
    pub fn new(own: Vec<PathBuf>) -> Self {
        Self { own, known: Mutex::default() }
    }

    /// The hash of a package. `None`: this agent has no files there, or cannot read them.
    pub fn digest(&self, path: &str) -> Option<Digest> {
        let tree = self.open(path).ok()?;
        let (stamp, written) = tree.stamp().ok()?;
        let known = || self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, digest)) = known().get(path).filter(|(then, _)| *then == stamp) {
            return *digest;
        }
        let is_settled = written + SETTLED < clock::utc().timestamp();
        let read = tree.read(0).ok()?;
        let digest = (!read.files.is_empty()).then_some(read.digest);
        if is_settled {
            known().insert(path.to_owned(), (stamp, digest));
        }
        digest
    }

    /// The files of a package. `None`: they cannot be read.
    pub fn list(&self, path: &str) -> Option<Listing> {
        Some(self.open(path).ok()?.read(0).ok()?.files)
    }

    /// Reads a package, and puts its files into `content` under this key if there is room.
    pub fn pack(&self, key: &str, path: &str, content: &mut Content) -> io::Result<Package> {
        content.packages.remove(key);
        let read = self.open(path)?.read(content.room())?;
        let is_stored = read.packed.is_some();
        content.packages.extend(read.packed.map(|packed| (key.to_owned(), packed)));
        Ok(Package { digest: read.digest, is_stored, path: Some(path.to_owned()), commit: None, version: None })
    }

    fn open(&self, path: &str) -> io::Result<Tree> {
        let root = rustix::fs::open(path, directory_flags(), Mode::empty())?;
        let own = self.own.iter().filter_map(|dir| rustix::fs::stat(dir).ok());
        Ok(Tree { root, follows_links: true, left_out: own.map(|about| (about.st_dev, about.st_ino)).collect() })
    }
}
