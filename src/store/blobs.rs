//! Stores large values as blobs in `blobs/` inside the data directory: one file per value, named by its content hash.
//!
//! A file gets its final name only when it is complete and durable: it is written under a temporary name, verified
//! against its hash, synced and renamed, and the directory is synced. A crash therefore leaves either a complete file
//! or a temporary one. [`Blobs::open`] removes temporary files and files that no register references, and verifies the
//! rest. Damaged files are treated as missing, and the core fetches them from another agent.
//!
//! Blobs are stored outside the database, because a 16 MiB transaction would delay promises, and redb writes replaced
//! pages twice.
//!
//! `cluster::leadership` decides which blobs are needed. All calls block.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_proto::BlobHash;
use quorate_proto::message::VALUE_MAX;

use super::error::StoreError;
use super::free_space;

/// The directory inside the data directory.
pub(super) const DIRECTORY: &str = "blobs";
/// The file name suffix of an incomplete blob.
const PARTIAL_SUFFIX: &str = ".part";

/// A handle to the blob directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Blobs {
    directory: Arc<PathBuf>,
    next_temp_id: Arc<AtomicU64>,
}

/// A blob that is being written. The file is removed if this is dropped before [`BlobWriter::finish`].
#[derive(Debug)]
pub struct BlobWriter {
    path: PathBuf,
    file: Option<File>,
    hash: BlobHash,
    remaining: usize,
    hasher: blake3::Hasher,
}

/// A complete, durable blob that still has its temporary name. Removed if dropped before [`Blobs::persist`].
#[derive(Debug)]
pub struct StagedBlob {
    path: Option<PathBuf>,
    hash: BlobHash,
}

impl Blobs {
    /// Opens or creates the directory. Retains the intact blobs listed in `referenced` (hash and length), removes all
    /// other blobs, and returns the retained hashes.
    pub(super) fn open(
        data_dir: &Path,
        referenced: &BTreeSet<(BlobHash, u32)>,
    ) -> io::Result<(Self, BTreeSet<BlobHash>)> {
        let directory = data_dir.join(DIRECTORY);
        if !directory.is_dir() {
            DirBuilder::new().mode(0o700).create(&directory)?;
            File::open(data_dir)?.sync_all()?;
        }
        let blobs = Self { directory: Arc::new(directory), next_temp_id: Arc::default() };
        let mut intact_hashes = BTreeSet::new();
        for (hash, len) in referenced {
            match blobs.read(*hash, *len) {
                Ok(_) => drop(intact_hashes.insert(*hash)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                Err(error) => return Err(error),
            }
        }
        for entry in fs::read_dir(&*blobs.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            let stem = name.split('.').next().unwrap_or_default();
            let is_blob_file = stem.len() == 64 && stem.bytes().all(|b| b.is_ascii_hexdigit());
            if is_blob_file && !intact_hashes.iter().any(|hash| hash.to_string() == name) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok((blobs, intact_hashes))
    }

    /// Returns a handle for reading, without verifying or cleaning up the directory.
    pub(super) fn open_unchecked(data_dir: &Path) -> Self {
        Self { directory: Arc::new(data_dir.join(DIRECTORY)), next_temp_id: Arc::default() }
    }

    pub(super) fn data_dir(&self) -> &Path {
        self.directory.parent().unwrap_or(&self.directory)
    }

    pub(super) fn path(&self, hash: BlobHash) -> PathBuf {
        self.directory.join(hash.to_string())
    }

    /// Starts writing a blob with this hash and length. Fails if there is not enough disk space.
    pub fn begin(&self, hash: BlobHash, len: u32) -> Result<BlobWriter, StoreError> {
        let size = usize::try_from(len).unwrap_or(usize::MAX);
        if size > VALUE_MAX {
            return Err(StoreError::Other(format!("a value of {len} bytes is above the limit of {VALUE_MAX}")));
        }
        free_space::check(&self.directory, size)?;
        let temp_id = self.next_temp_id.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{hash}.{temp_id}{PARTIAL_SUFFIX}"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = Some(file.map_err(|source| StoreError::for_file(&path, source))?);
        Ok(BlobWriter { path, file, hash, remaining: size, hasher: blake3::Hasher::new() })
    }

    /// Renames a complete blob to its final name, after which it survives a crash.
    pub fn persist(&self, mut staged: StagedBlob) -> Result<BlobHash, StoreError> {
        let Some(path) = staged.path.take() else { return Err(StoreError::Stopped) };
        let result = fs::rename(&path, self.path(staged.hash)).and_then(|()| File::open(&*self.directory)?.sync_all());
        result.map_err(|source| StoreError::for_file(&path, source))?;
        Ok(staged.hash)
    }

    /// Stores a blob, unless it already exists.
    pub fn put(&self, contents: &[u8]) -> Result<BlobHash, StoreError> {
        let hash = BlobHash::from_contents(contents);
        if fs::metadata(self.path(hash)).is_ok_and(|existing| existing.len() == contents.len() as u64) {
            return Ok(hash);
        }
        let len = u32::try_from(contents.len()).unwrap_or(u32::MAX);
        let mut writer = self.begin(hash, len)?;
        writer.write(contents)?;
        self.persist(writer.finish()?)
    }

    /// Reads a blob and verifies its hash. Fails with `InvalidData` if the blob is corrupt.
    pub fn read(&self, hash: BlobHash, len: u32) -> io::Result<Vec<u8>> {
        let (mut file, actual_len) = self.open_file(hash)?;
        if actual_len != u64::from(len) {
            return Err(damaged(&self.path(hash), &format!("found {actual_len} bytes, expected {len}")));
        }
        let mut contents = Vec::with_capacity(usize::try_from(len).unwrap_or_default());
        file.read_to_end(&mut contents)?;
        if BlobHash::from_contents(&contents) != hash {
            return Err(damaged(&self.path(hash), "it does not match its hash"));
        }
        Ok(contents)
    }

    /// Returns up to `max_bytes` leading bytes of a blob, without verifying the hash.
    pub fn read_prefix(&self, hash: BlobHash, max_bytes: usize) -> io::Result<Vec<u8>> {
        let (file, _) = self.open_file(hash)?;
        let mut prefix = Vec::with_capacity(max_bytes);
        file.take(u64::try_from(max_bytes).unwrap_or(u64::MAX)).read_to_end(&mut prefix)?;
        Ok(prefix)
    }

    /// Opens a blob for sending, and returns the file and its length. The receiver verifies the hash.
    pub fn open_file(&self, hash: BlobHash) -> io::Result<(File, u64)> {
        let file = File::open(self.path(hash))?;
        let length = file.metadata()?.len();
        Ok((file, length))
    }

    /// Removes a blob. If a crash undoes the removal, the blob is removed at the next startup.
    pub fn remove(&self, hash: BlobHash) -> Result<(), StoreError> {
        match fs::remove_file(self.path(hash)) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(StoreError::for_file(&self.path(hash), source))
            }
            _ => Ok(()),
        }
    }
}

impl BlobWriter {
    /// Appends a chunk. Fails if the total exceeds the announced length.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.remaining =
            self.remaining.checked_sub(bytes.len()).ok_or_else(|| self.mismatch_error("more bytes than announced"))?;
        self.hasher.update(bytes);
        let Some(file) = &mut self.file else { return Err(StoreError::Stopped) };
        file.write_all(bytes).map_err(|source| StoreError::for_file(&self.path, source))
    }

    /// Verifies the length and hash, and syncs the file to disk.
    pub fn finish(mut self) -> Result<StagedBlob, StoreError> {
        if self.remaining > 0 {
            return Err(self.mismatch_error("fewer bytes than announced"));
        }
        if *self.hasher.finalize().as_bytes() != self.hash.0 {
            return Err(self.mismatch_error("hash mismatch"));
        }
        let Some(file) = self.file.take() else { return Err(StoreError::Stopped) };
        let staged = StagedBlob { path: Some(self.path.clone()), hash: self.hash };
        file.sync_all().map_err(|source| StoreError::for_file(&self.path, source))?;
        Ok(staged)
    }

    fn mismatch_error(&self, detail: &str) -> StoreError {
        StoreError::Other(format!("received wrong contents for {}: {detail}", self.hash))
    }
}

impl StagedBlob {
    /// The hash of the contents.
    pub fn hash(&self) -> BlobHash {
        self.hash
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if self.file.is_some() {
            fs::remove_file(&self.path).ok();
        }
    }
}

impl Drop for StagedBlob {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            fs::remove_file(path).ok();
        }
    }
}

fn damaged(path: &Path, detail: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {detail}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(directory: &Path, named: &[(BlobHash, u32)]) -> (Blobs, BTreeSet<BlobHash>) {
        Blobs::open(directory, &named.iter().copied().collect()).unwrap()
    }

    fn names(directory: &Path) -> usize {
        directory.join(DIRECTORY).read_dir().unwrap().count()
    }

    #[test]
    fn blob_contents_round_trip() {
        let directory = tempfile::tempdir().unwrap();
        let contents = vec![7; 300_000];
        let hash = opened(directory.path(), &[]).0.put(&contents).unwrap();
        let (blobs, present) = opened(directory.path(), &[(hash, 300_000)]);
        assert_eq!(present, BTreeSet::from([hash]));
        assert_eq!(blobs.read(hash, 300_000).unwrap(), contents);
        assert_eq!(blobs.read_prefix(hash, 12).unwrap(), [7; 12]);
        assert_eq!(blobs.read_prefix(hash, 400_000).unwrap().len(), 300_000);
        blobs.remove(hash).unwrap();
        blobs.remove(hash).unwrap();
        assert_eq!(blobs.read(hash, 300_000).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn chunked_contents_are_verified_before_they_are_persisted() {
        let directory = tempfile::tempdir().unwrap();
        let (blobs, _) = opened(directory.path(), &[]);
        let hash = BlobHash::from_contents(b"hello");
        let receive = |pieces: &[&[u8]]| {
            let mut incoming = blobs.begin(hash, 5)?;
            pieces.iter().try_for_each(|chunk| incoming.write(chunk))?;
            blobs.persist(incoming.finish()?)
        };
        for wrong in [&[&b"hell"[..]][..], &[b"hello", b"!"], &[b"hellO"], &[]] {
            assert!(matches!(receive(wrong), Err(StoreError::Other(_))), "{wrong:?}");
            assert_eq!(names(directory.path()), 0, "something is left of {wrong:?}");
        }
        assert_eq!(receive(&[b"he", b"", b"llo"]).unwrap(), hash);
        assert_eq!(blobs.read(hash, 5).unwrap(), b"hello");
    }

    #[test]
    fn startup_removes_only_truncated_corrupt_and_unreferenced_blobs() {
        let directory = tempfile::tempdir().unwrap();
        let (blobs, _) = opened(directory.path(), &[]);
        let texts = ["torn", "changed", "nameless", "whole"].map(|text| text.repeat(10).into_bytes());
        let hashes = texts.clone().map(|text| blobs.put(&text).unwrap());
        let lens = texts.clone().map(|text| u32::try_from(text.len()).unwrap());
        fs::write(blobs.path(hashes[0]), &texts[0][..7]).unwrap();
        fs::write(blobs.path(hashes[1]), texts[1].to_ascii_uppercase()).unwrap();
        let leftover = blobs.begin(hashes[0], 9).unwrap();
        std::mem::forget(leftover);
        fs::write(directory.path().join(DIRECTORY).join("notes.txt"), "somebody's").unwrap();
        let named = [0, 1, 3].map(|i| (hashes[i], lens[i]));
        let (_, present) = opened(directory.path(), &named);
        assert_eq!(present, BTreeSet::from([hashes[3]]));
        assert_eq!(names(directory.path()), 2);
    }

    #[test]
    fn a_value_above_the_limit_is_refused_before_anything_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let (blobs, _) = opened(directory.path(), &[]);
        assert!(blobs.begin(BlobHash([0; 32]), u32::try_from(VALUE_MAX).unwrap() + 1).is_err());
        assert_eq!(names(directory.path()), 0);
    }
}
