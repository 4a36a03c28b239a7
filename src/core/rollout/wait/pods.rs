//! Translates pod names to instance IDs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::instance::MAX_REMOVED_INSTANCES;
use crate::definition::{PodEndpoint, PodEndpoints, Query, SourceId};

/// The current and recently deleted endpoints of each inventory that reports pods.
#[derive(Debug, Default)]
pub(super) struct PodIndex(BTreeMap<SourceId, Endpoints>);

#[derive(Debug, Default)]
struct Endpoints {
    current: PodEndpoints,
    /// Deleted endpoints, most recent first. All are marked as not ready.
    deleted: VecDeque<PodEndpoint>,
}

impl PodIndex {
    pub(super) fn update(&mut self, source: SourceId, endpoints: PodEndpoints) {
        let Endpoints { current, deleted } = self.0.entry(source).or_default();
        for old in current.difference(&endpoints) {
            if !endpoints.contains(&PodEndpoint { is_ready: !old.is_ready, ..old.clone() }) {
                deleted.truncate(MAX_REMOVED_INSTANCES - 1);
                deleted.push_front(PodEndpoint { is_ready: false, ..old.clone() });
            }
        }
        *current = endpoints;
    }

    pub(super) fn retain(&mut self, watched: &BTreeSet<Query>) {
        self.0.retain(|source, _| watched.iter().any(|query| query.source() == *source));
    }

    /// The IDs of a pod's instances. An instance that another pod has taken over, such as a reused address, is
    /// excluded.
    pub(super) fn instances_of(&self, pod: &str, source: &SourceId) -> Vec<String> {
        let Some(endpoints) = self.0.get(source) else { return Vec::new() };
        let has_ready_endpoint = |id: &str| endpoints.current.iter().any(|it| it.is_ready && it.instance == id);
        let pod_endpoints = endpoints.all().filter(|it| it.pod.as_deref() == Some(pod));
        pod_endpoints
            .filter(|it| it.is_ready || !has_ready_endpoint(&it.instance))
            .map(|it| it.instance.clone())
            .collect()
    }

    /// All known endpoints of a source, or `None` if the source reports no pods.
    pub(super) fn endpoints(&self, source: &SourceId) -> Option<impl Iterator<Item = &PodEndpoint> + use<'_>> {
        self.0.get(source).map(Endpoints::all)
    }
}

impl Endpoints {
    fn all(&self) -> impl Iterator<Item = &PodEndpoint> {
        self.current.iter().chain(&self.deleted)
    }
}
