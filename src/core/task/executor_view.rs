//! The executors and their load, as shown to operators.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use super::Assigner;

/// A member that executes runs, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutorView {
    /// The member.
    pub id: MemberId,
    /// Its configured `labels`.
    pub labels: BTreeMap<String, String>,
    /// Its configured `capacity`, the number of simultaneous runs.
    pub capacity: usize,
    /// The number of its current runs.
    pub running: usize,
    /// It gets no new runs.
    pub drained: bool,
    /// It is available. An unavailable member is listed only if it is drained.
    pub here: bool,
}

impl ExecutorView {
    /// The members that this assigner knows.
    pub(super) fn all(assigner: &Assigner) -> Vec<Self> {
        let away = |id: &MemberId| Self {
            id: id.clone(),
            labels: BTreeMap::new(),
            capacity: 0,
            running: 0,
            drained: true,
            here: false,
        };
        let here = assigner.load().map(|(id, candidate, running)| Self {
            id: id.clone(),
            labels: candidate.executor.labels.clone(),
            capacity: candidate.executor.capacity,
            running,
            drained: candidate.drained,
            here: true,
        });
        let all = assigner.drained().iter().map(away).chain(here);
        all.map(|it| (it.id.clone(), it)).collect_map().into_values().collect()
    }
}
