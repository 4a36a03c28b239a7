//! Makes a follower poll an inventory whenever the leader starts without data from it.
//!
//! Such a leader reports a failed poll immediately. A follower's last poll can be minutes old, so without a new one it
//! would look healthier during an outage that affects both, and get the leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::runtime;
use quorate_cluster::View;
use quorate_core::definition::{Query, SourceId};
use quorate_source::Registry;
use tokio::sync::watch;

use super::requirements::Requirements;
use crate::driver::sources::by_source;

/// Polls all needed inventories after a leader change, and a single one after its queries change.
pub(super) async fn run(
    registry: Arc<Registry>,
    mut requirements: watch::Receiver<Arc<Requirements>>,
    mut views: watch::Receiver<Arc<View>>,
) {
    let mut polled_queries = BTreeMap::<SourceId, BTreeSet<Query>>::new();
    let mut view = views.borrow().clone();
    loop {
        let required_queries = inventory_queries(&requirements.borrow_and_update());
        if view.leader.as_ref().is_some_and(|leader| *leader != view.observer) {
            for (id, _) in required_queries.iter().filter(|(id, queries)| polled_queries.get(*id) != Some(*queries)) {
                if let SourceId::Inventory(name) = id
                    && let Some(inventory) = registry.inventory(name)
                {
                    runtime::spawn(async move { drop(inventory.refresh().await) });
                }
            }
        }
        polled_queries = tokio::select! {
            Ok(()) = requirements.changed() => required_queries,
            Ok(new_view) = views.wait_for(|new_view| new_view.leader != view.leader || new_view.epoch != view.epoch) => {
                view = Arc::clone(&new_view);
                BTreeMap::new()
            }
            else => return,
        };
    }
}

fn inventory_queries(requirements: &Requirements) -> BTreeMap<SourceId, BTreeSet<Query>> {
    let queries = requirements.tasks.iter().flat_map(|task| &task.queries);
    by_source(queries.filter(|query| matches!(query, Query::Inventory(_))).cloned())
}
