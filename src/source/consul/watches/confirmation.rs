//! Withholds a response that lost entries until further requests confirm the loss.
//!
//! - An empty response, or a regexp-matched service that lost all its instances, is reread after a delay, and its
//!   datacenter must have a leader. The delay is longer if the datacenter recently failed or its index went backward.
//!   Failing instances do not count here.
//! - A regexp query merges many responses, but never ones from before and after a failure. When its result shrinks, it
//!   briefly waits for its other services, because a lost node changes them all at once.

use std::time::Duration;

use quorate_core::definition::Data;
use quorate_core::definition::consul_query::ConsulQuery;

use super::{INTERVAL_MIN, Watches};
use crate::consul::error::ConsulError;
use crate::consul::permissions::{Baseline, has_shrunk, selected_count};
use crate::consul::plan::{self, Kind};
use crate::consul::query_schedule::EndpointState;
use crate::consul::request::Endpoint;
use crate::consul::response::Content;
use crate::{SETTLE_DELAY, UNSTABLE_SETTLE_DELAY};

/// How long a regexp query that shrank waits for its other services. Every watch sends a new request within this time.
const COALESCE_DELAY: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, Copy)]
pub(super) struct ConfirmationPeriod {
    pub(super) since: Duration,
    pub(super) until: Duration,
}

/// The endpoints that must respond again after a period.
#[derive(Debug, Clone)]
pub(super) struct Confirmation {
    period: ConfirmationPeriod,
    endpoints: Vec<Endpoint>,
}

impl Watches {
    /// Records that the endpoint failed or its index went backward, so Consul may have different data now.
    pub(super) fn mark_inconsistent(&mut self, endpoint: &Endpoint, now: Duration) {
        for query in self.dependent_queries(endpoint).into_iter().filter(|it| matches!(it, ConsulQuery::Services(_))) {
            if let Some(query_state) = self.queries.states.get_mut(&query) {
                query_state.inconsistent_since = query_state.inconsistent_since.max(Some(now));
            }
        }
    }

    /// Whether a query's responses may be merged now. If not, schedules the missing requests.
    pub(super) fn is_consistent(&mut self, query: &ConsulQuery, now: Duration) -> bool {
        let Some(query_state) = self.queries.states.get(query) else { return true };
        let confirmation = query_state.confirmation.clone().filter(|_| matches!(query, ConsulQuery::Services(_)));
        if let Some(since) = query_state.inconsistent_since {
            if !self.is_confirmed(query, &self.sources(query), ConfirmationPeriod { since, until: since }, now) {
                return false;
            }
            self.queries.states.entry(query.clone()).and_modify(|query_state| query_state.inconsistent_since = None);
        }
        confirmation.is_none_or(|it| self.is_confirmed(query, &it.endpoints, it.period, now))
    }

    /// Whether repeated requests have confirmed that the entries missing from `data` are really gone. If not, schedules
    /// those requests.
    pub(super) fn is_loss_confirmed(&mut self, query: &ConsulQuery, data: &Data, now: Duration) -> bool {
        let Some((delay, endpoints)) = self.required_confirmation(query, data, now) else { return true };
        let Some(query_state) = self.queries.states.get_mut(query) else { return true };
        let unstable_since = self.unstable_at.get(plan::datacenter(query)).copied();
        let is_valid = |period: &ConfirmationPeriod| delay == COALESCE_DELAY || unstable_since <= Some(period.since);
        let current_period = query_state.confirmation.as_ref().map(|it| it.period).filter(is_valid);
        let ConfirmationPeriod { since, until } =
            current_period.unwrap_or(ConfirmationPeriod { since: now, until: now });
        let period = ConfirmationPeriod { since, until: until.max(since + delay) };
        query_state.confirmation = Some(Confirmation { period, endpoints: endpoints.clone() });
        self.queries.unconfirmed.insert(query.clone());
        self.is_confirmed(query, &endpoints, period, now)
    }

    /// If `data` lost entries that need confirmation, returns how long to wait and which endpoints to reread afterward.
    fn required_confirmation(
        &self,
        query: &ConsulQuery,
        data: &Data,
        now: Duration,
    ) -> Option<(Duration, Vec<Endpoint>)> {
        let was_unstable = self.is_unstable(plan::datacenter(query), now);
        let (baseline, settle_delay) =
            (self.queries.baseline(query), if was_unstable { UNSTABLE_SETTLE_DELAY } else { SETTLE_DELAY });
        if selected_count(data) == 0 {
            return (!baseline.is_empty()).then(|| (settle_delay, self.sources(query)));
        }
        let ConsulQuery::Services(regexp) = query else { return None };
        let sources = self.sources(query);
        let is_outdated = |endpoint: &&Endpoint| self.endpoints.get(endpoint).is_some_and(EndpointState::is_outdated);
        let outdated = sources.iter().filter(is_outdated).cloned();
        let emptied_services: Vec<Endpoint> =
            baseline.emptied_services(data).iter().map(|name| Endpoint::for_regexp_match(regexp, name)).collect();
        if !emptied_services.is_empty() {
            return Some((settle_delay, outdated.chain(emptied_services).chain([plan::catalog(query)]).collect()));
        }
        let has_multiple_services = sources.iter().filter(|it| plan::is_query_specific(it)).count() > 1;
        let has_shrunk = matches!(&baseline, Baseline::LastResponse(old) if has_shrunk(old, data));
        (has_multiple_services && has_shrunk).then(|| (COALESCE_DELAY, outdated.collect()))
    }

    /// Whether all endpoints have responded since the delay expired. If not, schedules the missing requests.
    pub(super) fn is_confirmed(
        &mut self,
        query: &ConsulQuery,
        endpoints: &[Endpoint],
        period: ConfirmationPeriod,
        now: Duration,
    ) -> bool {
        let mut all_confirmed = true;
        for endpoint in endpoints.iter().chain([&plan::leader(query)]) {
            let Some(endpoint_state) = self.endpoints.get_mut(endpoint) else { continue };
            let is_leaderless = endpoint_state.response.content == Some(Content::Leader(false));
            if endpoint_state.response.requested_at.is_some_and(|requested_at| requested_at >= period.until)
                && endpoint_state.failures.error.is_none()
                && !is_leaderless
            {
                continue;
            }
            all_confirmed = false;
            // A retry or a non-blocking request produces a response anyway, which is then checked here.
            if endpoint_state.failures.error.is_some()
                || endpoint_state.request.request_id.is_some() && !endpoint_state.request.was_blocking()
            {
                continue;
            }
            let mut reread_at = if is_leaderless { now + SETTLE_DELAY } else { period.until.min(now + SETTLE_DELAY) };
            // Each leader check evaluates every unconfirmed query, so losses that are close together share one.
            if let (Endpoint::Leader(_), Some(requested_at)) = (endpoint, endpoint_state.response.requested_at) {
                reread_at = reread_at.max(requested_at + INTERVAL_MIN);
            }
            let due = endpoint_state
                .due()
                .filter(|_| endpoint_state.kind == Kind::Read)
                .map_or(reread_at, |due| due.min(reread_at));
            self.schedule.set_due(endpoint, endpoint_state, Some(due));
            endpoint_state.request.omit_index = true;
            self.cancel(endpoint);
        }
        all_confirmed
    }

    /// Returns the error of the last leader check, without which a result of this query cannot be confirmed.
    pub(super) fn leader_check_error(&self, query: &ConsulQuery) -> Option<ConsulError> {
        let check = self.endpoints.get(&plan::leader(query))?;
        let is_leaderless = check.response.content == Some(Content::Leader(false));
        check.failures.error.clone().or(is_leaderless.then_some(ConsulError::Leaderless))
    }
}
