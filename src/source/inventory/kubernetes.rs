//! Lists and watches the services of one Kubernetes namespace.
//!
//! A poll lists the objects, and its watch follows them from that version on. Whatever ends a watch, the next poll lists
//! again and replaces all objects. So no deletion is missed after `410 Gone`, a restore or a silent connection.

mod access;
mod collection;
mod credential;
mod kubeconfig;
mod objects;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_base::secret::without_credentials;
use serde::de::IgnoredAny;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::DropGuard;

use self::access::Access;
use self::collection::Collection;
use self::credential::Credentials;
use self::objects::{Change, Objects, SERVICE_LABEL};
use super::client::Client;
use super::lister::{Answer, Failure, Host, Listed, Lister, blocking, within};
use super::settings;

/// One namespace.
pub(super) struct Kubernetes {
    settings: settings::Kubernetes,
    timeout: Duration,
    host: Arc<dyn Host>,
    credentials: Credentials,
    /// A poll has found slices, so the name of the namespace is right.
    has_seen_slices: AtomicBool,
}

/// The objects of a poll, and their changes since.
struct Mirror {
    settings: settings::Kubernetes,
    namespace: String,
    objects: Objects,
    changes: SelectAll<BoxStream<'static, Result<Change, Failure>>>,
}

impl Kubernetes {
    pub(super) fn new(settings: settings::Kubernetes, timeout: Duration, host: Arc<dyn Host>) -> Self {
        Self { settings, timeout, host, credentials: Credentials::default(), has_seen_slices: false.into() }
    }

    async fn poll(&self, last_watch: Option<DropGuard>) -> Result<Listed, Failure> {
        let (client, namespace) = self.connect().await?;
        drop(last_watch);
        let mirror = within(self.timeout, &client.name, self.read(&client, namespace)).await?;
        let (answer, mirror) = mirror.answer().await?;
        let watch = stream::try_unfold(mirror, |mut mirror| async {
            mirror.apply_next_changes().await?;
            mirror.answer().await.map(Some)
        });
        Ok(Listed { answer, watch: Some(watch.boxed()) })
    }

    /// Returns a client with the present credentials, and the namespace.
    async fn connect(&self) -> Result<(Arc<Client>, String), Failure> {
        let environment = self.host.environment().await?;
        let settings = self.settings.clone();
        let variables = Arc::clone(&environment);
        let mut access = blocking(move || Access::find(&settings, &*variables)).await?;
        if let Some(program) = access.program.take() {
            self.credentials.get(program, &*environment).await?.add_to(&mut access);
        }
        let Access { mut connection, authorization, namespace, .. } = access;
        connection.headers.extend(authorization.map(|value| ("authorization", value)));
        let client = Client::new("Kubernetes", connection, environment).await?;
        Ok((Arc::new(client), namespace.unwrap_or_else(|| "default".to_owned())))
    }

    async fn read(&self, client: &Arc<Client>, namespace: String) -> Result<Mirror, Failure> {
        let mut objects = Objects::default();
        let mut changes = SelectAll::new();
        let slices = ["apis", "discovery.k8s.io", "v1", "namespaces", &namespace, "endpointslices"];
        let slices = Collection::new(client, &slices, Some(SERVICE_LABEL));
        changes.push(slices.list(&mut objects.slices).await?.map_ok(Change::Slice).boxed());
        if objects.slices.is_empty() {
            self.require_namespace(client, &namespace).await?;
        } else {
            self.has_seen_slices.store(true, Ordering::Relaxed);
        }
        if self.settings.node_address.is_some() {
            let services = Collection::new(client, &["api", "v1", "namespaces", &namespace, "services"], None);
            changes.push(services.list(&mut objects.services).await?.map_ok(Change::Service).boxed());
            let nodes = Collection::new(client, &["api", "v1", "nodes"], None);
            changes.push(nodes.list(&mut objects.nodes).await?.map_ok(Change::Node).boxed());
        }
        Ok(Mirror { settings: self.settings.clone(), namespace, objects, changes })
    }

    /// Fails unless the namespace is known to exist. The server gives an empty list for any other.
    async fn require_namespace(&self, client: &Client, namespace: &str) -> Result<(), Failure> {
        let Err(failure) = client.get::<IgnoredAny>(&["api", "v1", "namespaces", namespace], &[]).await else {
            return Ok(());
        };
        match failure.status {
            Some(403) if self.has_seen_slices.load(Ordering::Relaxed) => Ok(()),
            Some(403) => Err(failure.advising("it lists no services: check `namespace`, and allow `get` on it")),
            Some(404) => Err(failure.advising("check `namespace`")),
            _ => Err(failure),
        }
    }
}

impl Lister for Kubernetes {
    fn address(&self) -> String {
        self.settings.address.as_ref().map_or_else(|| "kubernetes".to_owned(), |it| without_credentials(it.expose()))
    }

    fn list(&self, last_watch: Option<DropGuard>) -> BoxFuture<'_, Result<Listed, Failure>> {
        Box::pin(async {
            match self.poll(last_watch).await {
                // A credential can end before the time that its program has named.
                Err(failure) if failure.status == Some(401) && self.credentials.forget() => self.poll(None).await,
                result => result,
            }
        })
    }
}

impl Mirror {
    /// Waits for a change that matters, and applies it with those that belong to it.
    async fn apply_next_changes(&mut self) -> Result<(), Failure> {
        let mut wait = loop {
            if let Some(wait) = self.apply_next().await? {
                break wait;
            }
        };
        let first = Instant::now();
        while let Ok(next) = timeout_at(first + wait, self.apply_next()).await {
            wait = wait.max(next?.unwrap_or_default());
        }
        Ok(())
    }

    async fn apply_next(&mut self) -> Result<Option<Duration>, Failure> {
        let change = self.changes.try_next().await?.ok_or_else(|| Failure::new("the watch has ended"))?;
        Ok(self.objects.apply(change))
    }

    async fn answer(self) -> Result<(Answer, Self), Failure> {
        blocking(move || Ok((self.objects.answer(&self.settings, &self.namespace)?, self))).await
    }
}
