//! The requests to Nomad. The capability `read-job` is enough for all of them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_cluster::collections::Collect as _;
use reqwest::Response;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, timeout};

use super::budget::{ConnectionBudget, Requirements};
use super::shared_checks::{AllocationSpec, CheckOwner};
use crate::inventory::client::{Client, Connection, basic_auth_header, nullable};
use crate::inventory::lister::{Failure, PollEnvironment};
use crate::inventory::settings::{Nomad, TOKEN_VARIABLE, Tls};

/// The concurrent requests of one poll or watch. All inventories together are limited by their [`ConnectionBudget`].
pub(super) const REQUESTS_MAX: usize = 8;
/// The wait time of a blocking query, and its client-side timeout.
const BLOCKING_WAIT: &str = "30s";
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(40);
/// How often a watch reads the index while the budget has no room for its blocking query.
const INDEX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a Nomad client to report the checks of one allocation.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client is not queried after a timeout, because each such request occupies a connection of the server.
pub(super) const UNRESPONSIVE_BACKOFF: Duration = Duration::from_secs(10);

/// A client for one namespace.
pub(super) struct Api {
    /// Only blocking queries use this client's own connections.
    client: Client,
    budget: Arc<ConnectionBudget>,
    requirements: Requirements,
    settings: Nomad,
    environment: Arc<dyn PollEnvironment>,
    pub(super) namespace: String,
    region: Option<String>,
}

/// The result of querying a Nomad client for the checks of an allocation.
pub(super) enum ChecksResponse {
    Checks(Vec<Check>),
    Unavailable,
    TimedOut,
}

/// The registrations and allocations from the Nomad servers.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The catalog includes at least the registrations up to this index.
    pub(super) index: u64,
    pub(super) registrations: Vec<Registration>,
    /// The allocations, by ID.
    pub(super) allocations: BTreeMap<String, Allocation>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Registration {
    #[serde(rename = "ID")]
    pub(super) id: String,
    pub(super) service_name: String,
    #[serde(rename = "NodeID")]
    pub(super) node: String,
    pub(super) datacenter: String,
    #[serde(rename = "JobID")]
    pub(super) job: String,
    #[serde(rename = "AllocID")]
    pub(super) allocation: String,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) tags: Vec<String>,
    pub(super) address: String,
    pub(super) port: u16,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Allocation {
    #[serde(rename = "ID")]
    pub(super) id: String,
    pub(super) client_status: ClientStatus,
    #[serde(default)]
    pub(super) job_type: String,
    #[serde(default)]
    pub(super) job_version: u64,
    pub(super) deployment_status: Option<DeploymentStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ClientStatus {
    Pending,
    Running,
    /// The allocation's client is disconnected, and may reconnect.
    Unknown,
    /// `complete`, `failed` or `lost`.
    #[serde(other)]
    Ended,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DeploymentStatus {
    pub(super) healthy: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Check {
    /// The service name as written in the job, which may contain variables.
    pub(super) service: String,
    /// Empty for a group service.
    #[serde(default)]
    pub(super) task: String,
    pub(super) status: String,
    #[serde(default, rename = "Check")]
    pub(super) name: String,
    /// The other services with this check. They are looked up only while a check of the allocation does not pass.
    #[serde(skip)]
    pub(super) other_owners: Vec<CheckOwner>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Namespace {
    #[serde(deserialize_with = "nullable")]
    services: Vec<Service>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    service_name: String,
}

impl Api {
    /// Creates a client. Omitted settings default to the Nomad CLI's environment variables.
    pub(super) async fn new(settings: &Nomad, environment: Arc<dyn PollEnvironment>) -> Result<Self, Failure> {
        let namespace = settings.namespace.clone().or_else(|| environment.variable("NOMAD_NAMESPACE"));
        let namespace = namespace.unwrap_or_else(|| "default".to_owned());
        if namespace == "*" {
            return Err(Failure::new("NOMAD_NAMESPACE is \"*\"").with_advice("set `namespace` to one namespace"));
        }
        let region = settings.region.clone().or_else(|| environment.variable("NOMAD_REGION"));
        let connection = Connection { max_idle: Some(0), ..connection(settings, &*environment) };
        let budget = ConnectionBudget::for_address(&connection.address);
        let requirements = Requirements { tls: connection.tls.clone(), opened_since: Instant::now() };
        let client = Client::new("Nomad", connection, Arc::clone(&environment)).await?;
        Ok(Self { client, budget, requirements, settings: settings.clone(), environment, namespace, region })
    }

    /// Returns the server's name for messages.
    pub(super) fn name(&self) -> &str {
        &self.client.name
    }

    /// Fails if the namespace does not exist. All other requests would return empty lists.
    pub(super) async fn require_namespace(&self) -> Result<(), Failure> {
        match self.get(&["v1", "namespace", &self.namespace], &[]).await {
            Ok(IgnoredAny) => Ok(()),
            Err(failure) if failure.status == Some(404) => Err(failure.with_advice("check `namespace`")),
            Err(failure) => Err(failure),
        }
    }

    pub(super) async fn catalog(&self) -> Result<Catalog, Failure> {
        let (index, namespaces) = self.request(|client| self.services(client, &[])).await?;
        let services: Vec<Service> = namespaces.into_iter().flat_map(|it| it.services).collect();
        let requests = stream::iter(services).map(|service| self.registrations(service));
        let registrations = requests.buffer_unordered(REQUESTS_MAX).try_concat().await?;
        // These come last, so that they include the allocation of each registration.
        let allocations: Vec<Allocation> = self.get(&["v1", "allocations"], &[("task_states", "false")]).await?;
        Ok(Catalog {
            index,
            registrations,
            allocations: allocations.into_iter().map(|it| (it.id.clone(), it)).collect_map(),
        })
    }

    /// Runs a blocking query for registration changes after `known_index`, and returns the current index.
    ///
    /// Do not cancel this: an abandoned query counts toward Nomad's per-client connection limit until its wait time
    /// expires.
    pub(super) async fn next_index(&self, known_index: u64) -> Result<u64, Failure> {
        let query = async {
            if let Some(_permit) = self.budget.reserve_blocking() {
                self.services(self.client.clone(), &[("index", &known_index.to_string()), ("wait", BLOCKING_WAIT)])
                    .await
            } else {
                sleep(INDEX_POLL_INTERVAL).await;
                self.request(|client| self.services(client, &[])).await
            }
        };
        let timeout_error = |_| Failure::new(format_args!("a blocking query to {} timed out", self.name()));
        Ok(timeout(BLOCKING_TIMEOUT, query).await.map_err(timeout_error)??.0)
    }

    /// Queries a client for the checks of an allocation. Waiting for a connection does not count toward `max_wait`.
    pub(super) async fn checks(
        &self,
        node: &str,
        allocation: &str,
        max_wait: Duration,
    ) -> Result<ChecksResponse, Failure> {
        let mut backoff_until = self.budget.lock_node(node).await;
        if backoff_until.is_some_and(|until| Instant::now() < until) {
            return Ok(ChecksResponse::Unavailable);
        }
        let path = ["v1", "client", "allocation", allocation, "checks"];
        let request = |client| async {
            let checks = self.read::<Option<BTreeMap<String, Check>>>(client, &path, &[]);
            Ok(timeout(max_wait.min(CLIENT_TIMEOUT), checks).await.ok())
        };
        match self.request(request).await? {
            Some(Ok(checks)) => Ok(ChecksResponse::Checks(checks.unwrap_or_default().into_values().collect())),
            Some(Err(failure)) if matches!(failure.status, Some(401 | 403 | 429)) => Err(failure),
            Some(Err(_)) => Ok(ChecksResponse::Unavailable),
            None => {
                // An inventory with a shorter timeout must not pause the client for the others.
                *backoff_until = (max_wait >= CLIENT_TIMEOUT).then(|| Instant::now() + UNRESPONSIVE_BACKOFF);
                Ok(ChecksResponse::TimedOut)
            }
        }
    }

    /// Reads an allocation's job. Returns `None` if the allocation is gone, or a proxy does not allow the request.
    pub(super) async fn allocation_spec(&self, allocation: &str) -> Result<Option<AllocationSpec>, Failure> {
        match self.get(&["v1", "allocation", allocation], &[]).await {
            Err(failure) if matches!(failure.status, Some(403 | 404)) => Ok(None),
            result => result,
        }
    }

    /// Returns the index of the registrations, and the service names.
    async fn services(&self, client: Client, query: &[(&str, &str)]) -> Result<(u64, Vec<Namespace>), Failure> {
        let response = self.send(&client, &["v1", "services"], query).await?;
        Ok((self.index(&response)?, client.json(response).await?))
    }

    async fn registrations(&self, service: Service) -> Result<Vec<Registration>, Failure> {
        self.get(&["v1", "service", &service.service_name], &[]).await
    }

    async fn get<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> Result<T, Failure> {
        self.request(|client| self.read(client, path, query)).await
    }

    /// Runs a request on one of the shared connections.
    async fn request<T, R: Future<Output = Result<T, Failure>>>(
        &self,
        request: impl FnOnce(Client) -> R,
    ) -> Result<T, Failure> {
        self.budget.request(&self.requirements, self.open_pool(), |pool| request(self.client.with_pool(pool))).await
    }

    fn open_pool(&self) -> BoxFuture<'_, Result<reqwest::Client, Failure>> {
        Box::pin(async {
            let connection = Connection { max_idle: Some(1), ..connection(&self.settings, &*self.environment) };
            Ok(Client::new("Nomad", connection, Arc::clone(&self.environment)).await?.into_pool())
        })
    }

    async fn read<T: DeserializeOwned + Send + 'static>(
        &self,
        client: Client,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> Result<T, Failure> {
        client.json(self.send(&client, path, query).await?).await
    }

    async fn send(&self, client: &Client, path: &[&str], extra_params: &[(&str, &str)]) -> Result<Response, Failure> {
        let mut query = vec![("namespace", self.namespace.as_str())];
        query.extend(self.region.as_deref().map(|region| ("region", region)));
        query.extend(extra_params);
        client.send(path, &query).await.map_err(|failure| match failure.status {
            Some(403) => {
                failure.with_advice(&format!("the token needs `read-job` in the namespace {:?}", self.namespace))
            }
            _ => failure,
        })
    }

    fn index(&self, response: &Response) -> Result<u64, Failure> {
        let index = response.headers().get("x-nomad-index").and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        // A query with the index 0 does not block.
        Ok(index.ok_or_else(|| self.client.invalid_response("the header X-Nomad-Index is missing"))?.max(1))
    }
}

fn connection(settings: &Nomad, environment: &dyn PollEnvironment) -> Connection {
    let variable = |name| environment.variable(name);
    let path = |name| variable(name).map(PathBuf::from);
    let mut tls = settings.tls.clone();
    if tls.ca_cert.is_none() && tls.ca_path.is_none() {
        tls.ca_cert = path("NOMAD_CACERT");
        tls.ca_path = path("NOMAD_CAPATH");
    }
    let skips_verify =
        variable("NOMAD_SKIP_VERIFY").is_some_and(|it| ["1", "t", "true"].contains(&&*it.to_lowercase()));
    let tls = Tls {
        verify: tls.verify.or(Some(!skips_verify)),
        cert: tls.cert.or_else(|| path("NOMAD_CLIENT_CERT")),
        key: tls.key.or_else(|| path("NOMAD_CLIENT_KEY")),
        server_name: tls.server_name.or_else(|| variable("NOMAD_TLS_SERVER_NAME")),
        ..tls
    };
    let token = variable(TOKEN_VARIABLE).or_else(|| variable("NOMAD_TOKEN")).map(|token| ("x-nomad-token", token));
    let basic_auth = variable("NOMAD_HTTP_AUTH").map(|it| if it.contains(':') { it } else { it + ":" });
    let headers = token.into_iter().chain(basic_auth.map(|it| ("authorization", basic_auth_header(&it)))).collect();
    let address = settings.address.as_ref().map(|it| it.expose().to_owned()).or_else(|| variable("NOMAD_ADDR"));
    let address = address.unwrap_or_else(|| "http://127.0.0.1:4646".to_owned());
    Connection { address, tls, headers, limits_connections: true, ..Connection::default() }
}
