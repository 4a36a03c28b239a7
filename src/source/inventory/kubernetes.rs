//! Lists and watches the services of one Kubernetes namespace.
//!
//! A poll lists the objects, and its watch follows them from that resource version. Whenever a watch stops, the next
//! poll relists and replaces all objects, so no deletion is missed after `410 Gone`, a restore or a stalled connection.
//! For these few requests, the `kube` crate would add the types of the whole API, a second HTTP client without our
//! proxy and TLS rules, and credential programs without a guardian.

mod access;
mod collection;
mod credential;
mod kubeconfig;
mod last_good;
mod objects;
mod yaml;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use serde::de::IgnoredAny;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::DropGuard;

use self::access::ClientConfig;
use self::collection::Collection;
use self::credential::CredentialCache;
use self::objects::{Change, Objects, SERVICE_LABEL};
use super::client::{Client, retry_deadline};
use super::lister::{Failure, Host, InstanceList, Lister, PollResult, with_timeout};
use super::settings;

/// The lister for one Kubernetes namespace.
pub(super) struct Kubernetes {
    settings: settings::Kubernetes,
    timeout: Duration,
    host: Arc<dyn Host>,
    credentials: CredentialCache,
    /// Whether a poll has found slices, which proves that the namespace name is correct.
    has_seen_slices: AtomicBool,
}

/// A local cache of the Kubernetes objects from one poll, kept current by their watches.
struct ObjectCache {
    settings: settings::Kubernetes,
    client: Arc<Client>,
    timeout: Duration,
    namespace: String,
    objects: Objects,
    /// The services for which `look_up_ports` last ran.
    checked_services: BTreeSet<String>,
    changes: SelectAll<BoxStream<'static, Result<Change, Failure>>>,
}

impl Kubernetes {
    pub(super) fn new(settings: settings::Kubernetes, timeout: Duration, host: Arc<dyn Host>) -> Self {
        Self { settings, timeout, host, credentials: CredentialCache::default(), has_seen_slices: false.into() }
    }

    async fn poll(&self, last_watch: Option<DropGuard>) -> Result<PollResult, Failure> {
        let (client, namespace, file_error) = self.connect().await?;
        drop(last_watch);
        let cache = with_timeout(self.timeout, &client.name, self.load_cache(&client, namespace)).await;
        let cache = cache.map_err(|failure| match file_error {
            Some(error) => failure.with_advice(&format!("using the last good credentials: {error}")),
            None => failure,
        })?;
        let (list, cache) = cache.instance_list().await?;
        let watch = stream::try_unfold(cache, |mut cache| async {
            cache.apply_next_changes().await?;
            let client = Arc::clone(&cache.client);
            with_timeout(cache.timeout, &client.name, cache.look_up_ports(Instant::now())).await?;
            cache.instance_list().await.map(Some)
        });
        Ok(PollResult { list, watch: Some(watch.boxed()) })
    }

    /// Returns a client with the current credentials, the namespace, and [`ClientConfig::file_error`].
    async fn connect(&self) -> Result<(Arc<Client>, String, Option<String>), Failure> {
        let environment = self.host.environment().await?;
        let settings = self.settings.clone();
        let shared_environment = Arc::clone(&environment);
        let mut config =
            runtime::spawn_blocking(move || ClientConfig::discover(&settings, &*shared_environment)).await?;
        if let Some(plugin) = config.plugin.take() {
            self.credentials.get(plugin, &*environment).await?.add_to(&mut config);
        }
        let ClientConfig { mut connection, authorization, namespace, file_error, .. } = config;
        connection.headers.extend(authorization.map(|value| ("authorization", value)));
        let client = Client::new("Kubernetes", connection, environment).await?;
        Ok((Arc::new(client), namespace.unwrap_or_else(|| "default".to_owned()), file_error))
    }

    async fn load_cache(&self, client: &Arc<Client>, namespace: String) -> Result<ObjectCache, Failure> {
        let mut objects = Objects::default();
        let mut changes = SelectAll::new();
        let deadline = retry_deadline(self.timeout);
        let lists_nodes = self.settings.node_address.is_some();
        // The selector chooses services. Their slices inherit their labels, so listing pods needs no access to
        // services.
        let selector = self.settings.label_selector.as_deref();
        let slices = slices(client, &namespace, selector.filter(|_| !lists_nodes).or(Some(SERVICE_LABEL)));
        changes.push(slices.list(&mut objects.slices, deadline).await?.map_ok(Change::Slice).boxed());
        if objects.slices.is_empty() {
            self.require_namespace(client, &namespace, deadline).await?;
        } else {
            self.has_seen_slices.store(true, Ordering::Relaxed);
        }
        if lists_nodes {
            let services = services(client, &namespace, selector);
            changes.push(services.list(&mut objects.services, deadline).await?.map_ok(Change::Service).boxed());
            let nodes = Collection::new(client, &["api", "v1", "nodes"], None);
            changes.push(nodes.list(&mut objects.nodes, deadline).await?.map_ok(Change::Node).boxed());
        }
        let mut cache = ObjectCache {
            settings: self.settings.clone(),
            client: Arc::clone(client),
            timeout: self.timeout,
            namespace,
            objects,
            checked_services: BTreeSet::new(),
            changes,
        };
        cache.look_up_ports(deadline).await?;
        Ok(cache)
    }

    /// Fails unless the namespace is known to exist. The server returns an empty list for a nonexistent namespace.
    async fn require_namespace(
        &self,
        client: &Arc<Client>,
        namespace: &str,
        retry_deadline: Instant,
    ) -> Result<(), Failure> {
        let failure = match client.send_with_retries(&["api", "v1", "namespaces", namespace], &[], retry_deadline).await
        {
            Ok(response) => return client.json(response).await.map(|IgnoredAny| ()),
            Err(failure) => failure,
        };
        match failure.status {
            Some(403) if self.has_seen_slices.load(Ordering::Relaxed) => Ok(()),
            // The selector may have hidden all slices.
            Some(403) if slices(client, namespace, None).has_objects(retry_deadline).await? => Ok(()),
            Some(403) => Err(failure.with_advice("no services found: check `namespace`, and allow `get` on it")),
            Some(404) => Err(failure.with_advice("check `namespace`")),
            _ => Err(failure),
        }
    }
}

fn slices(client: &Arc<Client>, namespace: &str, selector: Option<&str>) -> Collection {
    Collection::new(client, &["apis", "discovery.k8s.io", "v1", "namespaces", namespace, "endpointslices"], selector)
}

fn services(client: &Arc<Client>, namespace: &str, selector: Option<&str>) -> Collection {
    Collection::new(client, &["api", "v1", "namespaces", namespace, "services"], selector)
}

impl Lister for Kubernetes {
    fn address(&self) -> String {
        self.settings.address.as_ref().map_or_else(|| "kubernetes".to_owned(), |it| without_credentials(it.expose()))
    }

    fn list(&self, last_watch: Option<DropGuard>) -> BoxFuture<'_, Result<PollResult, Failure>> {
        Box::pin(async {
            match self.poll(last_watch).await {
                // A credential can expire earlier than its plugin reported.
                Err(failure) if failure.status == Some(401) && self.credentials.clear() => self.poll(None).await,
                result => result,
            }
        })
    }
}

impl ObjectCache {
    /// Lists the Service objects if the endpoint slices do not show whether a service has ports. The RBAC permission
    /// for this is optional.
    async fn look_up_ports(&mut self, retry_deadline: Instant) -> Result<(), Failure> {
        let unresolved_services = self.objects.services_with_unknown_ports();
        if self.settings.node_address.is_some() || unresolved_services == self.checked_services {
            return Ok(());
        }
        self.checked_services = unresolved_services;
        self.objects.services.clear();
        match services(&self.client, &self.namespace, None).list(&mut self.objects.services, retry_deadline).await {
            Err(failure) if !matches!(failure.status, Some(403 | 404)) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Waits for a relevant change, and applies it together with related ones.
    async fn apply_next_changes(&mut self) -> Result<(), Failure> {
        let mut batch_window = loop {
            if let Some(batch_window) = self.apply_next().await? {
                break batch_window;
            }
        };
        let first_change_at = Instant::now();
        while let Ok(next_window) = timeout_at(first_change_at + batch_window, self.apply_next()).await {
            batch_window = batch_window.max(next_window?.unwrap_or_default());
        }
        Ok(())
    }

    async fn apply_next(&mut self) -> Result<Option<Duration>, Failure> {
        let change = self.changes.try_next().await?.ok_or_else(|| Failure::new("the watch was closed"))?;
        Ok(self.objects.apply(change))
    }

    async fn instance_list(self) -> Result<(InstanceList, Self), Failure> {
        runtime::spawn_blocking(move || Ok((self.objects.instance_list(&self.settings, &self.namespace)?, self))).await
    }
}
