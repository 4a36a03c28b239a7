//! Converts Consul's JSON responses to task inputs. Does no I/O, and fails only if a response deviates from Consul's
//! documentation.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use base64::Engine as _;
use quorate_base::plain_text::is_control;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::text::{abbreviate, one_line};
use quorate_core::definition::Instance;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::node_dump::NodeDump;
use super::request::Endpoint;
use crate::filter::HealthFilter;

/// The maximum number of characters that are quoted from a check's name, output or notes.
const QUOTED_MAX: usize = 300;

/// The parsed data of one response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// The selected and the failing instances, sorted by service name, node and ID.
    Service(Arc<Vec<Instance>>),
    /// Names and sorted tags.
    Catalog(Arc<BTreeMap<String, Vec<String>>>),
    /// A hash of the health checks of each service that has any. Node checks are under the empty name.
    Checks(Arc<BTreeMap<String, u64>>),
    /// The node list, of which only the index matters.
    Nodes,
    /// A hash of the instances of each service.
    NodeDump(Arc<NodeDump>),
    /// Keys and values. Empty if the key does not exist.
    Kv(Arc<BTreeMap<String, String>>),
    /// Whether Consul has a leader.
    Leader(bool),
}

/// Parses a response body from `endpoint`. For KV, `status` 404 means a missing key and is not an error.
pub(crate) fn parse(endpoint: &Endpoint, status: u16, body: &[u8]) -> Result<Content, String> {
    Ok(match endpoint {
        Endpoint::Service { filter, passing, weights, .. } => {
            Content::Service(Arc::new(parse_instances(body, filter, *passing, *weights)?))
        }
        Endpoint::Catalog { .. } => {
            let mut names: BTreeMap<String, Option<Vec<String>>> = json(body)?;
            names.values_mut().flatten().for_each(|tags| tags.sort_unstable());
            Content::Catalog(Arc::new(
                names.into_iter().map(|(name, tags)| (name, tags.unwrap_or_default())).collect_map(),
            ))
        }
        Endpoint::Checks(_) | Endpoint::NodeChecks(_) => Content::Checks(Arc::new(hash_checks(body)?)),
        Endpoint::Nodes(_) => Content::Nodes,
        Endpoint::NodeDump(_) => Content::NodeDump(Arc::new(NodeDump::parse(body)?)),
        Endpoint::Kv(_) if status == 404 => Content::Kv(Arc::default()),
        Endpoint::Kv(_) => Content::Kv(Arc::new(parse_kv_pairs(body)?)),
        Endpoint::Leader(_) => Content::Leader(json::<String>(body).is_ok_and(|leader| !leader.is_empty())),
    })
}

impl Content {
    /// Returns the number of entries that a task can receive from this response.
    pub(super) fn entry_count(&self) -> usize {
        match self {
            Self::Service(instances) => instances.len(),
            Self::Catalog(services) => services.len(),
            Self::Kv(entries) => entries.len(),
            Self::Checks(_) | Self::Nodes | Self::NodeDump(_) | Self::Leader(_) => 0,
        }
    }
}

fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| error.to_string())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    node: Node,
    service: Service,
    checks: Option<Vec<Check>>,
}

impl Entry {
    fn status(&self) -> &'static str {
        aggregate_status(self.checks.as_deref().unwrap_or_default())
    }

    /// Whether both the checks and the worst status satisfy the filter's conditions on the status.
    fn satisfies(&self, filter: Option<&HealthFilter>) -> bool {
        let statuses = self.checks.iter().flatten().map(|check| check.status.as_str());
        filter.is_none_or(|filter| filter.accepts(statuses) && filter.accepts([self.status()]))
    }
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Node {
    #[serde(rename = "ID")]
    id: Option<String>,
    #[serde(rename = "Node")]
    name: String,
    address: Option<String>,
    datacenter: Option<String>,
    tagged_addresses: Option<BTreeMap<String, String>>,
    meta: Option<BTreeMap<String, String>>,
    modify_index: u64,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Service")]
    name: String,
    kind: Option<String>,
    address: Option<String>,
    port: i64,
    /// Since Consul 1.22, in place of `port`.
    ports: Option<Vec<Port>>,
    tags: Option<Vec<String>>,
    meta: Option<BTreeMap<String, String>>,
    namespace: Option<String>,
    weights: Option<Weights>,
    modify_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Weights {
    passing: i64,
    warning: i64,
}

impl Default for Weights {
    fn default() -> Self {
        Self { passing: 1, warning: 1 }
    }
}

impl Weights {
    fn for_status(&self, status: &str) -> i64 {
        match status {
            "passing" => self.passing,
            "warning" => self.warning,
            _ => 0,
        }
    }
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Port {
    port: i64,
    default: bool,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Check {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    name: Option<String>,
    status: String,
    #[serde(rename = "ServiceID")]
    service_id: Option<String>,
    output: Option<String>,
    notes: Option<String>,
    modify_index: u64,
}

impl Check {
    fn is_maintenance(&self) -> bool {
        self.id == "_node_maintenance" || self.id.starts_with("_service_maintenance:")
    }

    /// Describes the check in one line, unless it is passing.
    fn problem(&self) -> Option<String> {
        let is_node_check = self.service_id.as_deref().is_none_or(str::is_empty);
        let (problem, detail) = if self.is_maintenance() {
            (format!("the {} is in maintenance", if is_node_check { "node" } else { "instance" }), &self.notes)
        } else if self.status == "passing" {
            return None;
        } else {
            let name = quote(self.name.as_deref().filter(|name| !name.is_empty()).unwrap_or(&self.id));
            let kind = if is_node_check { "node check" } else { "check" };
            (format!("{kind} \"{name}\" is {}", quote(&self.status)), &self.output)
        };
        let detail = quote(detail.as_deref().unwrap_or_default());
        Some(if detail.is_empty() { problem } else { format!("{problem}: {detail}") })
    }
}

/// Shortens text that anyone who registers a check can choose, to one line without control characters.
fn quote(text: &str) -> String {
    abbreviate(&one_line(&text.replace(is_control, " ")), QUOTED_MAX)
}

/// Parses the instances of a service that satisfy the filter, each with a description of its checks that are not
/// passing.
pub(super) fn parse_with_problems(body: &[u8], filter: &str) -> Result<Vec<(Instance, Vec<String>)>, String> {
    let filter = HealthFilter::parse(filter);
    let with_problems = |entry: Entry| {
        let problems = entry.checks.iter().flatten().filter_map(Check::problem).collect();
        (instance(entry, None), problems)
    };
    let entries: Vec<Entry> = json(body)?;
    Ok(entries.into_iter().filter(|entry| entry.satisfies(filter.as_ref())).map(with_problems).collect())
}

/// Parses the instances that a query selects, and those that only their health keeps from being selected.
fn parse_instances(body: &[u8], filter: &str, only_passing: bool, with_weights: bool) -> Result<Vec<Instance>, String> {
    let filter = HealthFilter::parse(filter);
    let can_fail = filter.as_ref().is_none_or(HealthFilter::accepts_passing);
    let convert = |entry: Entry| {
        let status = entry.status();
        if (status == "passing" || !only_passing) && entry.satisfies(filter.as_ref()) {
            Some(instance(entry, with_weights.then_some(status)))
        } else if can_fail && !matches!(status, "passing" | "maintenance") {
            Some(Instance { is_failing: true, revision: 0, ..instance(entry, with_weights.then_some("passing")) })
        } else {
            None
        }
    };
    let mut parsed: Vec<Instance> = json::<Vec<Entry>>(body)?.into_iter().filter_map(convert).collect();
    parsed.sort_by(|a, b| (&a.name, &a.node, &a.id).cmp(&(&b.name, &b.node, &b.id)));
    Ok(parsed)
}

/// Converts an entry. With `weight_status`, the instance gets the weight that it has with that status.
fn instance(entry: Entry, weight_status: Option<&str>) -> Instance {
    let revision = revision(&entry);
    let status = entry.status();
    let Entry { node, service, .. } = entry;
    let node_address = node.address.unwrap_or_default();
    let default_port = service.ports.iter().flatten().find(|it| it.default && service.port == 0);
    let port = default_port.map_or(service.port, |it| it.port);
    let mut tags = service.tags.unwrap_or_default();
    tags.sort_unstable();
    let mut meta = service.meta.unwrap_or_default();
    if let Some(status) = weight_status {
        meta.insert("weight".to_owned(), service.weights.unwrap_or_default().for_status(status).to_string());
    }
    Instance {
        status: status.to_owned(),
        id: service.id,
        name: service.name,
        kind: service.kind.unwrap_or_default(),
        address: service.address.filter(|address| !address.is_empty()).unwrap_or_else(|| node_address.clone()),
        port: u16::try_from(port).unwrap_or_default(),
        meta: meta.into(),
        tags,
        namespace: service.namespace.unwrap_or_default(),
        node: node.name,
        node_id: node.id.unwrap_or_default(),
        node_address,
        node_datacenter: node.datacenter.unwrap_or_default(),
        node_tagged_addresses: node.tagged_addresses.unwrap_or_default(),
        node_meta: node.meta.unwrap_or_default(),
        revision,
        is_failing: false,
    }
}

/// Aggregates like Consul's `AggregatedStatus`: maintenance, critical, warning or passing, or empty for an unknown
/// state.
fn aggregate_status(checks: &[Check]) -> &'static str {
    let mut worst = 0;
    for check in checks {
        if check.is_maintenance() {
            return "maintenance";
        }
        worst = worst.max(match check.status.as_str() {
            "passing" => 0,
            "warning" => 1,
            "critical" => 2,
            _ => 3,
        });
    }
    ["passing", "warning", "critical", ""][worst]
}

fn hash_checks(body: &[u8]) -> Result<BTreeMap<String, u64>, String> {
    #[derive(Deserialize, Default, Hash)]
    #[serde(rename_all = "PascalCase", default)]
    struct CheckVersion<'a> {
        #[serde(borrow)]
        service_name: Cow<'a, str>,
        #[serde(borrow)]
        node: Cow<'a, str>,
        #[serde(rename = "CheckID", borrow)]
        id: Cow<'a, str>,
        #[serde(borrow)]
        status: Cow<'a, str>,
        modify_index: u64,
    }
    let checks: Vec<CheckVersion<'_>> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let mut sums = BTreeMap::<&str, u64>::new();
    for check in &checks {
        let mut hasher = DefaultHasher::new();
        check.hash(&mut hasher);
        // A sum does not depend on the order of the checks.
        let sum = sums.entry(&check.service_name).or_default();
        *sum = sum.wrapping_add(hasher.finish());
    }
    Ok(sums.into_iter().map(|(name, sum)| (name.to_owned(), sum)).collect_map())
}

fn parse_kv_pairs(body: &[u8]) -> Result<BTreeMap<String, String>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Pair {
        key: String,
        value: Option<String>,
    }
    let entries: Vec<Pair> = json(body)?;
    let mut values = BTreeMap::new();
    for Pair { key, value } in entries {
        let bytes = base64::engine::general_purpose::STANDARD.decode(value.unwrap_or_default());
        let bytes = bytes.map_err(|error| format!("value of key {key:?}: {error}"))?;
        values.insert(key, String::from_utf8_lossy_owned(bytes));
    }
    Ok(values)
}

/// The names whose values differ.
pub(super) fn changed_names<V: PartialEq>(old: &BTreeMap<String, V>, new: &BTreeMap<String, V>) -> BTreeSet<String> {
    let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value)).map(|(name, _)| name);
    changed.chain(old.keys().filter(|name| !new.contains_key(*name))).cloned().collect_set()
}

/// Returns a hash that changes with any of Consul's data about an instance. Independent of the response text.
fn revision(entry: &Entry) -> u64 {
    let checks = entry.checks.iter().flatten();
    let checks =
        checks.map(|it| (&it.id, it.modify_index, &it.status, it.output.as_deref().unwrap_or_default())).collect_set();
    let mut hasher = DefaultHasher::new();
    (entry.node.modify_index, entry.service.modify_index, checks).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
