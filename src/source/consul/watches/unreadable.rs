//! Handles services that match a regexp but cannot be read.
//!
//! Consul registers any name, but rejects some in a request path, for example a name with a no-break space, and
//! redirects others. No run can ever have received such a service, so the regexp query skips it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Data;
use quorate_core::definition::consul_query::ConsulQuery;

use super::{BACKOFF_MAX, Watches};
use crate::consul::acl::Permission;
use crate::consul::client::Reply;
use crate::consul::error::ConsulError;
use crate::consul::request::Endpoint;
use crate::consul::response::Content;

impl Watches {
    /// Whether the error is due to the name of a service, and no query loses anything without that service.
    pub(super) fn is_unreadable(&self, endpoint: &Endpoint, error: &ConsulError) -> bool {
        let (
            Endpoint::Service { name, .. },
            ConsulError::Response { status: 301 | 400 | 404 | 414, .. } | ConsulError::Query(_),
        ) = (endpoint, error)
        else {
            return false;
        };
        let is_dns_label = name.len() < 64 && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
        let can_skip = |query: &ConsulQuery| {
            let baseline_permissions = self
                .queries
                .baseline(query)
                .permissions_for_lost_entries(&Data::Services(Arc::default()))
                .unwrap_or_default();
            matches!(query, ConsulQuery::Services(_))
                && !baseline_permissions.contains(&Permission::Service(name.clone()))
        };
        !is_dns_label && self.queries.readers.get(endpoint).into_iter().flatten().all(can_skip)
    }

    /// Treats the service as having no instances, and retries it infrequently.
    pub(super) fn skip_service(&mut self, endpoint: &Endpoint, now: Duration) {
        self.handle_response(endpoint, Reply::new(0, Content::Service(Arc::default())), now);
        let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { return };
        (endpoint_state.failures.is_skipped, self.queries.faults_changed) = (true, true);
        // A confirmation may have planned the next request.
        if !endpoint_state.request.omit_index {
            self.schedule.set_due(endpoint, endpoint_state, Some(now + BACKOFF_MAX));
        }
    }

    /// Returns the names of the skipped services.
    pub(in crate::consul) fn skipped_services(&self) -> BTreeSet<String> {
        let names = self.endpoints.iter().filter_map(|(endpoint, endpoint_state)| match endpoint {
            Endpoint::Service { name, .. } if endpoint_state.failures.is_skipped => Some(name.clone()),
            _ => None,
        });
        names.collect_set()
    }
}

/// Converts an endpoint error to a query error. For a regexp query, adds the name of the failing service.
pub(super) fn query_error(query: &ConsulQuery, endpoint: &Endpoint, error: &ConsulError) -> ConsulError {
    match (query, endpoint, error) {
        (ConsulQuery::Services(_), Endpoint::Service { name, .. }, ConsulError::Response { .. }) => {
            ConsulError::Service(name.clone(), Box::new(error.clone()))
        }
        _ => error.clone(),
    }
}
