//! Decides which sources of a pool a wait depends on, so that a dead site does not stop a rollout in a healthy one.

use std::time::Duration;

use super::freshness::QueryFreshness;
use super::{Goal, WaitStage};
use crate::definition::Query;

/// What the leader knows about one query of a pool.
#[derive(Debug, Clone, Copy)]
pub struct PoolQuery<'a> {
    /// The query that this state describes.
    pub query: &'a Query,
    /// Whether the query is known to fail, or falls back to its last applied instances.
    pub is_stale: bool,
    /// Whether the query's latest data contains the caller's instance.
    pub listing: LastListing,
}

/// Whether a query's latest data contains the instance that a caller specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastListing {
    /// The query has no data.
    Missing,
    /// The data has the instance.
    Listed,
    /// The data has pods whose names this leader never learned, and the caller may mean one of them.
    UnnamedPods,
    /// The data does not have the instance.
    NotListed,
}

/// Returns the stage of a pool whose sources block the wait, or `None` if they do not, and requests any missing reads.
/// `is_seen` is whether the caller's argument matches any known instance.
pub(super) fn source_stage(
    queries: &[PoolQuery<'_>],
    goal: &Goal,
    is_seen: bool,
    freshness: &mut QueryFreshness,
    since: Duration,
    now: Duration,
) -> Option<WaitStage> {
    let (mut is_reading, mut needs_stale_source, mut has_healthy_source) = (false, false, false);
    for &PoolQuery { query, is_stale, listing } in queries {
        let is_fresh = freshness.ensure_fresh(&[query], since, now);
        if listing != LastListing::Missing && (is_stale || !is_fresh && freshness.is_unresponsive(query, now)) {
            needs_stale_source |= *goal == Goal::Applied
                || listing == LastListing::Listed
                || listing == LastListing::UnnamedPods && !is_seen;
        } else {
            is_reading |= !is_fresh;
            has_healthy_source |= query.lists_instances();
        }
    }
    if is_reading {
        Some(WaitStage::Reading)
    } else {
        (needs_stale_source || !has_healthy_source).then_some(WaitStage::Stale)
    }
}
