//! Checks with few requests whether this agent could watch the queries, without watching them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use quorate_base::http_client::timeout_after_lookup;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Query;
use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::task::SeenNames;
use tokio::time::Instant;

use super::acl::{self, Permission};
use super::client::Client;
use super::error::ConsulError;
use super::request::{Endpoint, Scope};
use super::{permissions, plan};

/// The response timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The check interval grows by this much per request, so that large permission sets are checked less often.
const INTERVAL_PER_REQUEST: Duration = Duration::from_secs(1);
/// The extra delay if Consul rejects the permission check, because inferring permissions from other requests is more
/// expensive.
const INFERENCE_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of KV keys to read in order to infer permissions.
const KEYS_MAX: usize = 8;

/// The queries that could not be watched, each with the reason.
pub(super) type Failures = BTreeMap<ConsulQuery, ConsulError>;

/// Caches the last check of the token's permissions.
#[derive(Debug, Default)]
pub(super) struct Probe(Option<CheckedPermissions>);

#[derive(Debug)]
struct CheckedPermissions {
    queries: BTreeSet<ConsulQuery>,
    valid_until: Instant,
    failures: Failures,
}

impl Probe {
    /// Checks each query's datacenter, and then the permissions in the datacenters that respond.
    pub(super) async fn check(
        &mut self,
        client: &Client,
        mut queries: BTreeSet<ConsulQuery>,
        last_inputs: BoxFuture<'_, BTreeMap<Query, SeenNames>>,
    ) -> Failures {
        let datacenters: BTreeSet<String> = queries.iter().map(|query| scope(query).datacenter).collect_set();
        let responses = join_all(datacenters.iter().map(|datacenter| ping(client, datacenter, TIMEOUT))).await;
        let mut failures = Failures::new();
        for (datacenter, response) in datacenters.iter().zip(responses) {
            let Err(error) = response else { continue };
            let affected_queries = queries.iter().filter(|query| scope(query).datacenter == *datacenter);
            failures.extend(affected_queries.map(|query| (query.clone(), error.clone())));
        }
        queries.retain(|query| !failures.contains_key(query));
        let permissions = match self.0.take() {
            _ if queries.is_empty() => return failures,
            Some(cached) if cached.queries == queries && Instant::now() < cached.valid_until => cached,
            _ => check_permissions(client, queries, &last_inputs.await).await,
        };
        failures.extend(self.0.insert(permissions).failures.clone());
        failures
    }
}

async fn check_permissions(
    client: &Client,
    queries: BTreeSet<ConsulQuery>,
    last_inputs: &BTreeMap<Query, SeenNames>,
) -> CheckedPermissions {
    let mut scopes = BTreeMap::<Scope, BTreeSet<Permission>>::new();
    for query in &queries {
        scopes.entry(scope(query)).or_default().extend(required_permissions(query, last_inputs));
    }
    let requests: usize = scopes.values().map(|permissions| permissions.len().div_ceil(acl::BATCH_MAX)).sum();
    let interval = INTERVAL_PER_REQUEST * u32::try_from(requests).unwrap_or(u32::MAX);
    let mut valid_until = Instant::now() + interval;
    let mut failures = Failures::new();
    for (checked_scope, permissions) in scopes {
        let permissions = Vec::from_iter(permissions);
        let response = with_timeout(
            TIMEOUT + interval / 20,
            acl::check_permissions(client, &checked_scope, &permissions, KEYS_MAX),
        )
        .await;
        let mut affected: Vec<&ConsulQuery> = queries.iter().filter(|query| scope(query) == checked_scope).collect();
        let result = response.and_then(|missing| {
            let Some(missing) = missing else { return Ok(()) };
            if missing.rejection.is_some() {
                valid_until += INFERENCE_DELAY;
            }
            if !missing.denied.is_empty() {
                let denied = missing.denied.iter().cloned().collect_set();
                affected.retain(|query| !required_permissions(query, last_inputs).is_disjoint(&denied));
            }
            missing.require_none_denied(client)?;
            // If the token sees none of the last runs' inputs, its responses would only be withheld.
            let has_run = permissions.iter().any(|permission| matches!(permission, Permission::Node(_)));
            if has_run && missing.unknown.len() == permissions.len() { missing.require_all_known() } else { Ok(()) }
        });
        if let Err(error) = result {
            failures.extend(affected.into_iter().map(|query| (query.clone(), error.clone())));
        }
    }
    CheckedPermissions { queries, valid_until, failures }
}

async fn with_timeout<T>(
    time_limit: Duration,
    check: impl Future<Output = Result<T, ConsulError>>,
) -> Result<T, ConsulError> {
    timeout_after_lookup(time_limit, check).await.unwrap_or(Err(ConsulError::Timeout(time_limit)))
}

/// Checks that a datacenter responds within `time_limit` and has a leader.
pub(super) async fn ping(client: &Client, datacenter: &str, time_limit: Duration) -> Result<(), ConsulError> {
    let leader = Endpoint::Leader(datacenter.to_owned());
    let (status, body) = with_timeout(time_limit, client.exchange(client.get(&leader, None), &leader)).await?;
    if !status.is_success() {
        return Err(client.response_error(status, &body));
    }
    if body.trim_ascii() == b"\"\"" { Err(ConsulError::Leaderless) } else { Ok(()) }
}

fn scope(query: &ConsulQuery) -> Scope {
    plan::catalog(query).scope()
}

/// Returns the permissions for the last runs' inputs, and for the service or key that the query specifies. A token may
/// intentionally cover only part of a regexp or prefix.
fn required_permissions(query: &ConsulQuery, last_inputs: &BTreeMap<Query, SeenNames>) -> BTreeSet<Permission> {
    let explicit_permission = match query {
        ConsulQuery::Service(query) => Some(Permission::Service(query.name.clone())),
        ConsulQuery::Kv(query) if !query.recurse => Some(Permission::Key(query.path.clone())),
        _ => None,
    };
    last_inputs
        .get(&Query::Consul(query.clone()))
        .into_iter()
        .flat_map(permissions::read_permissions)
        .chain(explicit_permission)
        .collect_set()
}
