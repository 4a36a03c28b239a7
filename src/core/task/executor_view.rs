//! The executors and their load, as shown to operators.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use super::Assigner;

/// A member that executes runs, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutorView {
    /// The member ID.
    pub id: MemberId,
    /// The member's configured `labels`.
    pub labels: BTreeMap<String, String>,
    /// The member's configured `capacity`: its maximum number of concurrent runs.
    pub capacity: usize,
    /// The number of active runs on the member.
    pub running: usize,
    /// Whether the member is drained and receives no new runs.
    pub drained: bool,
    /// Whether the member is available. An unavailable member is listed only if it is drained.
    pub is_available: bool,
}

impl ExecutorView {
    /// Returns a view of each member known to the assigner.
    pub(super) fn all(assigner: &Assigner) -> Vec<Self> {
        let unavailable_view = |id: &MemberId| Self {
            id: id.clone(),
            labels: BTreeMap::new(),
            capacity: 0,
            running: 0,
            drained: true,
            is_available: false,
        };
        let available_views = assigner.load().map(|(id, candidate, running)| Self {
            id: id.clone(),
            labels: candidate.executor.labels.clone(),
            capacity: candidate.executor.capacity,
            running,
            drained: candidate.drained,
            is_available: true,
        });
        let views = assigner.drained().iter().map(unavailable_view).chain(available_views);
        views.map(|it| (it.id.clone(), it)).collect_map().into_values().collect()
    }
}
