//! Withholds an empty or smaller response until the token is known to have the permissions for it (see [`permissions`]).
//!
//! After a denial, the query retains its last data and the permission check is retried. When the permissions are
//! restored, the withheld response is stale, so the data is reread and then checked again.
//!
//! A Consul agent caches ACLs, while the servers filter by the latest ones. So a successful check is distrusted for a
//! while if the response itself looks filtered: it shrank without an index change, or Consul started to report
//! filtering. The same applies if a server contradicts the check (see [`revocation`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::Data;
use quorate_core::definition::consul_query::ConsulQuery;

use super::{BACKOFF, ConfirmationPeriod, Output, Watches};
use crate::SETTLE_DELAY;
use crate::consul::acl::Permission;
use crate::consul::error::ConsulError;
use crate::consul::permissions::{self, AclCheckOutcome, Baseline, PermissionCheck};
use crate::consul::request::Endpoint;
use crate::consul::{plan, revocation};

/// Concurrent permission checks per datacenter. Each has its own connection.
const PERMISSION_CHECKS_MAX: usize = 2;
/// Maximum backoff before a failed permission check is retried.
const RETRY_MAX: Duration = Duration::from_secs(8);
/// Consul's agents cache tokens and policies for 30 s by default.
pub(super) const ACL_CACHE_TTL: Duration = Duration::from_secs(35);

/// The withheld responses.
#[derive(Debug, Default)]
pub(super) struct WithheldResponses(BTreeMap<ConsulQuery, WithheldResponse>);

#[derive(Debug)]
struct WithheldResponse {
    /// The latest response.
    data: Arc<Data>,
    stage: Stage,
    /// Whether the data has not been reread since the last denial or token change.
    is_stale: bool,
    /// Whether a second response was read because the permissions cannot be verified.
    is_repeated: bool,
    denials: u32,
    error: Option<ConsulError>,
    /// The permissions that were sent to a server for confirmation since the last denial.
    sent_to_server: Vec<Permission>,
    /// Until when a server's response overrides a successful check, and the error to report meanwhile.
    contradicted: Option<(Duration, ConsulError)>,
}

impl WithheldResponse {
    /// Returns the permissions that a check at this time must confirm with a server, and records them as sent. That is
    /// pointless for a check that cannot accept the response.
    fn take_unconfirmed(&mut self, query: &ConsulQuery, baseline: &Baseline, now: Duration) -> Vec<Permission> {
        if self.is_stale || self.contradicted.as_ref().is_some_and(|(until, _)| now < *until) {
            return Vec::new();
        }
        let mut permissions = revocation::permissions_to_confirm(query, baseline, &self.data);
        permissions.retain(|permission| !self.sent_to_server.contains(permission));
        self.sent_to_server.extend(permissions.iter().cloned());
        permissions
    }
}

#[derive(Debug)]
enum Stage {
    Due(Duration),
    Checking { ticket: u64, data: Arc<Data>, since: Duration },
    Rereading { since: Duration },
}

impl WithheldResponses {
    pub(super) fn contains(&self, query: &ConsulQuery) -> bool {
        self.0.contains_key(query)
    }

    pub(super) fn queries(&self) -> impl Iterator<Item = &ConsulQuery> {
        self.0.keys()
    }

    /// Requires each response to be read and checked again, without waiting for a backoff.
    pub(super) fn mark_stale(&mut self, now: Duration) {
        for withheld in self.0.values_mut() {
            withheld.is_stale = true;
            withheld.sent_to_server.clear();
            if let Stage::Due(due) = &mut withheld.stage {
                *due = now;
            }
        }
    }

    /// Returns the user-visible reasons for withholding responses.
    pub(super) fn errors(&self) -> impl Iterator<Item = (&ConsulQuery, &ConsulError)> {
        self.0.iter().filter_map(|(query, withheld)| Some((query, withheld.error.as_ref()?)))
    }

    /// Returns the next permission check and its due time, if the concurrency limit allows one.
    pub(super) fn next_check(&self) -> Option<(Duration, &ConsulQuery)> {
        let mut active = BTreeMap::<&str, usize>::new();
        for (query, _) in self.0.iter().filter(|(_, withheld)| matches!(withheld.stage, Stage::Checking { .. })) {
            *active.entry(plan::datacenter(query)).or_default() += 1;
        }
        let has_capacity = |query: &ConsulQuery| {
            active.get(plan::datacenter(query)).is_none_or(|count| *count < PERMISSION_CHECKS_MAX)
        };
        let due = self.0.iter().filter_map(|(query, withheld)| match withheld.stage {
            Stage::Due(due) => Some((due, query)),
            Stage::Checking { .. } | Stage::Rereading { .. } => None,
        });
        due.filter(|(_, query)| has_capacity(query)).min_by_key(|(due, _)| *due)
    }
}

impl Watches {
    /// Publishes the data, either immediately or after a permission check.
    pub(super) fn publish_if_authorized(&mut self, query: &ConsulQuery, data: Arc<Data>, now: Duration) {
        if !permissions::needs_verification(query, &self.queries.baseline(query), &data) {
            return self.publish(query, data, now);
        }
        let Some(withheld) = self.queries.withheld.0.get_mut(query) else {
            let withheld = WithheldResponse {
                data,
                stage: Stage::Due(now),
                is_stale: false,
                is_repeated: false,
                denials: 0,
                error: None,
                sent_to_server: Vec::new(),
                contradicted: None,
            };
            self.queries.withheld.0.insert(query.clone(), withheld);
            return;
        };
        withheld.data = data;
        let Stage::Rereading { since } = withheld.stage else { return };
        if self.is_confirmed(query, &self.sources(query), ConfirmationPeriod { since, until: since }, now) {
            self.queries.withheld.0.entry(query.clone()).and_modify(|withheld| withheld.stage = Stage::Due(now));
        }
    }

    /// Discards the query's withheld response.
    pub(super) fn discard_withheld(&mut self, query: &ConsulQuery) {
        let Some(withheld) = self.queries.withheld.0.remove(query) else { return };
        self.queries.faults_changed |= withheld.error.is_some();
        if let Stage::Checking { ticket, .. } = withheld.stage {
            self.outputs.push_back(Output::Cancel(ticket));
        }
    }

    /// Starts the permission checks that are due.
    pub(super) fn start_permission_checks(&mut self, now: Duration) {
        while let Some(query) =
            self.queries.withheld.next_check().filter(|(due, _)| *due <= now).map(|(_, it)| it.clone())
        {
            let is_filtered = self.sources(&query).iter().any(|endpoint| {
                plan::is_query_specific(endpoint)
                    && self.endpoints.get(endpoint).is_some_and(|endpoint_state| endpoint_state.response.is_filtered)
            });
            let baseline = self.queries.baseline(&query);
            let is_suspect = self.acl_suspected_at(&query)
                > self.queries.states.get(&query).map(|query_state| query_state.current_at);
            let Some(withheld) = self.queries.withheld.0.get_mut(&query) else { return };
            let (ticket, data) = (self.next_ticket, Arc::clone(&withheld.data));
            let unconfirmed = withheld.take_unconfirmed(&query, &baseline, now);
            self.next_ticket += 1;
            withheld.stage = Stage::Checking { ticket, data: Arc::clone(&data), since: now };
            self.outputs.push_back(Output::CheckPermissions {
                ticket,
                check: PermissionCheck { query, baseline, data, is_filtered, is_suspect, unconfirmed },
            });
        }
    }

    /// Handles the result of a permission check, unless it was canceled.
    pub(in crate::consul) fn handle_permission_check(
        &mut self,
        ticket: u64,
        result: Result<AclCheckOutcome, ConsulError>,
        now: Duration,
    ) {
        let pending_check = self.queries.withheld.0.iter().find_map(|(query, withheld)| match &withheld.stage {
            Stage::Checking { ticket: pending_ticket, data, since } if *pending_ticket == ticket => {
                Some((query.clone(), Arc::clone(data), *since))
            }
            _ => None,
        });
        let Some((query, data, since)) = pending_check else { return };
        let suspected_until = self.acl_suspected_at(&query).map(|suspected_at| suspected_at + ACL_CACHE_TTL);
        let Some(withheld) = self.queries.withheld.0.get_mut(&query) else { return };
        match &result {
            Ok(AclCheckOutcome::Revoked(error)) => {
                // The cache may last longer than its default, so the server has the last word.
                withheld.sent_to_server.clear();
                withheld.contradicted = Some((now + ACL_CACHE_TTL, error.clone()));
            }
            Ok(AclCheckOutcome::NoVisibleNode) => {
                withheld.contradicted = Some((now + ACL_CACHE_TTL, ConsulError::AclFilteringSuspected));
            }
            Ok(_) => {}
            Err(_) => withheld.sent_to_server.clear(),
        }
        let suspicion = suspected_until
            .filter(|_| result == Ok(AclCheckOutcome::Allowed))
            .map(|until| (until, ConsulError::AclFilteringSuspected));
        let distrust = withheld.contradicted.clone().into_iter().chain(suspicion).find(|(until, _)| since < *until);
        match (result, distrust) {
            (Err(error), _) => {
                let wait = BACKOFF.saturating_mul(1 << withheld.denials.min(6)).min(RETRY_MAX);
                self.keep_withholding(&query, error, now + wait);
            }
            (Ok(_), _) if withheld.is_stale => {
                (withheld.is_stale, withheld.stage) = (false, Stage::Rereading { since: now });
                self.queries.unconfirmed.insert(query.clone());
                self.evaluate(&query, now);
            }
            (Ok(AclCheckOutcome::Unverified), _) if !withheld.is_repeated => {
                (withheld.is_repeated, withheld.stage) = (true, Stage::Rereading { since: now + SETTLE_DELAY });
                self.queries.unconfirmed.insert(query.clone());
                self.evaluate(&query, now);
            }
            (Ok(_), Some((until, error))) => self.keep_withholding(&query, error, until.min(now + RETRY_MAX)),
            (Ok(outcome), None) => {
                if outcome == AclCheckOutcome::Unverified {
                    tracing::warn!(
                        %query,
                        "accepting a confirmed loss of entries, although the check for ACL filtering was \
                         rejected; allow POST /v1/internal/acl/authorize, or set `require_acl_check` in \
                         `consul` to wait instead"
                    );
                }
                self.publish(&query, data, since);
                self.evaluate(&query, now);
            }
        }
        self.advance(vec![query], now);
    }

    /// Keeps withholding a query's response, reports the error if it is new, and schedules another permission check.
    fn keep_withholding(&mut self, query: &ConsulQuery, error: ConsulError, retry_at: Duration) {
        let Some(withheld) = self.queries.withheld.0.get_mut(query) else { return };
        (withheld.is_stale, withheld.stage, withheld.denials) =
            (true, Stage::Due(retry_at), withheld.denials.saturating_add(1));
        if withheld.error.replace(error.clone()).as_ref() != Some(&error) {
            self.queries.faults_changed = true;
            self.outputs.push_back(Output::Error(query.clone(), error));
        }
    }

    /// Returns when one of the query's responses last shrank as if permissions were revoked.
    fn acl_suspected_at(&self, query: &ConsulQuery) -> Option<Duration> {
        self.sources(query).iter().filter_map(|endpoint| self.endpoints.get(endpoint)?.response.acl_suspected_at).max()
    }

    /// Returns the endpoints that provide a query's data.
    pub(super) fn sources(&self, query: &ConsulQuery) -> Vec<Endpoint> {
        let Some(compiled) = self.queries.compiled.get(query) else { return Vec::new() };
        let mut endpoints = plan::data_endpoints(query, compiled, |endpoint| self.content(endpoint));
        endpoints.extend(matches!(query, ConsulQuery::Services(_)).then(|| plan::catalog(query)));
        endpoints
    }
}
