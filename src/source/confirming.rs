//! Tracks which queries the agent knows to be [confirming a loss](crate::Update::Confirming).

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;

/// The queries that were last reported as confirming a loss.
#[derive(Debug)]
pub(crate) struct ConfirmingQueries<Q>(BTreeSet<Q>);

impl<Q> Default for ConfirmingQueries<Q> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<Q: Ord + Clone> ConfirmingQueries<Q> {
    /// Replaces the queries. Returns each one that changed, with whether it is confirming now.
    pub(crate) fn update<'a>(&mut self, current: impl Iterator<Item = &'a Q>) -> Vec<(Q, bool)>
    where
        Q: 'a,
    {
        let current = current.collect_set();
        let reported = self.0.iter().collect_set();
        let changed = current.symmetric_difference(&reported);
        let changes: Vec<_> = changed.map(|query| (Q::clone(query), current.contains(query))).collect();
        for (query, is_confirming) in &changes {
            if *is_confirming {
                self.0.insert(query.clone());
            } else {
                self.0.remove(query);
            }
        }
        changes
    }
}
