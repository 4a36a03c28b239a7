//! On-disk storage: `quorate.redb` for the cluster core's durable data, and one file per large value.
//!
//! An agent that loses a promise breaks the protocol, so the store has three rules:
//!
//! - *Durable on return:* [`Store::commit`] writes all changes in one transaction and returns after the fsync.
//! - *Fail-stop:* after any error the store accepts no more changes (docs/internals/protocol.md, R6). After a failed
//!   fsync, the next one may succeed without having written anything. Only a new process that rereads the file can
//!   trust it.
//! - *Verify before writing:* redb repairs a file in place on open. [`Store::open`] therefore first opens the file
//!   through an in-memory overlay, verifies every page and record, and only then opens it for writing. A file that is
//!   unrecognized, damaged or from a newer version is left untouched.
//!
//! *A full disk is not fatal:* free space is checked before every commit. If a commit still runs out of space, the file
//! is closed, reread from disk and verified before the same changes are retried.
//!
//! A lock on `quorate.lock` keeps a second process out of the directory, and `quorate.witness` (the commit count)
//! detects a lost commit.
//!
//! `cluster::durable` defines what the state means. The store cannot detect a disk that loses an acknowledged fsync, or
//! a whole directory restored from an old copy (docs/internals/protocol.md, "Fault model"). All calls block: keep them
//! off the gossip thread.

mod batch;
mod blobs;
mod commit_count;
mod error;
mod format;
mod free_space;
mod joined;
mod lock;
mod overlay;
mod record;
pub mod snapshot;

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use batch::Batch;
pub use blobs::{BlobWriter, Blobs, StagedBlob};
use commit_count::CommitCount;
use error::DbError;
pub use error::{OpenError, StoreError};
use format::{FORMAT, FORMAT_OLDEST, FORMAT_PRUNED};
pub use free_space::RESERVE;
use lock::Lock;
use overlay::Overlay;
use quorate_cluster::Durable;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::durable::Change;
use quorate_proto::message::Value;
use quorate_proto::{Generation, Instance, MemberId};
use record::Record;
#[cfg(any(test, feature = "testing"))]
pub use record::check_record;
use redb::backends::FileBackend;
use redb::{
    Builder, CompactionMode, Database, Durability, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

/// The name of the database file inside the data directory.
pub const FILE: &str = "quorate.redb";
/// The temporary name under which a new database file is created.
const TEMP_FILE: &str = "quorate.redb.new";
/// Every record, by key; the value ends with a checksum.
const RECORDS: TableDefinition<&str, &[u8]> = TableDefinition::new("quorate records");
/// Memory for redb's cache, in bytes. The state is small and read once.
const CACHE_BYTES: usize = 1024 * 1024;
/// A file below this size is not worth compacting.
const COMPACTION_THRESHOLD: u64 = 8 * 1024 * 1024;
/// The maximum number of peers to persist, which is more than enough to find a live one.
pub const PEERS_MAX: usize = 256;

/// The data read from disk at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartupState {
    /// The cluster protocol's durable state.
    pub durable: Durable,
    /// The generation of this process, already durable: `max(stored + 1, unix ms)`.
    pub generation: Generation,
    /// Whether the store was just created.
    pub is_new: bool,
    /// Members known before the restart, to be tried as seeds.
    pub peers: Vec<(MemberId, SocketAddr)>,
    /// The `join` and `contacts` with which the agent last joined, if they were stored.
    pub join_addresses: Option<Vec<String>>,
    /// The number of referenced blobs that are damaged or missing, and must be fetched from other agents.
    pub damaged_blobs: usize,
}

/// An open store. Only one can exist per data directory, across all processes.
#[derive(Debug)]
pub struct Store {
    /// `None` if the file must be reopened.
    db: Option<Database>,
    path: PathBuf,
    blobs: Blobs,
    generation: Generation,
    peers: Vec<(MemberId, SocketAddr)>,
    commits: u64,
    commit_count: CommitCount,
    failed: bool,
    _lock: Lock,
}

impl Store {
    /// Opens or creates the data directory. `instance_if_new` is 128 random bits, used only on creation. `unix_ms` is
    /// the wall-clock time, which can be approximate. On error nothing is changed, except that a new directory may be
    /// left partially initialized (the next open completes it).
    pub fn open(
        data_dir: &Path,
        id: &MemberId,
        instance_if_new: Instance,
        unix_ms: u64,
    ) -> Result<(Self, StartupState), OpenError> {
        Self::open_with_backend(data_dir, id, instance_if_new, unix_ms, |file| file)
    }

    /// Opens the store with its file backend wrapped by `wrap`, which lets tests simulate a failing disk.
    fn open_with_backend<B: StorageBackend>(
        data_dir: &Path,
        id: &MemberId,
        instance_if_new: Instance,
        unix_ms: u64,
        wrap: impl Fn(FileBackend) -> B,
    ) -> Result<(Self, StartupState), OpenError> {
        check_directory(data_dir)
            .and_then(|()| create_directory(data_dir))
            .map_err(|source| OpenError::Io { path: data_dir.to_owned(), source })?;
        let lock = Lock::acquire(data_dir)?;
        let path = data_dir.join(FILE);
        let open_error = |error: DbError| error.with_path(&path);

        let is_new = !path.try_exists().map_err(|e| open_error(e.into()))?;
        if is_new {
            create(data_dir, &path, id, instance_if_new).map_err(open_error)?;
        }
        let contents = read_for_agent(&path, id)?;
        let commit_count = CommitCount::open(data_dir).map_err(|e| open_error(e.into()))?;
        if commit_count.commits() > contents.commits {
            let detail = format!("it has {} commits instead of {}", contents.commits, commit_count.commits());
            return Err(OpenError::Damaged { path, detail });
        }

        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(|e| open_error(e.into()))?;
        file.set_permissions(Permissions::from_mode(0o600)).map_err(|e| open_error(e.into()))?;
        let mut db = builder().create_with_backend(wrap(FileBackend::new(file))).map_err(|e| open_error(e.into()))?;
        compact(&mut db, &path).map_err(open_error)?;
        let Contents { mut durable, generation, peers, commits, format } = read(&db).map_err(open_error)?;
        let referenced_blobs = durable.registers.values().filter_map(|(_, value)| value.as_ref()?.blob()).collect_set();
        let blobs = Blobs::open(data_dir, &referenced_blobs);
        let (blobs, intact_blobs) =
            blobs.map_err(|source| OpenError::Io { path: data_dir.join(blobs::DIRECTORY), source })?;
        let damaged_blobs = referenced_blobs.len() - intact_blobs.len();
        durable.blobs = intact_blobs;

        let next_generation = generation
            .0
            .checked_add(1)
            .ok_or_else(|| open_error(DbError::damaged("the generation counter overflowed")))?;
        let generation = Generation(next_generation.max(unix_ms));
        let mut records = if format >= FORMAT { Vec::new() } else { migration_records(&durable) };
        records.push(Record::Generation(generation));
        let mut store = Self {
            db: Some(db),
            path: path.clone(),
            blobs,
            generation,
            peers: peers.clone(),
            commits,
            commit_count,
            failed: false,
            _lock: lock,
        };
        let batch = Batch::from_records(records).map_err(open_error)?;
        store.put(batch, 1).map_err(|e| OpenError::Write { path, source: e })?;
        durable.commits = store.commits;
        durable.time_since_join = joined::age(&data_dir.join(joined::FILE), unix_ms);
        let join_addresses = joined::addresses(&data_dir.join(joined::ADDRESSES_FILE));
        Ok((store, StartupState { durable, generation, is_new, peers, join_addresses, damaged_blobs }))
    }

    /// Checks whether [`Self::open`] would accept this directory, without creating or changing anything.
    pub fn check(data_dir: &Path, id: &MemberId) -> Result<(), OpenError> {
        check_directory(data_dir).map_err(|source| OpenError::Io { path: data_dir.to_owned(), source })?;
        let _lock = Lock::probe(data_dir)?;
        let path = data_dir.join(FILE);
        if path.try_exists().map_err(|source| OpenError::Io { path: path.clone(), source })? {
            read_for_agent(&path, id)?;
        }
        Ok(())
    }

    /// Returns the ID of the agent that owns this directory, or `None` if it has no data yet. Read-only.
    pub fn owner(data_dir: &Path) -> Result<Option<MemberId>, OpenError> {
        let _lock = Lock::probe(data_dir)?;
        let path = data_dir.join(FILE);
        if !path.try_exists().map_err(|source| OpenError::Io { path: path.clone(), source })? {
            return Ok(None);
        }
        read_verified(&path).map(|contents| Some(contents.durable.id)).map_err(|error| error.with_path(&path))
    }

    /// Returns a stopped agent's data and blobs, or `None` if the directory has no data. Read-only.
    pub fn read_offline(data_dir: &Path) -> Result<Option<(Durable, Blobs)>, OpenError> {
        let _lock = Lock::probe(data_dir)?;
        let path = data_dir.join(FILE);
        if !path.try_exists().map_err(|source| OpenError::Io { path: path.clone(), source })? {
            return Ok(None);
        }
        read_verified(&path)
            .map(|contents| Some((contents.durable, Blobs::open_unchecked(data_dir))))
            .map_err(|error| error.with_path(&path))
    }

    /// Returns the storage for large values.
    pub fn blobs(&self) -> &Blobs {
        &self.blobs
    }

    /// Checks that there is space for `bytes` plus the reserve. The error reports how much is needed.
    pub fn check_free_space(&self, bytes: usize) -> Result<(), StoreError> {
        free_space::check(&self.path, bytes)
    }

    /// Tests the disk with a small synced write outside the database. A failure loses nothing, so it can be retried.
    pub fn probe(&self) -> Result<(), StoreError> {
        let path = self.path.with_file_name(commit_count::FILE);
        self.commit_count.sync(self.commits).map_err(|source| StoreError::for_file(&path, source))
    }

    /// Persists the changes atomically. If the error is `is_disk_full`, retry the same changes, before any others, when
    /// space is available. After any other error the changes may or may not be durable: stop the process.
    pub fn commit(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        self.put_if_space(Batch::from_records(changes.iter().cloned().map(Record::from))?, 1)
    }

    /// Like [`Self::commit`], but commits several pending transactions in order, with one write and one fsync. Each
    /// counts as one commit.
    pub fn commit_batch(&mut self, transactions: &[Vec<Change>]) -> Result<(), StoreError> {
        let records = transactions.iter().flatten().cloned().map(Record::from);
        self.put_if_space(Batch::from_records(records)?, transactions.len() as u64)
    }

    /// Raises the stored generation when peers have seen a higher one for this agent (gossip rule G8). A lower value is
    /// ignored.
    pub fn raise_generation(&mut self, generation: Generation) -> Result<(), StoreError> {
        if generation <= self.generation {
            return Ok(());
        }
        self.put_if_space(Batch::from_records([Record::Generation(generation)])?, 1)?;
        self.generation = generation;
        Ok(())
    }

    /// Records the wall-clock time at which this directory joined its cluster.
    pub fn record_join(&self, unix_ms: i64) {
        joined::record(&self.path.with_file_name(joined::FILE), unix_ms);
    }

    /// Records the `join` and `contacts` with which this directory joined or rejoined its cluster.
    pub fn record_join_addresses(&self, addresses: &[String]) {
        joined::record_addresses(&self.path.with_file_name(joined::ADDRESSES_FILE), addresses);
    }

    /// Returns the generation, which increases with every restart.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Persists the first [`PEERS_MAX`] members, to be tried as seeds after a restart. Safety does not depend on the
    /// list. Writes only if the list changed.
    pub fn put_address_book(&mut self, peers: &[(MemberId, SocketAddr)]) -> Result<(), StoreError> {
        let peers = &peers[..peers.len().min(PEERS_MAX)];
        if peers == self.peers {
            return Ok(());
        }
        self.put_if_space(Batch::from_records([Record::Peers(peers.to_vec())])?, 1)?;
        self.peers = peers.to_vec();
        Ok(())
    }

    /// Returns the persisted members and their addresses.
    pub fn address_book(&self) -> &[(MemberId, SocketAddr)] {
        &self.peers
    }

    fn put_if_space(&mut self, batch: Batch, transactions: u64) -> Result<(), StoreError> {
        free_space::check(&self.path, batch.bytes())?;
        self.put(batch, transactions)
    }

    fn put(&mut self, mut batch: Batch, transactions: u64) -> Result<(), StoreError> {
        if self.failed {
            return Err(StoreError::Stopped);
        }
        let result = self.reopen(transactions).and_then(|()| {
            let db = self.db.as_ref().ok_or_else(|| DbError::damaged("it is not open"))?;
            batch.add(&Record::Commits(self.commits + transactions))?;
            write(db, batch)
        });
        match result.map_err(StoreError::from) {
            Ok(()) => {
                self.commits += transactions;
                self.commit_count.record(self.commits);
                Ok(())
            }
            Err(error) => {
                // After a failed write nothing in the file can be trusted, and no later fsync either.
                self.db = None;
                self.failed = !error.is_disk_full();
                Err(error)
            }
        }
    }

    /// Reopens the file after a disk-full error. The failed changes may or may not be in it, so they are rewritten.
    fn reopen(&mut self, failed_transactions: u64) -> Result<(), DbError> {
        if self.db.is_some() {
            return Ok(());
        }
        // The page cache may hold data that never reached the disk, so the next read must not use it.
        rustix::fs::fadvise(File::open(&self.path)?, 0, None, rustix::fs::Advice::DontNeed).map_err(io::Error::from)?;
        let stored_commits = read_verified(&self.path)?.commits;
        if stored_commits != self.commits && stored_commits != self.commits + failed_transactions {
            return Err(DbError::Damaged(format!("it has {stored_commits} commits instead of {}", self.commits)));
        }
        let file = OpenOptions::new().read(true).write(true).open(&self.path)?;
        self.db = Some(builder().create_with_backend(FileBackend::new(file))?);
        self.commits = stored_commits;
        Ok(())
    }
}

/// The contents of all records.
struct Contents {
    durable: Durable,
    generation: Generation,
    peers: Vec<(MemberId, SocketAddr)>,
    commits: u64,
    format: u32,
}

/// Returns the records that migrate an older file: those whose encoding changed, and the format version.
fn migration_records(durable: &Durable) -> Vec<Record> {
    let register = |(key, (version, value)): (&String, &(quorate_proto::WriteVersion, Option<Value>))| {
        Record::State(Change::Register { key: key.clone(), version: *version, value: value.clone() })
    };
    durable.registers.iter().map(register).chain([Record::Format(FORMAT)]).collect()
}

/// Reclaims disk space when most of a large file is unused.
fn compact(db: &mut Database, path: &Path) -> Result<(), DbError> {
    let size = fs::metadata(path)?.len();
    if size < COMPACTION_THRESHOLD {
        return Ok(());
    }
    let transaction = db.begin_write()?;
    let stats = transaction.stats()?;
    transaction.abort()?;
    let used_bytes = stats.stored_bytes() + stats.metadata_bytes() + stats.fragmented_bytes();
    if used_bytes < size / 4 {
        db.compact(CompactionMode::Balanced).map_err(|e| DbError::from(redb::Error::from(e)))?;
    }
    Ok(())
}

/// Reads and verifies everything, and checks that it belongs to this agent.
fn read_for_agent(path: &Path, id: &MemberId) -> Result<Contents, OpenError> {
    let contents = read_verified(path).map_err(|error| error.with_path(path))?;
    if contents.durable.id == *id {
        return Ok(contents);
    }
    Err(OpenError::IdMismatch { path: path.to_owned(), stored_id: contents.durable.id, configured_id: id.clone() })
}

/// Checks whether files could be created in a directory, which need not exist yet. Creates nothing.
pub fn check_directory(path: &Path) -> io::Result<()> {
    let mut ancestor = path;
    while let Err(error) = ancestor.metadata() {
        let parent = ancestor.parent().filter(|parent| !parent.as_os_str().is_empty());
        match parent {
            Some(parent) if error.kind() == io::ErrorKind::NotFound => ancestor = parent,
            _ => return Err(error),
        }
    }
    if !ancestor.is_dir() {
        if ancestor == path {
            return Err(rustix::io::Errno::NOTDIR.into());
        }
        return Err(io::Error::new(io::ErrorKind::NotADirectory, format!("{} is not a directory", ancestor.display())));
    }
    let access = rustix::fs::access(ancestor, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK);
    access.map_err(|error| io::Error::new(io::Error::from(error).kind(), format!("{}: {error}", ancestor.display())))
}

/// Creates the directory with owner-only access. An existing directory keeps its mode, as it may be a mount point.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent)?.sync_all()
}

/// Creates the database under a temporary name and renames it once it is durable, so a crash leaves either no database
/// or a complete one.
fn create(data_dir: &Path, path: &Path, id: &MemberId, instance: Instance) -> Result<(), DbError> {
    let temp_path: PathBuf = data_dir.join(TEMP_FILE);
    // An existing commit count or join time belongs to a database that was deleted.
    for leftover in [&temp_path, &data_dir.join(commit_count::FILE), &data_dir.join(joined::FILE)] {
        match fs::remove_file(leftover) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e.into()),
            _ => {}
        }
    }
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&temp_path)?;
    let db = builder().create_with_backend(FileBackend::new(file))?;
    let owner = Record::Owner { id: id.clone(), instance };
    write(
        &db,
        Batch::from_records([Record::Format(FORMAT), owner, Record::Generation(Generation(0)), Record::Commits(0)])?,
    )?;
    db.close()?;
    File::open(&temp_path)?.sync_all()?;
    fs::rename(&temp_path, path)?;
    File::open(data_dir)?.sync_all()?;
    Ok(())
}

/// Reads and verifies everything without changing a byte of the file.
fn read_verified(path: &Path) -> Result<Contents, DbError> {
    let overlay = Overlay::new(File::open(path)?)?;
    overlay.check_magic()?;
    read(&builder().set_check_integrity_on_open(true).create_with_backend(overlay)?)
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

fn read(db: &Database) -> Result<Contents, DbError> {
    let transaction = db.begin_read()?;
    let table = match transaction.open_table(RECORDS) {
        Err(redb::TableError::TableDoesNotExist(_) | redb::TableError::TableTypeMismatch { .. }) => {
            return Err(DbError::unrecognized_format("it has no Quorate table"));
        }
        other => other?,
    };
    // The version is checked first, because the records of a newer version may not be readable.
    let key = Record::FORMAT_KEY;
    let format = match table.get(key)?.map(|value| Record::decode(key, value.value(), FORMAT)).transpose()? {
        Some(Record::Format(version @ FORMAT_OLDEST..=FORMAT_PRUNED)) => version,
        Some(Record::Format(version)) => return Err(DbError::NewerFormat(version)),
        _ => return Err(DbError::damaged("it has no format version")),
    };
    let mut owner = None;
    let mut generation = None;
    let mut peers = Vec::new();
    let mut commits = None;
    let mut changes = Vec::new();
    for row in table.iter()? {
        let (key, value) = row?;
        match Record::decode(key.value(), value.value(), format)? {
            Record::Format(_) => {}
            Record::Owner { id, instance } => owner = Some((id, instance)),
            Record::Generation(stored) => generation = Some(stored),
            Record::Peers(stored) => peers = stored,
            Record::Commits(stored) => commits = Some(stored),
            Record::State(change) => changes.push(change),
        }
    }
    let (id, instance) = owner.ok_or_else(|| DbError::damaged("it has no agent ID"))?;
    let generation = generation.ok_or_else(|| DbError::damaged("it has no generation"))?;
    // Early files in the oldest format have no commit count.
    let commits = commits.or((format == FORMAT_OLDEST).then_some(0));
    let commits = commits.ok_or_else(|| DbError::damaged("it has no commit count"))?;
    let mut durable = Durable::fresh(id, instance);
    for change in changes {
        change.apply(&mut durable);
    }
    Ok(Contents { durable, generation, peers, commits, format })
}

fn write(db: &Database, batch: Batch) -> Result<(), DbError> {
    let mut transaction = db.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    {
        let mut table = transaction.open_table(RECORDS)?;
        for (key, value) in batch.into_rows() {
            match value {
                Some(value) => table.insert(key.as_str(), value.as_slice())?,
                None => table.remove(key.as_str())?,
            };
        }
    }
    transaction.commit()?;
    Ok(())
}
