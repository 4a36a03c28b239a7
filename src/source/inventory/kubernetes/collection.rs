//! The Kubernetes list-and-watch protocol for one resource type: a paginated list, then a stream of events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use reqwest::Response;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep_until, timeout};

use super::objects::{Event, Object, SERVICE_LABEL};
use crate::inventory::client::{Client, nullable};
use crate::inventory::lister::Failure;
use crate::inventory::retry_after;

/// The page size.
const PAGE_SIZE: &str = "500";
/// The server closes each watch after this many seconds, which is its only reliable sign of life.
const WATCH_SECONDS: &str = "50";
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Minimum interval between watch requests.
const REOPEN_INTERVAL: Duration = Duration::from_millis(500);

/// The objects at one path.
pub(super) struct Collection {
    client: Arc<Client>,
    path: Vec<String>,
    /// A label selector. A watch reports an object that stops matching as deleted.
    selector: Option<String>,
}

#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
struct Page<T> {
    metadata: Position,
    #[serde(deserialize_with = "nullable")]
    items: Vec<T>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Position {
    resource_version: String,
    #[serde(rename = "continue", deserialize_with = "nullable")]
    next_page: String,
}

/// One line of a watch.
#[derive(Deserialize)]
struct Line<'a> {
    #[serde(rename = "type")]
    kind: String,
    #[serde(borrow)]
    object: &'a RawValue,
}

/// The fields that are read from every watch event's object.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Head {
    metadata: Position,
    /// The message of an error event.
    message: String,
    #[serde(deserialize_with = "nullable")]
    details: ErrorDetails,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ErrorDetails {
    retry_after_seconds: Option<u64>,
}

/// Reads the events after a version.
struct EventStream {
    collection: Collection,
    version: String,
    response: Option<Response>,
    reopen_at: Instant,
    buffer: Vec<u8>,
}

impl Collection {
    pub(super) fn new(client: &Arc<Client>, path: &[&str], selector: Option<&str>) -> Self {
        Self {
            client: Arc::clone(client),
            path: path.iter().map(|part| (*part).to_owned()).collect(),
            selector: selector.map(str::to_owned),
        }
    }

    /// Whether at least one object exists. Reads only the first page.
    pub(super) async fn has_objects(&self, retry_deadline: Instant) -> Result<bool, Failure> {
        let page: Page<IgnoredAny> =
            self.client.json(self.send("list", &[("limit", "1")], retry_deadline).await?).await?;
        Ok(!page.items.is_empty())
    }

    /// Inserts the current objects into the map by name, and returns the stream of subsequent events.
    pub(super) async fn list<T: Object>(
        self,
        objects: &mut BTreeMap<String, T>,
        retry_deadline: Instant,
    ) -> Result<BoxStream<'static, Result<Event<T>, Failure>>, Failure> {
        let mut position = Position::default();
        loop {
            // Without a resource version, the response never comes from a stale cache.
            let response =
                self.send("list", &[("limit", PAGE_SIZE), ("continue", &position.next_page)], retry_deadline).await?;
            let page: Page<T> = self.client.json(response).await?;
            objects.extend(page.items.into_iter().map(|object| (object.name().to_owned(), object)));
            position = page.metadata;
            if position.next_page.is_empty() {
                break;
            }
        }
        let version = position.resource_version;
        let events =
            EventStream { collection: self, version, response: None, reopen_at: Instant::now(), buffer: Vec::new() };
        Ok(stream::try_unfold(events, |mut events| async { Ok(Some((events.next().await?, events))) }).boxed())
    }

    /// Sends a request, omitting empty parameters. `verb` is the RBAC verb that it needs.
    async fn send(
        &self,
        verb: &str,
        parameters: &[(&str, &str)],
        retry_deadline: Instant,
    ) -> Result<Response, Failure> {
        let path: Vec<&str> = self.path.iter().map(String::as_str).collect();
        let mut query = parameters.to_vec();
        query.retain(|(_, value)| !value.is_empty());
        query.extend(self.selector.as_deref().map(|selector| ("labelSelector", selector)));
        self.client.send_with_retries(&path, &query, retry_deadline).await.map_err(|failure| match failure.status {
            Some(400) if self.selector.as_deref().is_some_and(|it| it != SERVICE_LABEL) => {
                failure.with_advice("check `label_selector`, which has the syntax of `kubectl get --selector`")
            }
            Some(403) => failure.with_advice(&format!("the account needs the `{verb}` permission on this resource")),
            _ => failure,
        })
    }
}

impl EventStream {
    async fn next<T: Object>(&mut self) -> Result<Event<T>, Failure> {
        let client = Arc::clone(&self.collection.client);
        let invalid = |error: serde_json::Error| client.invalid_response(&error.to_string());
        loop {
            let timeout_failure = |_| Failure::new(format_args!("{} stopped responding", client.name));
            let line = timeout(IDLE_TIMEOUT, self.next_line()).await.map_err(timeout_failure)??;
            if line.trim_ascii().is_empty() {
                continue;
            }
            let Line { kind, object } = serde_json::from_slice(&line).map_err(invalid)?;
            let Head { metadata, message, details } = serde_json::from_str(object.get()).map_err(invalid)?;
            self.version = metadata.resource_version;
            match kind.as_str() {
                "ADDED" | "MODIFIED" => return serde_json::from_str(object.get()).map(Event::Set).map_err(invalid),
                "DELETED" => return serde_json::from_str(object.get()).map(Event::Deleted).map_err(invalid),
                "BOOKMARK" => {}
                _ => {
                    let failure =
                        Failure::new(format_args!("{} terminated the watch", client.name)).with_output(&message);
                    return Err(failure.with_retry_after(details.retry_after_seconds.map(retry_after::clamp_delay)));
                }
            }
        }
    }

    /// Returns the next line, or an empty one at the end of a response. The following call reopens the watch.
    async fn next_line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut response = match self.response.take() {
            Some(response) => response,
            None => self.open().await?,
        };
        let mut scan_offset = 0;
        loop {
            if let Some(length) = self.buffer[scan_offset..].iter().position(|byte| *byte == b'\n') {
                self.response = Some(response);
                return Ok(self.buffer.drain(..=scan_offset + length).collect());
            }
            scan_offset = self.buffer.len();
            if !self.collection.client.read_chunk(&mut response, &mut self.buffer).await? {
                return Ok(std::mem::take(&mut self.buffer));
            }
        }
    }

    async fn open(&mut self) -> Result<Response, Failure> {
        sleep_until(self.reopen_at).await;
        self.reopen_at = Instant::now() + REOPEN_INTERVAL;
        let query = [
            ("watch", "true"),
            ("resourceVersion", self.version.as_str()),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
        ];
        // A rejected watch fails immediately, so that its `Retry-After` postpones the next poll too.
        self.collection.send("watch", &query, Instant::now()).await
    }
}
