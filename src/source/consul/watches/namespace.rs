//! Detects node failures for services in a Consul Enterprise namespace that are watched together.
//!
//! Node checks belong to the `default` namespace. They affect the instances of every namespace, but the check list and
//! the node dump of another namespace omit them. Such a scope therefore has a fourth sentinel.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Watches;
use crate::consul::plan::{self, Kind};
use crate::consul::request::{DEFAULT_NAMESPACE, Endpoint, Scope};
use crate::consul::response::Content;

impl Watches {
    /// Returns the watches that together detect a change to any service in the scope.
    pub(super) fn sentinels(&self, scope: &Scope) -> impl Iterator<Item = Endpoint> + use<> {
        plan::sentinels(scope).into_iter().chain(self.node_checks(scope))
    }

    /// Adds the node check watches that the shared watches in a plan need.
    pub(super) fn add_node_checks(&self, plan: &mut BTreeMap<Endpoint, Kind>) {
        let shared = plan.keys().filter(|it| matches!(it, Endpoint::Checks(_)));
        let watches: Vec<_> = shared.filter_map(|it| Some((self.node_checks(&it.scope())?, Kind::Watch))).collect();
        plan.extend(watches);
    }

    /// Records the token's namespace, which Consul uses if none is configured and reveals in each instance.
    pub(super) fn learn_namespace(&mut self, endpoint: &Endpoint, now: Duration) {
        if let Endpoint::Service { scope, .. } = endpoint
            && scope.namespace.is_empty()
            && is_default(&self.namespace)
            && let Some(Content::Service(instances)) = self.content(endpoint)
            && let Some(namespace) = instances.first().map(|it| &it.namespace).filter(|it| !is_default(it)).cloned()
        {
            self.namespace = namespace;
            self.rebuild_watches(now);
        }
    }

    fn node_checks(&self, scope: &Scope) -> Option<Endpoint> {
        let namespace = if scope.namespace.is_empty() { &self.namespace } else { &scope.namespace };
        (!is_default(namespace)).then(|| Endpoint::NodeChecks(scope.clone()))
    }
}

fn is_default(namespace: &str) -> bool {
    namespace.is_empty() || namespace == DEFAULT_NAMESPACE
}
