//! Checks with few requests whether this agent could watch the queries, without watching them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::Method;
use tokio::time::{Instant, timeout};

use super::acl::{self, Right};
use super::client::Client;
use super::error::ConsulError;
use super::request::{Endpoint, Scope};
use super::{plan, rights};
use crate::task::consul_query::ConsulQuery;
use crate::task::{Query, Seen};

/// The time for an answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Many rights take many requests. They are checked less often: once in this time for each request.
const PAUSE_PER_REQUEST: Duration = Duration::from_secs(1);
/// The pause where Consul refuses the question for rights, because the other evidence costs it more.
const PAUSE_AFTER_EVIDENCE: Duration = Duration::from_secs(30);
/// How many keys are read as such evidence.
const KEYS_MAX: usize = 8;

/// Remembers the last check of the token's rights.
#[derive(Debug, Default)]
pub(super) struct Probe(Option<CheckedRights>);

#[derive(Debug)]
struct CheckedRights {
    queries: BTreeSet<ConsulQuery>,
    valid_until: Instant,
    result: Result<(), ConsulError>,
}

impl Probe {
    pub(super) async fn check(
        &mut self,
        client: &Client,
        queries: BTreeSet<ConsulQuery>,
        seen: BoxFuture<'_, BTreeMap<Query, Seen>>,
    ) -> Result<(), ConsulError> {
        let known = self.0.take().filter(|known| known.queries == queries && Instant::now() < known.valid_until);
        within(TIMEOUT, reach(client, &queries)).await?;
        if let Some(known) = known {
            return self.0.insert(known).result.clone();
        }
        let needed = needed(&queries, &seen.await);
        let requests: usize = needed.values().map(|rights| rights.len().div_ceil(acl::BATCH)).sum();
        let pause = PAUSE_PER_REQUEST * u32::try_from(requests).unwrap_or(u32::MAX);
        let mut valid_until = Instant::now() + pause;
        let check = async {
            for (scope, rights) in needed {
                let rights = Vec::from_iter(rights);
                let Some(found) = acl::decide(client, &scope, &rights, KEYS_MAX).await? else { continue };
                if found.refusal.is_some() {
                    valid_until += PAUSE_AFTER_EVIDENCE;
                }
                found.require_none_denied(client)?;
                // A token that sees nothing of what the last runs had would only hold its answers back.
                let has_run = rights.iter().any(|right| matches!(right, Right::Node(_)));
                if has_run && found.unknown.len() == rights.len() {
                    found.require_all_known()?;
                }
            }
            Ok(())
        };
        let result = within(TIMEOUT + pause / 20, check).await;
        self.0.insert(CheckedRights { queries, valid_until, result }).result.clone()
    }
}

async fn within(limit: Duration, check: impl Future<Output = Result<(), ConsulError>>) -> Result<(), ConsulError> {
    timeout(limit, check).await.unwrap_or(Err(ConsulError::Timeout(limit)))
}

/// Checks that each datacenter of the queries answers and has a leader.
async fn reach(client: &Client, queries: &BTreeSet<ConsulQuery>) -> Result<(), ConsulError> {
    let datacenters: BTreeSet<String> = queries.iter().map(|query| plan::catalog(query).scope().datacenter).collect();
    for datacenter in datacenters {
        let mut url = client.url(&Endpoint::Leader.path());
        if !datacenter.is_empty() {
            url.query_pairs_mut().append_pair("dc", &datacenter);
        }
        let (status, body) = client.exchange(client.request(Method::GET, url), &Endpoint::Leader).await?;
        if !status.is_success() {
            return Err(client.refusal(status, &body));
        }
        if body.trim_ascii() == b"\"\"" {
            return Err(ConsulError::Leaderless);
        }
    }
    Ok(())
}

/// The rights for what the last runs have seen, and for each service and key that a task names. A token may be meant
/// for only a part of a regexp or prefix.
fn needed(queries: &BTreeSet<ConsulQuery>, seen: &BTreeMap<Query, Seen>) -> BTreeMap<Scope, BTreeSet<Right>> {
    let mut scopes = BTreeMap::<Scope, BTreeSet<Right>>::new();
    for query in queries {
        let needed = scopes.entry(plan::catalog(query).scope()).or_default();
        needed.extend(seen.get(&Query::Consul(query.clone())).into_iter().flat_map(rights::of));
        needed.extend(match query {
            ConsulQuery::Service(query) => Some(Right::Service(query.name.clone())),
            ConsulQuery::Kv(query) if !query.recurse => Some(Right::Key(query.path.clone())),
            _ => None,
        });
    }
    scopes
}
