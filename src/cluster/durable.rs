//! The durable data of the core, and the changes that it asks the disk to store (docs/protocol.md, "Durable state").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::message::{Process, Proposal, Value};
use quorate_proto::{BlobHash, ClusterId, Epoch, Instance, MemberId, Stamp};

/// A promise: the voter accepts no lower epoch any more, and no other holder of this epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The epoch.
    pub epoch: Epoch,
    /// The process that holds the epoch.
    pub holder: Process,
    /// The lease granted with it; after a restart the voter waits this long (R12).
    pub lease: Duration,
}

/// The progress of the founding (docs/protocol.md, F3, F4).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Founding {
    /// The one proposal accepted in this data directory's life.
    pub accepted: Option<Proposal>,
    /// The proposal that all founders accepted.
    pub formed: Option<Proposal>,
}

/// Everything durable, as read back at start.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Durable {
    /// Own name, fixed for the life of the data directory.
    pub id: MemberId,
    /// Created with the data directory.
    pub instance: Instance,
    /// The cluster it belongs to.
    pub cluster: Option<ClusterId>,
    /// The newest promise.
    pub promised: Option<Promise>,
    /// Every register.
    pub registers: BTreeMap<String, (Stamp, Option<Value>)>,
    /// Large values whose complete contents are on disk.
    pub blobs: BTreeSet<BlobHash>,
    /// The founding record.
    pub founding: Founding,
    /// How many transactions the data directory has had when this process starts. The start is one of them.
    pub commits: u64,
    /// How long before this start the data directory first joined its cluster. `None`: never, or under an earlier release.
    pub joined_ago: Option<Duration>,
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
            founding: Founding::default(),
            commits: 0,
            joined_ago: None,
        }
    }

    /// For a single agent at its start: ends the lease of its earlier process, so that no quiet period follows (R12).
    ///
    /// That process is over, because this one has the lock of the data directory. The journal covers its runs. In a
    /// cluster this would be wrong: other members may execute runs under that lease.
    pub fn end_own_lease(&mut self) {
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
        /// Its key.
        key: String,
        /// Its stamp.
        stamp: Stamp,
        /// Its value; `None` is a tombstone.
        value: Option<Value>,
    },
    /// Removes one register: its deletion is forgotten (R22).
    Forget {
        /// Its key.
        key: String,
    },
    /// Replaces the founding record.
    Founding(Founding),
    /// Sets the cluster id, which happens only once.
    Cluster(ClusterId),
}

impl Change {
    /// Applies the change to a copy of the durable state, as the store does on disk.
    pub fn apply(self, durable: &mut Durable) {
        match self {
            Self::Promise(promise) => durable.promised = Some(promise),
            Self::Register { key, stamp, value } => {
                durable.registers.insert(key, (stamp, value));
            }
            Self::Forget { key } => drop(durable.registers.remove(&key)),
            Self::Founding(founding) => durable.founding = founding,
            Self::Cluster(cluster) => durable.cluster = Some(cluster),
        }
    }
}
