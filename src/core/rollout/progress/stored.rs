//! The two storage formats for instances in the register `progress/<task>`.
//!
//! Small lists are stored inline. Large lists are stored as compressed chunks in the `packed` field, because the record
//! is written twice per run. The rest of a packed record has no instances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ChainAttempt, DependencyProgress, InstancesByQuery, Provenance, ids};
use crate::definition::Query;
use crate::ids::RunId;
use crate::rollout::instances::{Chunk, InstanceId, Instances, difference};

/// A record with more instances than this is packed.
const MAX_INLINE_INSTANCES: usize = 1_000;

/// The positions in [`PackedProgress::chunks`] of the instances of each query.
type Positions = Vec<(Query, Vec<usize>)>;

#[derive(Serialize, Deserialize)]
struct StoredProgress {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    packed: Option<PackedProgress>,
    #[serde(flatten, with = "DependencyProgress")]
    plain: DependencyProgress,
}

#[derive(Serialize, Deserialize)]
struct PackedProgress {
    /// Detects stale data: release 0.3 left `packed` unchanged when it updated a record, so the epochs differ.
    epoch: u64,
    #[serde(rename = "basis")]
    provenance: Provenance,
    chunks: Vec<Chunk>,
    possible: Positions,
    /// The instances that the task may have applied, but is not guaranteed to have.
    #[serde(rename = "doubtful")]
    uncertain: BTreeSet<InstanceId>,
    attempt: Option<(ChainAttempt, Positions)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at_success: Option<(Option<RunId>, Positions)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    baseline: Option<Positions>,
}

impl Serialize for DependencyProgress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.possibly_applied().nth(MAX_INLINE_INSTANCES).is_none() {
            return Self::serialize(self, serializer);
        }
        StoredProgress { packed: Some(PackedProgress::from_progress(self)), plain: self.without_instances() }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DependencyProgress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredProgress { packed, plain } = StoredProgress::deserialize(deserializer)?;
        match packed {
            Some(packed) if packed.epoch == plain.epoch => {
                packed.unpack(plain).ok_or_else(|| D::Error::custom("a chunk of instances is corrupt"))
            }
            _ => Ok(plain),
        }
    }
}

impl PackedProgress {
    fn from_progress(progress: &DependencyProgress) -> Self {
        let mut chunks = Vec::new();
        let mut chunk_indexes = BTreeMap::new();
        let mut position = |chunk: Chunk| {
            *chunk_indexes.entry(chunk.clone()).or_insert_with(|| {
                chunks.push(chunk);
                chunks.len() - 1
            })
        };
        let mut pack = |by_query: &InstancesByQuery| -> Positions {
            let lists = by_query.iter().map(|(query, instances)| (query.clone(), instances.to_chunks()));
            lists.map(|(query, chunks)| (query, chunks.into_iter().map(&mut position).collect())).collect()
        };
        let possible = pack(&progress.possible);
        let attempt = progress.attempt.clone().map(|mut attempt| {
            let positions = pack(&std::mem::take(&mut attempt.instances));
            (attempt, positions)
        });
        let at_success = progress.at_success.as_ref().map(|(run, by_query)| (*run, pack(by_query)));
        let baseline = progress.baseline.as_ref().map(pack);
        let uncertain = difference(&ids(&progress.possible), &progress.certain);
        Self {
            epoch: progress.epoch,
            provenance: progress.provenance,
            chunks,
            possible,
            uncertain,
            attempt,
            at_success,
            baseline,
        }
    }

    fn unpack(self, plain: DependencyProgress) -> Option<DependencyProgress> {
        let unpack_query = |(query, positions): (Query, Vec<usize>)| {
            let chunks: Option<Vec<&Chunk>> = positions.into_iter().map(|index| self.chunks.get(index)).collect();
            Some((query, Instances::from_chunks(&chunks?)?))
        };
        let unpack =
            |positions: Positions| positions.into_iter().map(unpack_query).collect::<Option<InstancesByQuery>>();
        let possible = unpack(self.possible)?;
        let attempt = match self.attempt {
            Some((attempt, positions)) => Some(ChainAttempt { instances: unpack(positions)?, ..attempt }),
            None => None,
        };
        let at_success = match self.at_success {
            Some((run, positions)) => Some((run, unpack(positions)?)),
            None => None,
        };
        let baseline = match self.baseline {
            Some(positions) => Some(unpack(positions)?),
            None => None,
        };
        let certain = Arc::new(&*ids(&possible) - &self.uncertain);
        Some(DependencyProgress {
            provenance: self.provenance,
            certain,
            possible,
            at_success,
            baseline,
            attempt,
            ..plain
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use serde_json::json;

    use super::*;
    use crate::definition::Instance;
    use crate::definition::consul_query::ServiceQuery;
    use crate::extensible::UnknownFields;
    use crate::rollout::Effect;

    #[test]
    fn progress_round_trips_in_packed_and_unpacked_form() {
        for (count, is_packed) in [(20, false), (3_000, true)] {
            let progress = after_a_failure(count);
            let stored = json!(progress);
            assert_eq!(stored.get("packed").is_some(), is_packed);
            assert!(stored.to_string().len() < 100_000);
            assert_eq!(serde_json::from_str::<DependencyProgress>(&stored.to_string()).unwrap(), progress);
        }
    }

    #[test]
    fn packed_instances_of_another_epoch_than_their_record_are_ignored() {
        let mut stored = json!(after_a_failure(3_000));
        assert_eq!(stored["basis"], "restored");
        stored["epoch"] = 2.into();
        let read: DependencyProgress = serde_json::from_value(stored).unwrap();
        assert_eq!((read.provenance, read.possibly_applied().count()), (Provenance::Restored, 0));
    }

    fn after_a_failure(count: u16) -> DependencyProgress {
        let mut progress = DependencyProgress::default();
        progress.begin_attempt(attempt(0..count));
        progress.end_attempt(Effect::Applied);
        progress.begin_attempt(ChainAttempt { keeps_baseline: true, ..attempt(0..count + 1) });
        progress.end_attempt(Effect::Applied);
        progress.begin_attempt(attempt(1..count + 1));
        progress.begin_attempt(attempt(2..count));
        progress
    }

    fn attempt(ports: Range<u16>) -> ChainAttempt {
        let list: Vec<_> = ports.map(|port| Instance { port, ..Instance::default() }).collect();
        let instances = vec![(ServiceQuery::default().into(), Instances::new(list.into(), None))];
        let unknown = UnknownFields::default();
        ChainAttempt {
            run: RunId::from_u128(1),
            instances,
            upstream_successes: BTreeMap::new(),
            outputs: None,
            hashes: None,
            keeps_baseline: false,
            failed_services: None,
            unknown,
        }
    }
}
