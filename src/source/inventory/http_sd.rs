//! Lists targets from Prometheus HTTP service discovery, which NetBox serves through a plugin.
//!
//! Such lists are edited by hand, so an incomplete entry is skipped without affecting the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Instance;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tokio_util::sync::DropGuard;

use super::client::{Client, Connection, nullable, retry_deadline};
use super::lister::{
    Failure, Host, INSTANCES_MAX, InstanceList, Lister, PASSING, PollResult, SkippedEntry, with_timeout,
};
use super::output::scalar;
use super::settings::{self, TOKEN_VARIABLE};

/// The maximum number of targets, including duplicate and incomplete ones. An empty group counts as one.
const TARGETS_MAX: usize = 2 * INSTANCES_MAX;
/// The maximum size of all labels once each target has its own copy, as in a run's input.
const LABEL_BYTES_MAX: usize = 512 << 20;
/// The approximate memory that a label needs in addition to its text.
const LABEL_OVERHEAD: usize = 64;

type Labels = Arc<BTreeMap<String, String>>;

/// The list at one URL.
pub(super) struct HttpSd {
    pub(super) settings: settings::HttpSd,
    pub(super) timeout: Duration,
    pub(super) host: Arc<dyn Host>,
}

/// The groups in a response, or the limit that they exceed. The limits are checked while the response is parsed.
struct Groups(Result<Vec<Group>, Failure>);

#[derive(Deserialize)]
#[serde(expecting = "a group with `targets` and `labels`")]
struct Group {
    /// `None` if the key is missing. NetBox returns a `null` target for a device without a name.
    #[serde(default, alias = "Targets", deserialize_with = "present")]
    targets: Option<Vec<Option<String>>>,
    #[serde(default, alias = "Labels", deserialize_with = "scalar_labels")]
    labels: Labels,
    #[serde(flatten)]
    unknown: BTreeMap<String, Value>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Option<String>>>, D::Error> {
    nullable(deserializer).map(Some)
}

fn scalar_labels<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Labels, D::Error> {
    let labels: BTreeMap<String, Value> = nullable(deserializer)?;
    Ok(labels.into_iter().filter_map(|(key, value)| Some((key, scalar(value)?))).collect_map().into())
}

impl<'de> Deserialize<'de> for Groups {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(GroupsVisitor)
    }
}

struct GroupsVisitor;

impl<'de> Visitor<'de> for GroupsVisitor {
    type Value = Groups;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Groups, A::Error> {
        let mut groups = Vec::new();
        let (mut targets, mut label_bytes) = (0, 0_usize);
        let limit = loop {
            let Some(group) = items.next_element::<Group>()? else { return Ok(Groups(Ok(groups))) };
            let copies = group.targets.as_ref().map_or(0, Vec::len).max(1);
            let bytes: usize = group.labels.iter().map(|(key, value)| key.len() + value.len() + LABEL_OVERHEAD).sum();
            targets += copies;
            label_bytes = label_bytes.saturating_add(bytes.saturating_mul(copies));
            if targets > TARGETS_MAX {
                break format!("{INSTANCES_MAX} instances: it has more than {TARGETS_MAX} targets");
            }
            if label_bytes > LABEL_BYTES_MAX {
                break format!("{} MiB for the labels of all targets", LABEL_BYTES_MAX >> 20);
            }
            groups.push(group);
        };
        IgnoredAny.visit_seq(items)?;
        Ok(Groups(Err(Failure::new(format_args!("the list exceeds the limit of {limit}")))))
    }
}

/// One target with the labels of its group.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry<'a> {
    target: &'a str,
    labels: &'a Labels,
}

impl Lister for HttpSd {
    fn address(&self) -> String {
        without_credentials(self.settings.url.expose())
    }

    fn list(&self, _: Option<DropGuard>) -> BoxFuture<'_, Result<PollResult, Failure>> {
        Box::pin(async {
            let environment = self.host.environment().await?;
            let authorization =
                environment.variable(TOKEN_VARIABLE).or_else(|| environment.variable("HTTP_SD_AUTHORIZATION"));
            let connection = Connection {
                address: self.settings.url.expose().to_owned(),
                tls: self.settings.tls.clone(),
                headers: authorization.into_iter().map(|value| ("authorization", value)).collect(),
                follows_redirects: true,
                ..Connection::default()
            };
            let client = Client::new("the server", connection, environment).await?;
            let deadline = retry_deadline(self.timeout);
            let fetch = async { client.json(client.send_with_retries(&[], &[], deadline).await?).await };
            let groups = with_timeout(self.timeout, &client.name, fetch).await?;
            let settings = self.settings.clone();
            Ok(PollResult {
                list: runtime::spawn_blocking(move || to_instance_list(groups, &settings)).await?,
                watch: None,
            })
        })
    }
}

fn to_instance_list(groups: Groups, settings: &settings::HttpSd) -> Result<InstanceList, Failure> {
    let groups = groups.0?;
    // A list of other objects must not look like a list of empty groups.
    if let Some(index) = groups.iter().position(|group| group.targets.is_none() && !group.unknown.is_empty()) {
        let failure = Failure::new(format_args!("group {} of the list has unknown keys and no `targets`", index + 1));
        return Err(failure.with_advice("check that `url` serves the http_sd format"));
    }
    let entries = entries(&groups);
    if settings.name.is_none() {
        require_label(&entries, "name_label", &settings.name_label)
            .map_err(|failure| failure.with_advice("if all targets belong to one service, set `name` instead"))?;
    }
    if let Some(label) = &settings.address_label {
        require_label(&entries, "address_label", label)?;
    }
    let mut skipped = Vec::new();
    let mut valid_entries = Vec::new();
    let mut addresses = BTreeMap::<String, BTreeSet<String>>::new();
    for entry in entries {
        match entry.instance(settings) {
            Ok(instance) => {
                addresses.entry(instance.id.clone()).or_default().insert(instance.address.clone());
                valid_entries.push((entry, instance));
            }
            Err(reason) => skipped.push(SkippedEntry { entry: entry.target.to_owned(), reason }),
        }
    }
    let mut ids = BTreeSet::new();
    let mut instances = Vec::new();
    for (entry, mut instance) in valid_entries {
        if addresses[&instance.id].len() > 1 {
            instance.id = format!("{}-{}", instance.id, instance.address);
        }
        if ids.insert(instance.id.clone()) {
            instances.push(instance);
        } else {
            skipped.push(SkippedEntry {
                entry: entry.target.to_owned(),
                reason: "another entry has the same ID and address".to_owned(),
            });
        }
    }
    Ok(InstanceList { skipped, ..InstanceList::new(instances)? })
}

/// Returns the distinct entries, in an order that does not depend on the server's.
fn entries(groups: &[Group]) -> BTreeSet<Entry<'_>> {
    let mut entries = BTreeSet::new();
    for Group { targets, labels, .. } in groups {
        entries.extend(targets.iter().flatten().map(|it| Entry { target: it.as_deref().unwrap_or_default(), labels }));
    }
    entries
}

/// Fails if no entry has the label, because a mistyped label would make the list look empty.
fn require_label(entries: &BTreeSet<Entry<'_>>, key: &str, label: &str) -> Result<(), Failure> {
    if entries.is_empty() || entries.iter().any(|entry| entry.label(label).is_ok()) {
        return Ok(());
    }
    let failure = Failure::new(format_args!("no entry in the list has the label {label:?} (set by `{key}`)"));
    let known_labels: BTreeSet<&str> =
        entries.iter().flat_map(|entry| entry.labels.keys()).map(String::as_str).collect_set();
    Err(match super::closest_match(label, known_labels.into_iter().filter(|candidate| *candidate != label)) {
        Some(closest) => failure.with_output(&format!("the closest match is {closest:?}")),
        None => failure,
    })
}

impl Entry<'_> {
    /// Converts the entry to an instance, or returns the reason to skip it.
    fn instance(&self, settings: &settings::HttpSd) -> Result<Instance, String> {
        let name = settings.name.as_deref().map_or_else(|| self.label(&settings.name_label), Ok)?;
        let (host, port) = host_and_port(self.target.trim()).ok_or("its port is not a number from 0 to 65535")?;
        let address = match &settings.address_label {
            Some(label) => self.label(label)?.trim(),
            None if host.is_empty() => return Err("it has no host".to_owned()),
            None => host,
        };
        Ok(Instance {
            id: format!("{name}-{}", self.target),
            name: name.to_owned(),
            address: address.to_owned(),
            port,
            meta: Arc::clone(self.labels),
            status: PASSING.to_owned(),
            ..Instance::default()
        })
    }

    fn label(&self, label: &str) -> Result<&str, String> {
        let value = self.labels.get(label).filter(|value| !value.trim().is_empty());
        value.map(String::as_str).ok_or_else(|| format!("it has no label {label}"))
    }
}

/// Splits a target into host and port. An IPv6 address can have a port only if it is in brackets.
fn host_and_port(target: &str) -> Option<(&str, u16)> {
    let (host, port) = match target.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port.parse().ok()?),
        _ => (target, 0),
    };
    Some((host.trim_matches(['[', ']']), port))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn incomplete_entries_are_left_out_and_only_ids_that_collide_get_their_address() {
        let mut groups = vec![
            json!({"targets": ["a", "b:80", "c:http"], "labels": {"role": "web", "ip": "10.0.0.1"}}),
            json!({"targets": ["a"], "labels": {"role": "web", "ip": "10.0.0.2"}}),
            json!({"targets": ["b:80"], "labels": {"role": "web", "ip": "10.0.0.1", "site": 7}}),
            json!({"targets": ["new"], "labels": {"role": "web", "ip": " "}}),
            json!({"targets": [null], "labels": null}),
        ];
        let found = read(&groups).unwrap();
        let ids: Vec<&str> = found.instances.iter().map(|it| it.id.as_str()).collect();
        assert_eq!(ids, ["web-a-10.0.0.1", "web-a-10.0.0.2", "web-b:80"]);
        let skipped: Vec<&str> = found.skipped.iter().map(|it| it.entry.as_str()).collect();
        assert_eq!(skipped, ["", "c:http", "new", "b:80"]);
        groups.reverse();
        assert_eq!(read(&groups).unwrap(), found);
    }

    #[test]
    fn an_address_label_missing_from_all_entries_is_an_error() {
        assert_eq!(read(&[json!({"targets": []})]), Ok(InstanceList::default()));
        let failure = read(&[json!({"targets": ["a"], "labels": {"role": "web", "ip4": "10.0.0.1"}})]).unwrap_err();
        assert!(
            failure.to_string().ends_with("\"ip\" (set by `address_label`): the closest match is \"ip4\""),
            "{failure}"
        );
    }

    #[test]
    fn a_group_may_omit_its_targets_unless_it_is_another_kind_of_object() {
        let groups = [json!({}), json!({"labels": {"role": "web"}}), json!({"targets": null, "id": 1})];
        assert_eq!(read(&groups), Ok(InstanceList::default()));
        assert!(read(&[json!({"target": ["a"], "labels": {}})]).is_err());
    }

    #[test]
    fn a_list_is_measured_before_its_labels_are_copied() {
        let group = |count: usize, note: &str| {
            let targets: Vec<String> = (0..count).map(|number| format!("h{number}")).collect();
            json!({"targets": targets, "labels": {"role": "web", "ip": "10.0.0.1", "note": note}})
        };
        let long_note = "x".repeat(1 << 20);
        let instances = read(&[group(2, &long_note)]).unwrap().instances;
        assert_eq!(instances[1].meta["note"], long_note);
        assert!(Arc::ptr_eq(&instances[0].meta, &instances[1].meta), "the labels are not copied");
        for (large, limit) in [(group(TARGETS_MAX, ""), "500000 targets"), (group(513, &long_note), "512 MiB")] {
            let failure = read(&[group(1, ""), large, group(1, "")]).map(drop).unwrap_err();
            assert!(failure.fault.message.contains(limit), "{failure}");
        }
    }

    fn read(groups: &[Value]) -> Result<InstanceList, Failure> {
        let settings =
            settings::HttpSd { name_label: "role".into(), address_label: Some("ip".into()), ..Default::default() };
        to_instance_list(serde_json::from_value(json!(groups)).unwrap(), &settings)
    }
}
