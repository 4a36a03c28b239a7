//! Delays reads until the blocking queries that detect their changes are established.

use std::collections::BTreeMap;

use super::Watches;
use crate::consul::plan;
use crate::consul::request::{Endpoint, Scope};

/// Allows a read to start only once its scope's catalog, health check and node watches have responded, and not while all
/// of them are failing. Checks each scope once.
pub(super) struct ReadGate<'a> {
    watches: &'a Watches,
    scopes: BTreeMap<&'a Scope, bool>,
}

impl<'a> ReadGate<'a> {
    pub(super) fn new(watches: &'a Watches) -> Self {
        Self { watches, scopes: BTreeMap::new() }
    }

    pub(super) fn allow(&mut self, endpoint: &'a Endpoint) -> bool {
        let (Endpoint::Service { scope, .. } | Endpoint::NodeDump(scope)) = endpoint else {
            return matches!(endpoint, Endpoint::Leader(_));
        };
        let watches = self.watches;
        let is_failing = |watch: &Endpoint| watches.endpoints.get(watch).is_some_and(|it| it.failures.is_transient());
        let is_open = || watches.has_active_watches(scope) && !plan::sentinels(scope).iter().all(is_failing);
        *self.scopes.entry(scope).or_insert_with(is_open)
    }
}
