//! What a guard override would remove, so that an operator can confirm exactly that.
//!
//! The ID depends only on hashed names, which the cluster stores. It therefore survives a failover, even if the new leader
//! can only count the instances.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::default_guard::{self, Kind};
use super::input_changes::endpoint;
use super::sources::Sources;
use super::task_state::TaskState;
use super::{ChangeAction, ChangedItem, ChangedKind, failing, guards};
use crate::definition::fingerprint::digest;
use crate::definition::{Data, Query, QueryResult, hashed_name};

/// The instances, keys and catalog services that a task has, and that a run with an override would not get.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuardedRemoval {
    /// Each entry by its kind and hashed name, with its description if this leader knows it.
    entries: BTreeMap<(ChangedKind, u64), Option<ChangedItem>>,
    ends_wait: bool,
}

impl GuardedRemoval {
    /// Identifies the whole set of entries.
    pub fn id(&self) -> String {
        format!("{:016x}", digest(&self.entries.keys().collect::<Vec<_>>()))
    }

    /// Returns the number of entries, including those that the leader cannot name.
    pub fn total(&self) -> usize {
        self.entries.len()
    }

    /// Returns the entries that the leader can name, sorted by kind and name.
    pub fn named(&self) -> BTreeSet<&ChangedItem> {
        self.entries.values().flatten().collect_set()
    }

    /// Whether the override ends a wait for entries that Consul lost, which affects every task with the same query.
    pub fn ends_wait(&self) -> bool {
        self.ends_wait
    }

    pub(super) fn instance_count(&self) -> usize {
        self.entries.keys().filter(|(kind, _)| *kind == ChangedKind::Service).count()
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        self.entries.keys().all(|entry| other.entries.contains_key(entry))
    }
}

/// Returns what an override would remove now. That is nothing while an input is missing, because no guard is evaluated then.
pub(super) fn of(task_state: &TaskState, sources: &Sources, now: Duration) -> GuardedRemoval {
    let definition = &task_state.definition;
    let withheld = sources.withheld_results(&definition.queries);
    let ends_wait = !withheld.is_empty();
    if !ends_wait && sources.missing_input(task_state).is_some() {
        return GuardedRemoval::default();
    }
    let response = |query: &Query| withheld.get(query).or_else(|| sources.latest_result(&definition.spec, query));
    let responses: Vec<&QueryResult> = definition.queries.iter().filter_map(response).collect();
    let failing_instances = || responses.iter().flat_map(|result| &result.failing);

    let mut remaining = if ends_wait {
        let selected = responses.iter().flat_map(|result| &result.hashes).map(|(name, _)| *name);
        selected.chain(failing::kept_with(task_state, &response, sources, now)).collect_set()
    } else {
        guards::without_placeholders(task_state, sources)
    };
    let mut present = guards::applied_names(task_state, sources);
    if task_state.has_only_kept() {
        present.extend(task_state.failing.names());
        remaining.retain(|name| !task_state.failing.names().contains(name));
    } else if default_guard::may_remove_unknown(task_state, sources) {
        present.extend(failing_instances().map(|(name, _)| *name));
    }
    let mut entries = present.difference(&remaining).map(|name| ((ChangedKind::Service, *name), None)).collect_map();

    let applied = task_state.applied().instances().chain(sources.order.possibly_applied(task_state.name()));
    for instance in applied.chain(failing_instances().map(|(_, instance)| instance)) {
        if let Some(item @ None) = entries.get_mut(&(ChangedKind::Service, hashed_name(instance))) {
            *item = Some(removed(ChangedKind::Service, &instance.id, Some(endpoint(instance))));
        }
    }

    let seen_keys = default_guard::seen_inputs(task_state, Kind::Keys).flat_map(|(_, names)| &names.keys);
    let seen_services =
        default_guard::seen_inputs(task_state, Kind::CatalogServices).flat_map(|(_, names)| &names.services);
    let seen = seen_keys
        .map(|key| (ChangedKind::Key, key))
        .chain(seen_services.map(|name| (ChangedKind::CatalogService, name)));
    let inputs: Vec<&QueryResult> = definition.input_queries.iter().filter_map(response).collect();
    for (kind, name) in seen.filter(|(kind, name)| !inputs.iter().any(|result| lists(&result.data, *kind, name))) {
        entries.insert((kind, digest(name)), Some(removed(kind, name, None)));
    }
    GuardedRemoval { entries, ends_wait }
}

fn removed(kind: ChangedKind, name: &str, address: Option<String>) -> ChangedItem {
    ChangedItem { change: ChangeAction::Removed, kind, name: name.to_owned(), address }
}

/// Whether a response has this key or catalog service.
fn lists(data: &Data, kind: ChangedKind, name: &str) -> bool {
    match data {
        Data::Kv(pairs) => kind == ChangedKind::Key && pairs.contains_key(name),
        Data::Catalog(services) => kind == ChangedKind::CatalogService && services.contains_key(name),
        Data::Services(_) => false,
    }
}
