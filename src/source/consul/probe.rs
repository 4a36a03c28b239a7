//! Checks with few requests whether this agent could watch the queries, without watching them.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;

use super::client::Client;
use super::error::ConsulError;
use super::plan;
use super::request::{Endpoint, Scope};
use super::rights::{self, Right};
use super::watcher::fetch_once;
use crate::task::consul_query::ConsulQuery;
use crate::task::{Query, Seen};

/// Checks that each datacenter of the queries answers and has a leader.
pub async fn reach(client: &Client, queries: &BTreeSet<Query>) -> Result<(), ConsulError> {
    let datacenters: BTreeSet<String> =
        queries.iter().filter_map(super::own).map(|query| plan::catalog(&query).scope().datacenter).collect();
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

/// The rights that a leader needs for the queries.
#[derive(Debug, Default)]
pub struct NeededRights(BTreeMap<Scope, OfScope>);

#[derive(Debug, Default)]
struct OfScope {
    /// For what the last runs have seen.
    certain: BTreeSet<Right>,
    /// Queries of which no run has seen anything, each with the rights that are enough for it.
    open: Vec<(ConsulQuery, Vec<Right>)>,
}

impl NeededRights {
    /// `seen`: the names in the inputs of the last runs.
    pub fn new(queries: &BTreeSet<Query>, seen: &BTreeMap<Query, Seen>) -> Self {
        let mut scopes = BTreeMap::<Scope, OfScope>::new();
        for asked in queries {
            let Query::Consul(query) = asked else { continue };
            let scope = scopes.entry(plan::catalog(query).scope()).or_default();
            match seen.get(asked) {
                Some(seen) => scope.certain.extend(rights::of(seen)),
                None => scope.open.push((query.clone(), rights::for_all_of(query))),
            }
        }
        Self(scopes)
    }

    /// The most requests that [`Self::check`] usually needs.
    pub fn requests(&self) -> usize {
        self.0.values().map(|scope| scope.all().len().div_ceil(rights::BATCH)).sum()
    }

    /// Checks that the token has them. Returns how many queries had to be read for that.
    pub async fn check(&self, client: &Client) -> Result<usize, ConsulError> {
        let mut reads = 0;
        for (scope, needed) in &self.0 {
            let denied = rights::denied(client, scope, &needed.all()).await?.unwrap_or_default();
            let missing: Vec<Right> = denied.iter().filter(|right| needed.certain.contains(right)).cloned().collect();
            if !missing.is_empty() {
                return Err(rights::lacks(client, &missing));
            }
            // The token may be meant for a part of such a query. Only the answer shows that.
            for (query, _) in needed.open.iter().filter(|(_, enough)| enough.iter().any(|it| denied.contains(it))) {
                fetch_once(client, query).await?;
                reads += 1;
            }
        }
        Ok(reads)
    }
}

impl OfScope {
    fn all(&self) -> Vec<Right> {
        let open = self.open.iter().flat_map(|(_, enough)| enough);
        self.certain.iter().chain(open).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }
}
