//! The core's durable state, and the changes that it persists (docs/internals/protocol.md, "Durable state").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::message::{Process, Proposal, Value};
use quorate_proto::{BlobHash, ClusterId, Epoch, Instance, MemberId, WriteVersion};

/// A voter's promise to reject all lower epochs, and any other holder of this epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The promised epoch.
    pub epoch: Epoch,
    /// The process that holds the epoch.
    pub holder: Process,
    /// The lease granted with the promise. A restarted voter waits this long, so that the lease expires first (R12).
    pub lease: Duration,
}

/// Bootstrap progress (docs/internals/protocol.md, F3, F4).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct BootstrapRecord {
    /// The only proposal that this data directory ever accepts.
    pub accepted: Option<Proposal>,
    /// The proposal that all initial voters accepted.
    pub formed: Option<Proposal>,
}

/// All durable state, as loaded at startup.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Durable {
    /// This agent's ID, fixed for the lifetime of the data directory.
    pub id: MemberId,
    /// The identity of the data directory, generated when it is created.
    pub instance: Instance,
    /// The cluster that the data directory belongs to.
    pub cluster: Option<ClusterId>,
    /// The latest promise.
    pub promised: Option<Promise>,
    /// All registers (replicated key-value entries) by key, with their versions and values.
    pub registers: BTreeMap<String, (WriteVersion, Option<Value>)>,
    /// The blobs that are completely on disk.
    pub blobs: BTreeSet<BlobHash>,
    /// The bootstrap record.
    pub bootstrap: BootstrapRecord,
    /// The data directory's transaction count at startup, including the startup transaction.
    pub commits: u64,
    /// How long before startup the data directory first joined its cluster. `None` if it never joined, or joined under
    /// an earlier release.
    pub time_since_join: Option<Duration>,
}

impl Durable {
    /// The contents of a new data directory.
    pub fn fresh(id: MemberId, instance: Instance) -> Self {
        Self {
            id,
            instance,
            cluster: None,
            promised: None,
            registers: BTreeMap::new(),
            blobs: BTreeSet::new(),
            bootstrap: BootstrapRecord::default(),
            commits: 0,
            time_since_join: None,
        }
    }

    /// Expires the previous process's lease when a single agent starts, which skips the quiet period (R12).
    ///
    /// That process has exited, because this one holds the data directory lock, and the journal covers its runs. This
    /// would be unsafe in a cluster, where other members may execute runs under that lease.
    pub fn expire_previous_lease(&mut self) {
        if let Some(promise) = self.promised.as_mut().filter(|promise| promise.holder.instance == self.instance) {
            promise.lease = Duration::ZERO;
        }
    }
}

/// One change of the durable state. A batch of them is one transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change {
    /// Replaces the promise.
    Promise(Promise),
    /// Replaces one register.
    Register {
        /// The key to write.
        key: String,
        /// The version of the write.
        version: WriteVersion,
        /// The new value, or `None` for a tombstone.
        value: Option<Value>,
    },
    /// Removes one register when its tombstone is garbage-collected (R22).
    Remove {
        /// The key to remove.
        key: String,
    },
    /// Replaces the bootstrap record.
    Bootstrap(BootstrapRecord),
    /// Sets the cluster ID, which happens only once.
    Cluster(ClusterId),
}

impl Change {
    /// Applies the change to a copy of the durable state, as the store does on disk.
    pub fn apply(self, durable: &mut Durable) {
        match self {
            Self::Promise(promise) => durable.promised = Some(promise),
            Self::Register { key, version, value } => {
                durable.registers.insert(key, (version, value));
            }
            Self::Remove { key } => drop(durable.registers.remove(&key)),
            Self::Bootstrap(bootstrap) => durable.bootstrap = bootstrap,
            Self::Cluster(cluster) => durable.cluster = Some(cluster),
        }
    }
}
