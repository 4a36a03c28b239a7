//! The directories in which the operator keeps local modules on this agent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{Digest, FileHashes, Package, RevisionContent};
use tracing::{info, warn};

use super::files::{self, Files, PackError, PackageDigests};
use super::outputs::GeneratedFiles;
use super::tree::{Inode, Tree};
use crate::directory::{Directory, read_regular};

/// The minimum file age, in seconds, for caching its hash. Two writes in quick succession may share a timestamp.
const CACHE_AGE_MIN: i64 = 2;
/// The maximum size of a persisted [`GeneratedFiles`] record.
const RECORD_MAX: u64 = 256 << 20;

/// The variable files that this agent's tasks have referenced since startup. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct VariableFiles(Arc<Mutex<BTreeSet<PathBuf>>>);

impl VariableFiles {
    /// Creates a list that contains `paths`.
    pub fn from_paths(paths: &[PathBuf]) -> Self {
        Self(Arc::new(Mutex::new(paths.iter().cloned().collect_set())))
    }

    /// Adds these files.
    pub fn add(&self, paths: &[PathBuf]) {
        self.0.lock().extend(paths.iter().cloned());
    }
}

/// Reads local packages, caching those that are unchanged. Every method blocks on disk I/O.
#[derive(Debug, Default)]
pub struct LocalModules {
    /// The agent's own directories, which may be inside a module.
    agent_dirs: Vec<PathBuf>,
    variable_files: VariableFiles,
    /// The directory for records of what runs wrote. If `None`, the records are not persisted.
    records_dir: Option<PathBuf>,
    cache: Mutex<BTreeMap<String, Arc<Mutex<CachedPackage>>>>,
}

/// The cached state of one package.
#[derive(Debug, Default)]
struct CachedPackage {
    /// The package's files, and the number of variable files when they were read.
    files: Option<(Files, usize)>,
    /// The [`files::legacy_digest`] of those files.
    legacy_digest: Option<Digest>,
    generated_files: GeneratedFiles,
}

/// A guard that is held while a run may write into a package. Dropping it blocks on disk I/O.
#[derive(Debug)]
pub struct WriteGuard {
    sources: Arc<LocalModules>,
    path: String,
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        drop(self.sources.observe(&self.path, GeneratedFiles::end_run, |_, _| {}));
    }
}

impl LocalModules {
    /// Creates a reader for an agent with these directories.
    pub fn new(data_dir: &Path, working_dir: &Path, variable_files: VariableFiles) -> Self {
        let (agent_dirs, records_dir) =
            (vec![data_dir.to_owned(), working_dir.to_owned()], data_dir.join("module-outputs"));
        Self { agent_dirs, variable_files, records_dir: Some(records_dir), cache: Mutex::default() }
    }

    /// Returns a package's hash, or `None` if its files are missing or unreadable on this agent.
    pub fn digest(&self, path: &str) -> Option<Digest> {
        self.files(path).map(|files| files.digest())
    }

    /// Like [`Self::digest`], but also returns the hashes of the package's code.
    pub fn digests(&self, path: &str) -> Option<PackageDigests> {
        self.files(path).map(|files| PackageDigests { all_files: files.digest(), code: files.code_digest() })
    }

    /// Whether the directory matches this package, even if an earlier release computed the package hash.
    pub fn matches(&self, path: &str, package: &Package) -> bool {
        let legacy = || {
            let cached = self.cache_entry(path);
            let mut cached = cached.lock();
            cached.legacy_digest = cached.legacy_digest.or_else(|| files::legacy_digest(&self.open(path).ok()?).ok());
            cached.legacy_digest
        };
        self.digest(path)
            .is_some_and(|it| it == package.digest || !package.has_modes && legacy() == Some(package.digest))
    }

    /// Lists a package's files, or returns `None` if they cannot be read.
    pub fn list(&self, path: &str) -> Option<FileHashes> {
        Some(self.read(path).ok()?.1.listing())
    }

    /// Returns the time since a tracked file in the package was written, or an entry was added to or removed from its
    /// directory. Returns `None` if the package cannot be read or that time is in the future.
    pub fn unchanged_for(&self, path: &str) -> Option<Duration> {
        let directory = rustix::fs::stat(path).ok()?;
        let files = self.files(path)?;
        let times = files.versions().map(|(entry, _)| (entry.stamp.1, entry.stamp.2));
        let (seconds, nanoseconds) = times.chain([(directory.st_ctime, directory.st_ctime_nsec)]).max()?;
        Duration::try_from(clock::wall() - Timestamp::new(seconds, nanoseconds.try_into().ok()?).ok()?).ok()
    }

    /// Reads a package, and puts its files into `content` under this key if they can be stored.
    pub fn pack(&self, key: &str, path: &str, content: &mut RevisionContent) -> io::Result<Package> {
        let (tree, files) = self.read(path)?;
        let without_run_files = files.digest_without_run_files();
        Ok(Package { path: Some(path.to_owned()), without_run_files, ..store(key, &tree, &files, content).0 })
    }

    /// Returns the warnings that storing this package would produce, without writing anything.
    pub fn warnings(&self, path: &str) -> Vec<String> {
        let Ok((tree, entries)) = self.open(path).and_then(|tree| tree.list(false).map(|all| (tree, all))) else {
            return Vec::new();
        };
        let mut files = Files::read(&tree, entries, &inodes(self.variable_files.0.lock().iter()));
        self.cache_entry(path).lock().generated_files.clone().observe(&mut files);
        match files.pack(&tree, RevisionContent::default().remaining_capacity()) {
            Ok(_) => files.secret_warnings(Path::new(path)),
            Err(error) => vec![not_stored_warning(path, &error)],
        }
    }

    /// Records that a run is about to use this module source directory, and may write to it.
    pub fn begin_writing(self: &Arc<Self>, path: &str) -> Option<WriteGuard> {
        self.observe(path, |_| {}, GeneratedFiles::begin_run).ok()?;
        Some(WriteGuard { sources: self.clone(), path: path.to_owned() })
    }

    /// Returns a package's files, or `None` if there are none or they cannot be read.
    pub(super) fn files(&self, path: &str) -> Option<Files> {
        self.read(path).ok().map(|(_, files)| files).filter(|files| files.versions().next().is_some())
    }

    pub(super) fn read(&self, path: &str) -> io::Result<(Tree, Files)> {
        self.observe(path, |_| {}, |_, _| {})
    }

    /// Reads a package. `before_read` and `after_read` update its record of run-generated files before and after the
    /// read.
    fn observe(
        &self,
        path: &str,
        before_read: impl FnOnce(&mut GeneratedFiles),
        after_read: impl FnOnce(&mut GeneratedFiles, &Files),
    ) -> io::Result<(Tree, Files)> {
        let cached = self.cache_entry(path);
        let mut cached = cached.lock();
        let previous = cached.generated_files.clone();
        before_read(&mut cached.generated_files);
        let tree = self.open(path)?;
        let mut files = self.hash_files(&tree, &mut cached)?;
        cached.generated_files.observe(&mut files);
        after_read(&mut cached.generated_files, &files);
        if cached.generated_files != previous {
            self.persist_generated_files(path, &previous, &cached.generated_files);
        }
        Ok((tree, files))
    }

    /// Hashes a package's files, reusing the cached result if their metadata is unchanged.
    fn hash_files(&self, tree: &Tree, cached: &mut CachedPackage) -> io::Result<Files> {
        let (entries, variable_file_count) = (tree.list(false)?, self.variable_files.0.lock().len());
        if let Some((files, cached_count)) = &cached.files
            && *cached_count == variable_file_count
            && files.items.iter().map(|file| &file.entry).eq(&entries)
        {
            return Ok(files.clone());
        }
        let now = clock::wall().as_second();
        let is_cacheable = entries.iter().all(|entry| entry.stamp.1 + CACHE_AGE_MIN < now);
        let variable_files = inodes(self.variable_files.0.lock().iter());
        let files = Files::read(tree, entries, &variable_files);
        (cached.files, cached.legacy_digest) = (is_cacheable.then(|| (files.clone(), variable_file_count)), None);
        Ok(files)
    }

    fn cache_entry(&self, path: &str) -> Arc<Mutex<CachedPackage>> {
        let load_record = || {
            let bytes = read_regular(&self.records_dir.as_ref()?.join(record_name(path)), RECORD_MAX).ok()?;
            serde_json::from_slice(&bytes).ok()
        };
        let new_entry = || {
            Arc::new(Mutex::new(CachedPackage {
                generated_files: load_record().unwrap_or_default(),
                ..CachedPackage::default()
            }))
        };
        self.cache.lock().entry(path.to_owned()).or_insert_with(new_entry).clone()
    }

    /// Persists the list of files that runs wrote into a package.
    fn persist_generated_files(&self, path: &str, previous: &GeneratedFiles, current: &GeneratedFiles) {
        let previous: BTreeSet<&String> = previous.paths().collect_set();
        let new_files: Vec<&String> = current.paths().filter(|file| !previous.contains(file)).collect();
        if let Some(file) = new_files.first() {
            let files = new_files.len();
            info!(
                module = path,
                files, "{file:?} changed during a run, so it is treated as output rather than an edit"
            );
        }
        let Some(records_dir) = &self.records_dir else { return };
        let bytes = serde_json::to_vec(current).unwrap_or_default();
        if let Err(error) = Directory::open(records_dir).and_then(|it| it.replace(&record_name(path), &bytes)) {
            warn!(
                module = path,
                %error,
                "failed to record the files that runs wrote: after a restart, they will be treated as an edit"
            );
        }
    }

    fn open(&self, path: &str) -> io::Result<Tree> {
        Tree::open_local(Path::new(path), inodes(self.agent_dirs.iter()))
    }
}

/// Describes a package, and puts its files into `content` if they can be stored.
pub(super) fn store(
    key: &str,
    tree: &Tree,
    files: &Files,
    content: &mut RevisionContent,
) -> (Package, Result<(), PackError>) {
    content.packages.remove(key);
    let result = files
        .pack(tree, content.remaining_capacity())
        .map(|archive_bytes| drop(content.packages.insert(key.to_owned(), archive_bytes)));
    (Package { digest: files.digest(), is_stored: result.is_ok(), has_modes: true, ..Package::default() }, result)
}

/// Formats the warning for a module whose files are not stored in the cluster.
pub(super) fn not_stored_warning(module: &str, error: &PackError) -> String {
    format!("the module {module} is not stored, so only agents with identical files can run it: {error}")
}

fn record_name(path: &str) -> String {
    format!("{}.json", Digest::of(&path).short())
}

pub(super) fn inodes<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Vec<Inode> {
    paths.filter_map(|path| rustix::fs::stat(path).ok()).map(|stat| (stat.st_dev, stat.st_ino)).collect()
}
