//! Searches the watched services for an instance, including one that is not passing or that a filter excludes.
//!
//! Each service is read once, and the agent matches the instances itself. Only Consul can evaluate its filters exactly, so a
//! service that has a match is read again with each filter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::{ConsulQuery, RegexpQuery, ServiceQuery};
use quorate_core::definition::{Instance, Query};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::explain::{FoundInstance, Lookup};
use tokio::time::{Instant, timeout_at};

use super::acl::{self, Permission};
use super::error::describe_token;
use super::permissions::query_permissions;
use super::plan::{self, CompiledQuery};
use super::request::{Endpoint, Scope};
use super::response::{Content, parse_with_problems};
use super::{Client, ConsulError};

/// After this time, a lookup reports what it has.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The lookups of all callers. They take turns, so that they use one connection for each datacenter.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// The matching instances in one response, each with its problems.
#[derive(Debug, Clone)]
struct Matches {
    instances: Vec<(Instance, Vec<String>)>,
    /// Whether Consul reported that ACLs hid some instances.
    is_filtered: bool,
}

/// One caller's lookup.
struct Search<'a> {
    lookups: &'a Lookups,
    client: &'a Client,
    name: &'a InstanceName,
    deadline: Instant,
    catalogs: BTreeMap<Scope, Content>,
    services: BTreeMap<Endpoint, Matches>,
    /// The errors of the datacenters that did not respond, which get no more requests.
    outages: BTreeMap<String, ConsulError>,
}

impl Lookups {
    /// Searches the services of each query.
    pub(super) async fn run(
        &self,
        client: &Client,
        queries: Vec<ConsulQuery>,
        name: &InstanceName,
    ) -> BTreeMap<Query, Lookup> {
        let mut search = Search {
            lookups: self,
            client,
            name,
            deadline: Instant::now() + TIMEOUT,
            catalogs: BTreeMap::new(),
            services: BTreeMap::new(),
            outages: BTreeMap::new(),
        };
        let mut by_scope = BTreeMap::<Scope, Vec<(ConsulQuery, Lookup)>>::new();
        for query in queries {
            let lookup = search.search_query(&query).await;
            by_scope.entry(plan::catalog(&query).scope()).or_default().push((query, lookup));
        }
        for (scope, lookups) in &mut by_scope {
            search.add_missing_permissions(scope, lookups).await;
        }
        by_scope.into_values().flatten().map(|(query, lookup)| (Query::Consul(query), lookup)).collect_map()
    }
}

impl Search<'_> {
    async fn search_query(&mut self, query: &ConsulQuery) -> Lookup {
        let mut lookup = Lookup::default();
        let services = self.service_names(query).await.unwrap_or_else(|error| {
            lookup.errors.insert(error.to_string());
            Vec::new()
        });
        for service in services {
            if let Err(error) = self.search_service(query, service, &mut lookup).await {
                lookup.errors.insert(error.to_string());
            }
        }
        lookup
    }

    async fn service_names(&mut self, query: &ConsulQuery) -> Result<Vec<String>, ConsulError> {
        if let ConsulQuery::Service(query) = query {
            return Ok(vec![query.name.clone()]);
        }
        let compiled = CompiledQuery::new(query)?;
        let catalog = plan::catalog(query);
        let scope = catalog.scope();
        if !self.catalogs.contains_key(&scope) {
            let client = self.client.clone();
            let content = self.send(&scope, async move { client.query(&catalog).await }).await?;
            self.catalogs.insert(scope.clone(), content);
        }
        let Some(Content::Catalog(names)) = self.catalogs.get(&scope) else { return Ok(Vec::new()) };
        Ok(names.keys().filter(|name| compiled.matches(name)).cloned().collect())
    }

    async fn search_service(
        &mut self,
        query: &ConsulQuery,
        name: String,
        lookup: &mut Lookup,
    ) -> Result<(), ConsulError> {
        let (ConsulQuery::Service(ServiceQuery { filter, .. }) | ConsulQuery::Services(RegexpQuery { filter, .. })) =
            query
        else {
            return Ok(());
        };
        let endpoint = |filter: &str| Endpoint::Service {
            scope: plan::catalog(query).scope(),
            name: name.clone(),
            filter: filter.to_owned(),
            passing: false,
            weights: false,
        };
        let matches = self.read(endpoint("")).await?;
        lookup.searched.insert(name.clone());
        if matches.is_filtered {
            let token = self.token();
            lookup
                .missing_permissions
                .insert(format!("{token} is missing node:read or service:read for some instances"));
        }
        if matches.instances.is_empty() {
            return Ok(());
        }
        // Without a filter, this is the same response.
        let selected = self.read(endpoint(filter)).await;
        let keys = selected.as_ref().map(|selected| selected.instances.iter().map(|(one, _)| one.key()).collect_set());
        for (instance, problems) in matches.instances {
            let is_excluded = keys.as_ref().is_ok_and(|keys| !keys.contains(&instance.key()));
            lookup.found.push(FoundInstance {
                instance,
                problems,
                excluding_filter: is_excluded.then(|| filter.clone()),
            });
        }
        selected.map(drop)
    }

    async fn read(&mut self, endpoint: Endpoint) -> Result<Matches, ConsulError> {
        if let Some(matches) = self.services.get(&endpoint) {
            return Ok(matches.clone());
        }
        let request = read_matches(self.client.clone(), endpoint.clone(), self.name.clone());
        let matches = self.send(&endpoint.scope(), request).await?;
        self.services.insert(endpoint, matches.clone());
        Ok(matches)
    }

    /// Consul omits what the token may not read without an error, so this checks the token.
    async fn add_missing_permissions(&mut self, scope: &Scope, lookups: &mut [(ConsulQuery, Lookup)]) {
        let required =
            |query: &ConsulQuery| query_permissions(query).into_iter().chain([Permission::Node(String::new())]);
        let all: Vec<_> = lookups.iter().flat_map(|(query, _)| required(query)).collect_set().into_iter().collect();
        let client = self.client.clone();
        let checked_scope = scope.clone();
        let check = async move { acl::check_permissions(&client, &checked_scope, &all, 0).await };
        let result = self.send(scope, check).await;
        let token = self.token();
        for (query, lookup) in lookups {
            let problems = &mut lookup.missing_permissions;
            match &result {
                Ok(Some(missing)) => {
                    for permission in required(query).filter(|permission| missing.contains(permission)) {
                        let verb = if missing.denied.contains(&permission) { "is" } else { "may be" };
                        problems.insert(format!("{token} {verb} missing {}", describe(&permission)));
                    }
                }
                Err(error) if lookup.errors.is_empty() => {
                    problems.insert(format!("{token} could not be checked for node:read and service:read: {error}"));
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    fn token(&self) -> &'static str {
        describe_token(!self.client.credentials().token.is_empty())
    }

    /// Sends a request when it is this caller's turn. If the caller gives up, the request keeps its turn until it finishes,
    /// because Consul would count an abandoned connection toward its limit.
    async fn send<T: Send + 'static>(
        &mut self,
        scope: &Scope,
        request: impl Future<Output = Result<T, ConsulError>> + Send + 'static,
    ) -> Result<T, ConsulError> {
        let datacenter = &scope.datacenter;
        if let Some(error) = self.outages.get(datacenter) {
            return Err(error.clone());
        }
        let turns = &self.lookups.turns;
        let turn = Arc::clone(turns.lock().entry(datacenter.clone()).or_default());
        let exchange = async {
            let guard = turn.lock_owned().await;
            let task = runtime::spawn(async move {
                let _guard = guard;
                request.await
            });
            task.await.ok()
        };
        let result =
            timeout_at(self.deadline, exchange).await.ok().flatten().unwrap_or(Err(ConsulError::Timeout(TIMEOUT)));
        if let Err(error @ (ConsulError::Timeout(_) | ConsulError::Unreachable { .. })) = &result {
            self.outages.insert(datacenter.clone(), error.clone());
        }
        result
    }
}

async fn read_matches(client: Client, endpoint: Endpoint, name: InstanceName) -> Result<Matches, ConsulError> {
    endpoint.check_name()?;
    let response = client.send(client.get(&endpoint, None)).await?;
    let status = response.status();
    let is_filtered = response.headers().get("X-Consul-Results-Filtered-By-ACLs").is_some_and(|value| value == "true");
    let body = client.body(response, &endpoint).await?;
    if !status.is_success() {
        return Err(client.response_error(status, &body));
    }
    let invalid = |why| ConsulError::InvalidResponse { path: format!("/{}", endpoint.path().join("/")), why };
    let filter = if let Endpoint::Service { filter, .. } = &endpoint { filter } else { "" };
    let mut instances = parse_with_problems(&body, filter).map_err(invalid)?;
    instances.retain(|(instance, _)| name.matches(instance));
    Ok(Matches { instances, is_filtered })
}

fn describe(permission: &Permission) -> String {
    match permission {
        Permission::Node(name) if name.is_empty() => "node:read for all nodes".to_owned(),
        Permission::Service(name) if name.is_empty() => "service:read for all services".to_owned(),
        _ => permission.to_string(),
    }
}
