//! An instance list with its hashes and compressed form, shared by all tasks in a chain.
//!
//! A typical change affects only a few instances. The list is therefore split into content-defined chunks, and only the
//! chunks that changed are compressed again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::BufReader;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::bufread::DeflateDecoder;
use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::definition::Instance;
use crate::parts;

/// The average number of instances in a chunk.
const CHUNK_LENGTH: u64 = 128;
/// Lists shorter than this are compressed only on demand, because most are stored uncompressed.
const MIN_CHUNKED_LEN: usize = 16;

/// The hash of the service, key, address and port of an instance.
pub(super) type InstanceId = u64;
/// A set of instance IDs. Most sets cover a whole list and share its allocation.
pub(super) type IdSet = Arc<BTreeSet<InstanceId>>;
/// Instances as compressed JSON, in base64.
pub(super) type Chunk = Arc<str>;

/// Instances in the order in which a run gets them. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Instances {
    pub(super) list: Arc<Vec<Instance>>,
    ids: Arc<[InstanceId]>,
    pub(super) id_set: IdSet,
    chunks: Vec<Chunk>,
}

impl Instances {
    /// Hashes and compresses a list, reusing unchanged chunks from `previous`.
    pub(super) fn new(list: Arc<Vec<Instance>>, previous: Option<&Self>) -> Self {
        let mut buffer = String::new();
        let ids: Arc<[InstanceId]> = list.iter().map(|instance| id(instance, &mut buffer)).collect();
        let same_ids = previous.filter(|previous| previous.ids == ids).map(|previous| Arc::clone(&previous.id_set));
        let id_set = same_ids.unwrap_or_else(|| Arc::new(ids.iter().copied().collect()));
        let instances = Self { list, ids, id_set, chunks: Vec::new() };
        if instances.list.len() < MIN_CHUNKED_LEN {
            return instances;
        }
        let reusable_chunks = previous.into_iter().flat_map(|it| it.chunk_slices().zip(&it.chunks));
        let reusable_chunks =
            reusable_chunks.map(|((first_id, slice), chunk)| (first_id, (slice, chunk))).collect_map();
        let chunk = |(first_id, slice): (InstanceId, &[Instance])| match reusable_chunks.get(&first_id) {
            Some((old_slice, chunk)) if *old_slice == slice => Arc::clone(chunk),
            _ => compress(slice),
        };
        let chunks = instances.chunk_slices().map(chunk).collect();
        Self { chunks, ..instances }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (InstanceId, &Instance)> {
        self.ids.iter().copied().zip(self.list.iter())
    }

    /// Whether the list contains exactly these instances, in this order.
    pub(super) fn equals(&self, instances: &[&Instance]) -> bool {
        let is_same = |(a, b): (&Instance, &&Instance)| std::ptr::eq(a, *b) || a == *b;
        self.list.len() == instances.len() && self.list.iter().zip(instances).all(is_same)
    }

    /// Whether runs would receive the same from both lists, which may still differ in the output of checks.
    pub(super) fn has_same_inputs(&self, other: &Self) -> bool {
        let no_meta = BTreeMap::new();
        let is_same = |(one, other): (&Instance, &Instance)| one.attributes(&no_meta) == other.attributes(&no_meta);
        let has_same_chunk =
            |index: usize| self.chunks.get(index).is_some_and(|chunk| other.chunks.get(index) == Some(chunk));
        let mut slices = self.chunk_slices().zip(other.chunk_slices()).enumerate();
        Arc::ptr_eq(&self.list, &other.list)
            || self.ids == other.ids
                && slices
                    .all(|(index, ((_, one), (_, other)))| has_same_chunk(index) || one.iter().zip(other).all(is_same))
    }

    pub(super) fn to_chunks(&self) -> Vec<Chunk> {
        if self.chunks.is_empty() { vec![compress(&self.list)] } else { self.chunks.clone() }
    }

    /// Decodes the output of [`Self::to_chunks`]. Returns `None` if a chunk is corrupt.
    pub(super) fn from_chunks(chunks: &[&Chunk]) -> Option<Self> {
        let mut list: Vec<Instance> = Vec::new();
        for chunk in chunks {
            let bytes = STANDARD.decode(chunk.as_bytes()).ok()?;
            let json = BufReader::new(DeflateDecoder::new(bytes.as_slice()));
            list.extend(serde_json::from_reader::<_, Vec<Instance>>(json).ok()?);
        }
        Some(Self::new(list.into(), None))
    }

    /// Returns the instances in each chunk, with the ID of the chunk's first instance.
    fn chunk_slices(&self) -> impl Iterator<Item = (InstanceId, &[Instance])> {
        let mut end = 0;
        self.ids.split_inclusive(|id| id % CHUNK_LENGTH == 0).map(move |ids| {
            end += ids.len();
            (ids[0], &self.list[end - ids.len()..end])
        })
    }
}

impl Serialize for Instances {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.list.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Instances {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(Arc::deserialize(deserializer)?, None))
    }
}

/// Returns the IDs in `ids` that are not in `excluded`.
pub(super) fn difference(ids: &IdSet, excluded: &IdSet) -> BTreeSet<InstanceId> {
    if Arc::ptr_eq(ids, excluded) { BTreeSet::new() } else { ids.difference(excluded).copied().collect_set() }
}

/// Hashes an instance. The ID is persisted, so it must be stable across releases.
fn id(instance: &Instance, buffer: &mut String) -> InstanceId {
    buffer.clear();
    write!(buffer, "{}\0{}\0{}\0{}", instance.name, instance.key(), instance.address, instance.port)
        .expect("writing to a string cannot fail");
    u64::from_le_bytes(blake3::hash(buffer.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default())
}

fn compress(instances: &[Instance]) -> Chunk {
    STANDARD.encode(parts::compress(&serde_json::to_vec(instances).unwrap_or_default())).into()
}
