//! The relevant fields of Kubernetes objects, and their conversion to instances. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Instance, PodEndpoint};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::inventory::client::nullable;
use crate::inventory::lister::{Failure, InstanceList, SkippedEntry, status};
use crate::inventory::settings::Kubernetes;

/// The label that identifies a slice's service.
pub(super) const SERVICE_LABEL: &str = "kubernetes.io/service-name";
const MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// The controller that builds slices from the pods that a service selects.
const POD_CONTROLLER: &str = "endpointslice-controller.k8s.io";
const CONTROLLERS: [&str; 2] = [POD_CONTROLLER, "endpointslicemirroring-controller.k8s.io"];
const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const SCALE_DOWN_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// Changes within this window are batched, because an endpoint that moves changes two slices.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// How long to wait for a deleted slice to be recreated. The controller waits one second before it does so.
const RECREATION_WAIT: Duration = Duration::from_secs(2);

/// The objects by their names. Services and nodes are watched only for node ports.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) slices: BTreeMap<String, Slice>,
    pub(super) services: BTreeMap<String, Service>,
    pub(super) nodes: BTreeMap<String, Node>,
}

pub(super) enum Change {
    Slice(Event<Slice>),
    Service(Event<Service>),
    Node(Event<Node>),
}

pub(super) enum Event<T> {
    Set(T),
    Deleted(T),
}

pub(super) trait Object: DeserializeOwned + PartialEq + Send + 'static {
    fn name(&self) -> &str;
}

impl Objects {
    /// Applies a change. Returns how long to wait for related changes, or `None` if nothing relevant changed.
    pub(super) fn apply(&mut self, change: Change) -> Option<Duration> {
        let may_be_recreated = matches!(&change, Change::Slice(Event::Deleted(slice)) if slice.may_be_recreated());
        let has_changed = match change {
            Change::Slice(event) => event.apply(&mut self.slices),
            Change::Service(event) => event.apply(&mut self.services),
            Change::Node(event) => event.apply(&mut self.nodes),
        };
        has_changed.then_some(if may_be_recreated { RECREATION_WAIT } else { BATCH_WINDOW })
    }

    pub(super) fn instance_list(&self, settings: &Kubernetes, namespace: &str) -> Result<InstanceList, Failure> {
        let mut collector =
            InstanceCollector { namespace, port_name: settings.port.as_deref(), ..InstanceCollector::default() };
        match settings.node_address {
            Some(kind) => self.add_nodes(kind, &mut collector)?,
            None => self.add_pods(&mut collector)?,
        }
        let mut list = collector.into_result()?;
        let is_empty = if settings.node_address.is_some() { self.services.is_empty() } else { self.slices.is_empty() };
        if is_empty && let Some(selector) = &settings.label_selector {
            list.warnings.push(format!(
                "`label_selector` {selector:?} matches no service (it tests the labels of services, not of pods or nodes)"
            ));
        }
        Ok(list)
    }

    /// The headless services that either have no ports, or have only pods that lack their named target ports.
    pub(super) fn services_with_unknown_ports(&self) -> BTreeSet<String> {
        let services_with_ports = self.services_with_implied_ports();
        let slices = self.slices.values().filter(|slice| slice.is_built_from_pods() && !slice.endpoints.is_empty());
        slices
            .filter_map(Slice::service)
            .filter(|name| !services_with_ports.contains(name))
            .map(str::to_owned)
            .collect_set()
    }

    fn services_with_implied_ports(&self) -> BTreeSet<&str> {
        self.slices.values().filter(|slice| slice.implies_ports()).filter_map(Slice::service).collect_set()
    }

    fn add_pods(&self, collector: &mut InstanceCollector<'_>) -> Result<(), Failure> {
        let no_port = [PortSpec::default()];
        let services_with_ports = self.services_with_implied_ports();
        for slice in self.slices.values() {
            let Some(service) = slice.service() else { continue };
            let declares_ports = self.services.get(service).is_some_and(|it| !it.spec.ports.is_empty());
            let needs_port = services_with_ports.contains(service) || (slice.is_built_from_pods() && declares_ports);
            let ports = if slice.ports.is_empty() { &no_port[..] } else { &slice.ports };
            for endpoint in &slice.endpoints {
                let Some(address) = endpoint.addresses.first() else { continue };
                let backend = Backend {
                    service,
                    address,
                    node: &endpoint.node_name,
                    is_ready: endpoint.is_ready(),
                    can_fail: endpoint.conditions.terminating != Some(true),
                    endpoints: &[endpoint],
                };
                for port in ports {
                    if port.number == 0 && needs_port {
                        let entry =
                            format!("endpoint {} of service {service}", endpoint.pod().as_ref().unwrap_or(address));
                        collector.skip(entry, "it does not have the service's target port".to_owned());
                    } else {
                        collector.add(&backend, port, port.number)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds each node for each node port, with its address of the type `kind`.
    fn add_nodes(&self, kind: &str, collector: &mut InstanceCollector<'_>) -> Result<(), Failure> {
        if !self.nodes.is_empty() && self.nodes.values().all(|node| node.address(kind, false).is_none()) {
            return Err(Failure::new(format_args!("no node has an {kind}")).with_advice("check `node_address`"));
        }
        let mut endpoints_by_node = BTreeMap::<_, Vec<&Endpoint>>::new();
        for slice in self.slices.values() {
            let Some(service) = slice.service() else { continue };
            for endpoint in &slice.endpoints {
                for port in &slice.ports {
                    endpoints_by_node.entry((service, &endpoint.node_name, &port.name)).or_default().push(endpoint);
                }
            }
        }
        for (service, Service { spec, .. }) in &self.services {
            let ports: Vec<&PortSpec> = spec.ports.iter().filter(|port| port.node_port != 0).collect();
            if ports.is_empty() {
                collector.skip(format!("service {service}"), "it has no node port".to_owned());
                continue;
            }
            for (name, node) in &self.nodes {
                if node.is_excluded() {
                    collector.skip(format!("node {name}"), format!("it has the label {EXCLUDED_LABEL}"));
                } else if let Some(address) =
                    node.address(kind, spec.ip_families.first().is_some_and(|it| it == "IPv6"))
                {
                    let is_local = spec.external_traffic_policy == "Local";
                    for port in &ports {
                        let local_endpoints =
                            endpoints_by_node.get(&(service.as_str(), name, &port.name)).filter(|_| is_local);
                        let endpoints = local_endpoints.map_or_default(Vec::as_slice);
                        let can_forward = !is_local || endpoints.iter().any(|it| it.is_ready());
                        let backend = Backend {
                            service,
                            address,
                            node: name,
                            is_ready: node.is_ready() && !node.is_being_deleted() && can_forward,
                            can_fail: false,
                            endpoints,
                        };
                        collector.add(&backend, port, port.node_port)?;
                    }
                } else {
                    collector.skip(format!("node {name}"), format!("it has no {kind}"));
                }
            }
        }
        Ok(())
    }
}

impl<T: Object> Event<T> {
    /// Applies the event to the cached objects, and returns whether they changed.
    fn apply(self, objects: &mut BTreeMap<String, T>) -> bool {
        match self {
            Self::Deleted(object) => objects.remove(object.name()).is_some(),
            Self::Set(object) => {
                let has_changed = objects.get(object.name()) != Some(&object);
                objects.insert(object.name().to_owned(), object);
                has_changed
            }
        }
    }
}

/// A pod or node that receives a service's traffic.
struct Backend<'a> {
    service: &'a str,
    address: &'a str,
    node: &'a str,
    is_ready: bool,
    /// Whether it is failing while it is not ready. A node is not, because it may only have lost its last local pod.
    can_fail: bool,
    /// The endpoints that the backend depends on. Empty for a node that forwards to the whole cluster.
    endpoints: &'a [&'a Endpoint],
}

/// Collects instances.
#[derive(Default)]
struct InstanceCollector<'a> {
    namespace: &'a str,
    port_name: Option<&'a str>,
    instances_by_id: BTreeMap<String, Instance>,
    pods: BTreeSet<PodEndpoint>,
    never_failing: BTreeSet<String>,
    skipped: BTreeSet<SkippedEntry>,
    /// The services that have a port with another name.
    services_with_other_ports: BTreeSet<String>,
}

impl InstanceCollector<'_> {
    /// Adds an instance. Fails as soon as there are too many, because each port multiplies the backends.
    fn add(&mut self, backend: &Backend<'_>, port: &PortSpec, number: u16) -> Result<(), Failure> {
        if self.port_name.is_some_and(|port_name| port_name != port.name) {
            self.services_with_other_ports.insert(backend.service.to_owned());
            return Ok(());
        }
        let Backend { service, address, node, is_ready, can_fail, endpoints } = *backend;
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let id = format!("{service}-{address}-{number}-{}", protocol.to_lowercase());
        let pods = endpoints.iter().map(|it| (it.pod(), it.is_ready()));
        let pods = pods.chain(endpoints.is_empty().then_some((None, is_ready)));
        self.pods.extend(pods.map(|(pod, is_ready)| PodEndpoint { instance: id.clone(), pod, is_ready }));
        if !is_ready && !can_fail {
            self.never_failing.insert(id.clone());
        }
        // An endpoint that moves is in two slices for a moment.
        if !is_ready && self.instances_by_id.contains_key(&id) {
            return Ok(());
        }
        let instance = Instance {
            id: id.clone(),
            name: service.to_owned(),
            address: address.to_owned(),
            port: number,
            status: status(is_ready),
            meta: BTreeMap::from([
                ("port_name".to_owned(), port.name.clone()),
                ("protocol".to_owned(), protocol.to_owned()),
            ])
            .into(),
            namespace: self.namespace.to_owned(),
            node: node.to_owned(),
            ..Instance::default()
        };
        self.instances_by_id.insert(id, instance);
        InstanceList::check_count(self.instances_by_id.len())
    }

    fn into_result(mut self) -> Result<InstanceList, Failure> {
        let mut unmatched_services = std::mem::take(&mut self.services_with_other_ports);
        for instance in self.instances_by_id.values() {
            unmatched_services.remove(&instance.name);
        }
        let port_name = self.port_name.unwrap_or_default();
        for service in unmatched_services {
            self.skip(format!("service {service}"), format!("it has no port named {port_name:?}"));
        }
        let skipped = self.skipped.into_iter().collect();
        Ok(InstanceList {
            skipped,
            pods: Some(self.pods.into()),
            never_failing: self.never_failing,
            ..InstanceList::new(self.instances_by_id.into_values().collect())?
        })
    }

    fn skip(&mut self, entry: String, reason: String) {
        self.skipped.insert(SkippedEntry { entry, reason });
    }
}

#[derive(PartialEq, Deserialize)]
struct Metadata {
    name: String,
    #[serde(default, deserialize_with = "nullable")]
    labels: BTreeMap<String, String>,
    #[serde(rename = "deletionTimestamp")]
    deleted_at: Option<String>,
}

/// An `EndpointSlice`.
#[derive(PartialEq, Deserialize)]
pub(super) struct Slice {
    metadata: Metadata,
    #[serde(default, deserialize_with = "nullable")]
    ports: Vec<PortSpec>,
    #[serde(default, deserialize_with = "nullable")]
    endpoints: Vec<Endpoint>,
}

impl Slice {
    fn service(&self) -> Option<&str> {
        self.metadata.labels.get(SERVICE_LABEL).map(String::as_str).filter(|name| !name.is_empty())
    }

    fn is_built_from_pods(&self) -> bool {
        self.metadata.labels.get(MANAGER_LABEL).is_some_and(|it| it == POD_CONTROLLER)
    }

    /// Whether this slice shows that its service has ports. Only a headless service can select pods without any.
    fn implies_ports(&self) -> bool {
        let has_cluster_ip = self.is_built_from_pods() && !self.metadata.labels.contains_key(HEADLESS_LABEL);
        has_cluster_ip || self.ports.iter().any(|port| port.number != 0)
    }

    fn may_be_recreated(&self) -> bool {
        let is_managed = self.metadata.labels.get(MANAGER_LABEL).is_some_and(|it| CONTROLLERS.contains(&it.as_str()));
        is_managed && self.endpoints.iter().any(Endpoint::is_ready)
    }
}

/// A port of a slice or a service. A missing number is 0.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct PortSpec {
    #[serde(deserialize_with = "nullable")]
    name: String,
    #[serde(rename = "port", deserialize_with = "port_number")]
    number: u16,
    #[serde(rename = "nodePort")]
    node_port: u16,
    protocol: Option<String>,
}

/// Treats an out-of-range port as missing. The server accepts such a port in a slice, and it must not break the other
/// entries.
fn port_number<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    Ok(u16::try_from(nullable::<_, i64>(deserializer)?).unwrap_or_default())
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Endpoint {
    #[serde(deserialize_with = "nullable")]
    addresses: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    conditions: EndpointConditions,
    #[serde(deserialize_with = "nullable")]
    node_name: String,
    target_ref: Option<TargetRef>,
}

#[derive(PartialEq, Deserialize)]
struct TargetRef {
    kind: Option<String>,
    name: Option<String>,
}

#[derive(Default, PartialEq, Deserialize)]
struct EndpointConditions {
    ready: Option<bool>,
    terminating: Option<bool>,
}

impl Endpoint {
    fn pod(&self) -> Option<String> {
        self.target_ref.as_ref().filter(|it| it.kind.as_deref().is_none_or(|kind| kind == "Pod"))?.name.clone()
    }

    fn is_ready(&self) -> bool {
        self.conditions.ready.unwrap_or(true)
    }
}

#[derive(PartialEq, Deserialize)]
pub(super) struct Service {
    metadata: Metadata,
    #[serde(default)]
    spec: ServiceSpec,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    #[serde(deserialize_with = "nullable")]
    ports: Vec<PortSpec>,
    external_traffic_policy: String,
    ip_families: Vec<String>,
}

#[derive(PartialEq, Deserialize)]
pub(super) struct Node {
    metadata: Metadata,
    #[serde(default)]
    spec: NodeSpec,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Default, PartialEq, Deserialize)]
struct NodeSpec {
    #[serde(default, deserialize_with = "nullable")]
    taints: Vec<Taint>,
}

#[derive(PartialEq, Deserialize)]
struct Taint {
    key: String,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
    conditions: Vec<NodeCondition>,
}

#[derive(PartialEq, Deserialize)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

#[derive(PartialEq, Deserialize)]
struct NodeCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

impl Node {
    /// Returns the node's first address of this type, in the preferred family if possible.
    fn address(&self, kind: &str, prefers_ipv6: bool) -> Option<&str> {
        let addresses = self.status.addresses.iter().filter(|it| it.kind == kind).map(|it| it.address.as_str());
        addresses.min_by_key(|address| address.contains(':') != prefers_ipv6)
    }

    fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|it| it.kind == "Ready" && it.status == "True")
    }

    fn is_being_deleted(&self) -> bool {
        self.metadata.deleted_at.is_some() || self.spec.taints.iter().any(|taint| taint.key == SCALE_DOWN_TAINT)
    }

    /// Whether the node has the exclusion label. The service controller ignores the label if Go reads its value as
    /// false.
    fn is_excluded(&self) -> bool {
        let value = self.metadata.labels.get(EXCLUDED_LABEL);
        value.is_some_and(|it| !["false", "False", "FALSE", "f", "F", "0"].contains(&it.as_str()))
    }
}

impl Object for Slice {
    fn name(&self) -> &str {
        &self.metadata.name
    }
}

impl Object for Service {
    fn name(&self) -> &str {
        &self.metadata.name
    }
}

impl Object for Node {
    fn name(&self) -> &str {
        &self.metadata.name
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn an_endpoint_in_two_slices_is_one_instance() {
        let mut objects = Objects::default();
        let unready = json!([{"addresses": ["10.1.0.1"], "conditions": {"ready": false}}]);
        for (name, endpoints) in [("a", &unready), ("b", &on_first_node()), ("c", &unready), ("d", &Value::Null)] {
            assert_eq!(objects.apply(Change::Slice(Event::Set(slice(name, endpoints)))), Some(BATCH_WINDOW));
        }
        assert_eq!(listed(&objects, None).unwrap(), ["web-10.1.0.1-80-tcp passing"]);
        assert_eq!(objects.apply(Change::Slice(Event::Set(slice("a", &unready)))), None);
        assert_eq!(objects.apply(Change::Slice(Event::Deleted(slice("b", &on_first_node())))), Some(RECREATION_WAIT));
        assert_eq!(listed(&objects, None).unwrap(), ["web-10.1.0.1-80-tcp critical"]);
    }

    #[test]
    fn a_terminating_pod_never_counts_as_failing() {
        let endpoints = json!([
            {"addresses": ["10.1.0.1"], "conditions": {"ready": false}},
            {"addresses": ["10.1.0.2"], "conditions": {"ready": false, "terminating": true}},
        ]);
        let objects = Objects { slices: [("a".to_owned(), slice("a", &endpoints))].into(), ..Objects::default() };
        let list = objects.instance_list(&Kubernetes::default(), "shop").unwrap();
        assert_eq!(Vec::from_iter(list.never_failing), ["web-10.1.0.2-80-tcp"]);
    }

    #[test]
    fn a_node_passes_if_it_is_ready_and_forwards_the_traffic() {
        let mut objects = Objects::default();
        objects.apply(Change::Slice(Event::Set(slice("a", &on_first_node()))));
        for (number, ready, label) in
            [(1, "True", "a"), (2, "True", "a"), (3, "Unknown", "a"), (4, "True", EXCLUDED_LABEL)]
        {
            let addresses = [format!("fd00::{number}"), format!("10.0.0.{number}")];
            let addresses = addresses.map(|address| json!({"type": "InternalIP", "address": address}));
            let node = json!({
                "metadata": {"name": format!("n{number}"), "labels": {label: ""}},
                "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]},
            });
            objects.apply(Change::Node(Event::Set(from_value(node).unwrap())));
        }
        for (policy, second) in [("Cluster", "passing"), ("Local", "critical")] {
            let spec = json!({"ports": [{"port": 80, "nodePort": 30080}], "externalTrafficPolicy": policy});
            let service = from_value(json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();
            objects.apply(Change::Service(Event::Set(service)));
            let expected = [(1, "passing"), (2, second), (3, "critical")];
            let expected = expected.map(|(number, status)| format!("web-10.0.0.{number}-30080-tcp {status}"));
            assert_eq!(listed(&objects, Some("InternalIP")).unwrap(), expected);
            let settings = Kubernetes { node_address: Some("InternalIP"), ..Kubernetes::default() };
            let list = objects.instance_list(&settings, "shop").unwrap();
            assert!(
                list.instances.iter().all(|node| node.status == "passing" || list.never_failing.contains(&node.id))
            );
            let pods = list.pods.unwrap();
            let pods: Vec<_> = pods.iter().map(|it| it.pod.as_deref()).collect();
            assert_eq!(pods, [(policy == "Local").then_some("web-x"), None, None]);
        }
        assert!(listed(&objects, Some("ExternalIP")).is_err());
    }

    #[test]
    fn only_a_service_without_ports_has_instances_with_port_zero() {
        let without_ports = |labels: &[&str]| {
            let mut slice = Slice { ports: Vec::new(), ..slice("a", &on_first_node()) };
            slice.metadata.labels.extend(labels.iter().map(|label| ((*label).to_owned(), String::new())));
            Objects { slices: [("a".to_owned(), slice)].into(), ..Objects::default() }
        };
        assert!(listed(&without_ports(&[]), None).unwrap().is_empty());
        let service = from_value(json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}})).unwrap();
        for evidence in [Change::Slice(Event::Set(slice("b", &Value::Null))), Change::Service(Event::Set(service))] {
            let mut headless = without_ports(&[HEADLESS_LABEL]);
            assert!(headless.services_with_unknown_ports().contains("web"));
            assert_eq!(listed(&headless, None).unwrap(), ["web-10.1.0.1-0-tcp passing"]);
            headless.apply(evidence);
            assert!(listed(&headless, None).unwrap().is_empty());
        }
    }

    #[test]
    fn a_node_fails_when_it_is_being_deleted_or_its_pod_lacks_the_port() {
        let mut objects = Objects::default();
        objects.apply(Change::Slice(Event::Set(slice("a", &on_first_node()))));
        for (taint, deleted_at, port, expected) in [
            ("DeletionCandidateOfClusterAutoscaler", None, "", "passing"),
            ("ToBeDeletedByClusterAutoscaler", None, "", "critical"),
            ("other", Some("2026-01-01T00:00:00Z"), "", "critical"),
            ("other", None, "metrics", "critical"),
        ] {
            let node = json!({
                "metadata": {"name": "n1", "deletionTimestamp": deleted_at, "labels": {EXCLUDED_LABEL: "false"}},
                "spec": {"taints": [{"key": taint}]},
                "status": {
                    "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            });
            assert!(objects.apply(Change::Node(Event::Set(from_value(node).unwrap()))).is_some());
            let spec = json!({"ports": [{"name": port, "nodePort": 30080}], "externalTrafficPolicy": "Local"});
            let service = from_value(json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();
            objects.apply(Change::Service(Event::Set(service)));
            assert_eq!(listed(&objects, Some("InternalIP")).unwrap(), [format!("web-10.0.0.1-30080-tcp {expected}")]);
        }
    }

    fn on_first_node() -> Value {
        json!([{"addresses": ["10.1.0.1"], "nodeName": "n1", "targetRef": {"kind": "Pod", "name": "web-x"}}])
    }

    fn slice(name: &str, endpoints: &Value) -> Slice {
        let metadata = json!({"name": name, "labels": {SERVICE_LABEL: "web", MANAGER_LABEL: CONTROLLERS[0]}});
        from_value(json!({"metadata": metadata, "ports": [{"port": 80}], "endpoints": endpoints})).unwrap()
    }

    fn listed(objects: &Objects, node_address: Option<&'static str>) -> Result<Vec<String>, Failure> {
        let list = objects.instance_list(&Kubernetes { node_address, ..Kubernetes::default() }, "shop")?;
        Ok(list.instances.iter().map(|it| format!("{} {}", it.id, it.status)).collect())
    }
}
