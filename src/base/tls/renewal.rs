//! Rereads the CA certificates and key pairs of clients when their files change.
//!
//! The last good values belong to the process, so that a client that is created in the middle of a renewal gets them
//! too. The CAs and the key pair are tracked separately: a problem with one does not hold back the other.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

use super::verify::TrustedCertificates;
use super::{Client, FileError, files, read_key_pair};
use crate::credential::LastGood;
use crate::text_file;

static CA_CERTIFICATES: FileCache<TrustedCertificates> = FileCache(Mutex::new(BTreeMap::new()));
static KEY_PAIRS: FileCache<CertifiedKey> = FileCache(Mutex::new(BTreeMap::new()));

/// The parsed files of a [`Client`].
pub(crate) struct ClientFiles {
    pub(super) trusted: Option<Arc<TrustedCertificates>>,
    pub(super) key_pair: Option<Arc<CertifiedKey>>,
}

impl ClientFiles {
    /// Whether no file was reread between the two.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let pointers = |it: &Self| (it.trusted.as_ref().map(Arc::as_ptr), it.key_pair.as_ref().map(Arc::as_ptr));
        pointers(self) == pointers(other)
    }
}

impl Client {
    /// Returns the last good contents of the files. Fails only for files that this process has never been able to use.
    pub(crate) fn last_good_files(&self) -> Result<ClientFiles, FileError> {
        let trusted = self.used_ca_source().map(|source| {
            let files = files::list_ca_files(source).unwrap_or_default();
            CA_CERTIFICATES.get(std::slice::from_ref(source.path()), &files, || source.read())
        });
        let key_pair = self.identity.as_ref().map(|(cert, key)| {
            let files = [cert.clone(), key.clone()];
            KEY_PAIRS.get(&files, &files, || read_key_pair(cert, key))
        });
        Ok(ClientFiles { trusted: trusted.transpose()?, key_pair: key_pair.transpose()? })
    }
}

/// A file's inode, size and change time, or `None` if the file is missing.
type FileStamp = Option<(u64, u64, i64, i64)>;

/// Parsed files, by their configured paths.
struct FileCache<T>(Mutex<BTreeMap<Vec<PathBuf>, Entry<T>>>);

struct Entry<T> {
    stamps: Vec<FileStamp>,
    last_good: LastGood<Arc<T>>,
}

impl<T> FileCache<T> {
    /// Calls `read` if one of `files` changed or the previous call failed, and returns the last good value.
    fn get(
        &self,
        configured: &[PathBuf],
        files: &[PathBuf],
        read: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<Arc<T>, FileError> {
        let mut entries = self.0.lock();
        let stamp = |file: &PathBuf| file.metadata().ok().map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()));
        let stamps: Vec<FileStamp> = files.iter().map(stamp).collect();
        let Some(entry) = entries.get_mut(configured) else {
            let value = Arc::new(read()?);
            entries.insert(configured.to_vec(), Entry { stamps, last_good: LastGood::new(Arc::clone(&value)) });
            return Ok(value);
        };
        if entry.stamps != stamps || entry.last_good.error.is_some() {
            let (name, result) = (text_file::name(&configured[0]), read());
            if result.is_ok() {
                tracing::info!(credential = name, "read a new certificate");
            }
            entry.last_good.update(&name, result.map(Arc::new));
            entry.stamps = stamps;
        }
        Ok(Arc::clone(&entry.last_good.value))
    }
}
