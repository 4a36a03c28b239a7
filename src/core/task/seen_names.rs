//! The names in a Consul or inventory response. For Consul, they show what the token had permission to read. For an
//! inventory, they let a new leader confirm lost services and retain instances whose health is unknown.
//!
//! Consul filters out results that a token may not read. A new leader has no earlier response to compare its first one
//! with, so the names in the inputs of each apply are persisted, and its watches compare against those.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::speculative::base_task_name;
use super::{Inputs, TaskName};
use crate::definition::{Data, Query, TaskSpec, fingerprint};
use crate::extensible::is_default;

/// The maximum total size of the names stored per task, in bytes.
const BYTES_MAX: usize = 1024 * 1024;
/// The maximum length of a hashed instance ID in JSON.
const HASH_BYTES: usize = 21;

/// The queries for which no task has created any resources, unless one of the listed modules has preexisting Terraform
/// state. Each module is identified by its task's name and directory.
pub type NewQueries = BTreeMap<Query, Vec<(TaskName, PathBuf)>>;

/// The names in the inputs of one attempt. Release 0.2.0 omits queries with an empty response.
pub type SeenNamesByQuery = Vec<(Query, SeenNames)>;

/// The services, nodes and keys in a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SeenNames {
    /// Names of services.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    /// Names of the nodes that have instances.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<String>,
    /// Full paths of keys.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<String>,
    /// The passing instances of an inventory, by [`Self::hash_id`]. A new leader keeps them while their health is
    /// unknown.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub passing: BTreeSet<u64>,
    /// The number of instances or catalog services in Consul's response.
    #[serde(skip_serializing_if = "is_default")]
    pub count: usize,
    /// Consul's index for the response, or 0 if it is unknown. A lower one shows that Consul lost data.
    #[serde(skip_serializing_if = "is_default")]
    pub index: u64,
}

impl SeenNames {
    /// Extracts the names from a response.
    pub fn from_data(data: &Data) -> Self {
        match data {
            Data::Services(instances) => Self {
                services: distinct(instances.iter().map(|it| &it.name)),
                nodes: distinct(instances.iter().map(|it| &it.node)),
                ..Self::default()
            },
            Data::Catalog(services) => Self { services: services.keys().cloned().collect_set(), ..Self::default() },
            Data::Kv(pairs) => Self { keys: pairs.keys().cloned().collect_set(), ..Self::default() },
        }
    }

    /// Hashes an instance ID. The result is stored, so it must not change between releases.
    pub fn hash_id(id: &str) -> u64 {
        fingerprint::digest(&id)
    }

    /// Whether there are no services, nodes or keys.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.nodes.is_empty() && self.keys.is_empty()
    }

    /// Adds the names from another response.
    pub fn add(&mut self, other: &Self) {
        self.services.extend(other.services.iter().cloned());
        self.nodes.extend(other.nodes.iter().cloned());
        self.keys.extend(other.keys.iter().cloned());
        self.passing.extend(&other.passing);
        self.count = self.count.max(other.count);
        // A task that has not run since an earlier loss must not make every new leader wait.
        self.index = [self.index, other.index].into_iter().filter(|index| *index > 0).min().unwrap_or_default();
    }

    /// Returns the names that are missing from `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self {
            services: &self.services - &other.services,
            nodes: &self.nodes - &other.nodes,
            keys: &self.keys - &other.keys,
            passing: &self.passing - &other.passing,
            ..Self::default()
        }
    }

    /// Drops the names that do not fit in `bytes_left`, and subtracts the size of the remaining names from it.
    pub fn truncate_to(&mut self, bytes_left: &mut usize) {
        for names in [&mut self.services, &mut self.nodes, &mut self.keys] {
            names.retain(|name| bytes_left.checked_sub(name.len()).map(|remaining| *bytes_left = remaining).is_some());
        }
    }
}

/// Returns the names in these inputs, up to [`BYTES_MAX`]. `index_of` returns Consul's index for a query.
pub(crate) fn names_in_inputs(inputs: &Inputs, index_of: impl Fn(&Query) -> u64) -> SeenNamesByQuery {
    let mut bytes_left = BYTES_MAX;
    let names = inputs.data.iter().map(|(query, data)| {
        let mut seen_names = SeenNames::from_data(data);
        seen_names.truncate_to(&mut bytes_left);
        seen_names.index = index_of(query);
        if seen_names.index > 0 {
            seen_names.count = data.len();
        }
        (query.clone(), seen_names)
    });
    let mut by_query: SeenNamesByQuery = names.collect();
    for ((query, seen_names), data) in by_query.iter_mut().zip(inputs.data.values()) {
        if matches!(query, Query::Inventory(_)) {
            let passing = data.instances().iter().filter(|it| it.status == "passing");
            seen_names.passing =
                passing.take(bytes_left / HASH_BYTES).map(|it| SeenNames::hash_id(&it.id)).collect_set();
            bytes_left -= seen_names.passing.len() * HASH_BYTES;
        }
    }
    by_query
}

/// Merges the names that these attempts saw, per query.
pub fn merge<'a>(attempts: impl Iterator<Item = &'a SeenNamesByQuery>) -> BTreeMap<Query, SeenNames> {
    let mut by_query = BTreeMap::<Query, SeenNames>::new();
    for (query, seen_names) in attempts.flatten() {
        by_query.entry(query.clone()).or_default().add(seen_names);
    }
    by_query
}

/// Finds the queries for which an empty response cannot remove anything. `tasks` yields each task, the names that it
/// saw, and whether it has ever run.
pub(crate) fn new_queries<'a>(
    tasks: impl Iterator<Item = (&'a TaskSpec, &'a [(Query, SeenNames)], bool)>,
) -> NewQueries {
    let mut unused_queries = NewQueries::new();
    let mut used_queries = BTreeSet::new();
    for (task, seen_names, has_run) in tasks {
        let queries = task.queries();
        let queries_with_data: BTreeSet<&Query> =
            seen_names.iter().filter(|(_, names)| !names.is_empty()).map(|(query, _)| query).collect_set();
        // Any query may be the successor of a replaced query, or of one that an older release did not record.
        let is_unknown = queries_with_data.iter().any(|old| !queries.contains(old)) || has_run && seen_names.is_empty();
        let module = (task.module().is_some() && seen_names.is_empty())
            .then(|| (base_task_name(&task.name).into(), task.working_dir.clone()));
        for query in queries {
            if is_unknown || queries_with_data.contains(&query) {
                used_queries.insert(query);
            } else {
                unused_queries.entry(query).or_default().extend(module.clone());
            }
        }
    }
    unused_queries.retain(|query, _| !used_queries.contains(query));
    unused_queries
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    // Instances are sorted, so most repeat the node or service of their neighbor.
    let mut names: Vec<_> = names.collect();
    names.dedup();
    names.into_iter().collect_set().into_iter().cloned().collect_set()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::KvQuery;
    use crate::definition::spec::{ModuleInput, Work};

    #[test]
    fn a_query_is_new_unless_its_task_may_have_created_resources_for_it() {
        let key = |path: &str| KvQuery { path: path.to_owned(), ..KvQuery::default() };
        let unused_queries = |seen_names: &[(Query, SeenNames)], paths: &[&str], has_run| {
            let inputs = paths.iter().map(|path| ModuleInput::ConsulKv(key(path))).collect();
            let task = TaskSpec { inputs, ..TaskSpec::new("t", Work::Command { argv: Vec::new() }) };
            new_queries([(&task, seen_names, has_run)].into_iter()).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(unused_queries(&[], &["a"], false), [key("a").into()]);
        assert_eq!(unused_queries(&[], &["a"], true), [], "an older release has run it");
        let names = SeenNames { keys: ["a".to_owned()].into(), ..SeenNames::default() };
        let seen_names = [(key("a").into(), names)];
        assert_eq!(unused_queries(&seen_names, &["a", "b"], true), [key("b").into()]);
        assert_eq!(unused_queries(&seen_names, &["b"], true), [], "it replaces a query that had data");
    }

    #[test]
    fn names_beyond_the_size_limit_are_dropped() {
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let mut seen_names =
            SeenNames { services: names(&["web"]), nodes: names(&["n1", "n2"]), ..SeenNames::default() };
        let mut bytes_left = 6;
        seen_names.truncate_to(&mut bytes_left);
        assert_eq!((seen_names.services, seen_names.nodes, bytes_left), (names(&["web"]), names(&["n1"]), 1));
    }
}
