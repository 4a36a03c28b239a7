//! The guard that needs no configuration: a task removes its last instances, the last keys of its prefixes or its last
//! catalog services only if the leader saw them go.
//!
//! An entry is *present* while a source lists it, or while the task [keeps](super::failing) it. If none of a kind is
//! present, and nothing interrupted the leader's view since one was, that kind is empty on purpose. This decision is
//! stored, so it outlasts the leader.

use std::ops::{Index, IndexMut};

use super::SeenNames;
use super::sources::Sources;
use super::task_state::TaskState;
use crate::definition::consul_query::{ConsulQuery, KvQuery};
use crate::definition::spec::Guards;
use crate::definition::{Data, Query, QueryResult};

/// The kinds of input that the guard protects, each with its own decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Instances,
    Keys,
    CatalogServices,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Instances, Self::Keys, Self::CatalogServices];

    /// Returns `None` for a single key, whose absence is often a value in itself.
    fn of(query: &Query) -> Option<Self> {
        match query {
            Query::Inventory(_) | Query::Consul(ConsulQuery::Service(_) | ConsulQuery::Services(_)) => {
                Some(Self::Instances)
            }
            Query::Consul(ConsulQuery::Kv(KvQuery { recurse, .. })) => recurse.then_some(Self::Keys),
            Query::Consul(ConsulQuery::Catalog(_)) => Some(Self::CatalogServices),
        }
    }

    fn queries(self, queries: &[Query]) -> impl Iterator<Item = &Query> {
        queries.iter().filter(move |query| Self::of(query) == Some(self))
    }
}

/// One flag for each [`Kind`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ByKind(pub(crate) [bool; 3]);

impl Index<Kind> for ByKind {
    type Output = bool;

    fn index(&self, kind: Kind) -> &bool {
        &self.0[kind as usize]
    }
}

impl IndexMut<Kind> for ByKind {
    fn index_mut(&mut self, kind: Kind) -> &mut bool {
        &mut self.0[kind as usize]
    }
}

/// What this leader has seen of a task's inputs.
#[derive(Debug, Default)]
pub(super) struct InputView {
    /// Whether the leader has seen every change since an entry was present. That is not so before the first response, or
    /// after an outage or an edit.
    is_continuous: ByKind,
    state_check: StateCheck,
}

/// Whether the Terraform state of a module without a baseline may have resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum StateCheck {
    #[default]
    NotNeeded,
    Requested,
    MayHaveResources,
    Empty,
}

impl InputView {
    /// Records whether the leader saw what the latest response to a query lacks.
    pub(super) fn set_continuous(&mut self, query: &Query, is_continuous: bool) {
        if let Some(kind) = Kind::of(query) {
            self.is_continuous[kind] = is_continuous;
        }
    }

    /// Records an edit of the task's input queries.
    pub(super) fn record_edit(&mut self, old: &[Query], new: &[Query]) {
        for kind in Kind::ALL {
            self.is_continuous[kind] &= kind.queries(old).eq(kind.queries(new));
        }
    }

    pub(super) fn record_state_check(&mut self, may_have_resources: bool) {
        self.state_check = if may_have_resources { StateCheck::MayHaveResources } else { StateCheck::Empty };
    }

    pub(super) fn is_checking_state(&self) -> bool {
        self.state_check == StateCheck::Requested
    }
}

/// Updates the decisions. Call it after every response, and after the task's baseline or queries change.
pub(super) fn observe(task_state: &mut TaskState, sources: &Sources) {
    for kind in Kind::ALL {
        let is_present = |query: &Query| {
            let is_kept = |(name, _): &(u64, _)| task_state.failing.names().contains(name);
            // What a pool last applied from a silent site is no listing, but it is not empty either.
            let response = sources.response(query);
            response.is_some_and(|result| has_entries(query, result, sources) || result.failing.iter().any(is_kept))
        };
        let is_empty_on_purpose = if kind.queries(&task_state.definition.input_queries).any(is_present) {
            task_state.input_view.is_continuous[kind] = true;
            false
        } else if kind != Kind::Instances && seen_count(task_state, kind, sources) == 0 {
            // A leader of an earlier release would keep a stored decision after the entries have returned.
            false
        } else {
            task_state.history.saved().sync.is_empty_on_purpose[kind]
                || task_state.input_view.is_continuous[kind] && selects_nothing(task_state, kind, sources)
        };
        task_state.history.sync_mut().is_empty_on_purpose[kind] = is_empty_on_purpose;
    }
}

/// Whether a task has input queries of this kind, and none of their responses has an entry that counts.
pub(super) fn selects_nothing(task_state: &TaskState, kind: Kind, sources: &Sources) -> bool {
    let definition = &task_state.definition;
    let mut queries = kind.queries(&definition.input_queries).peekable();
    queries.peek().is_some()
        && queries.all(|query| {
            sources.latest_result(&definition.spec, query).is_some_and(|result| !has_entries(query, result, sources))
        })
}

fn has_entries(query: &Query, result: &QueryResult, sources: &Sources) -> bool {
    match &*result.data {
        Data::Services(instances) => instances.iter().any(|instance| sources.counts(query, &instance.name)),
        Data::Catalog(services) => services.keys().any(|service| sources.counts(query, service)),
        Data::Kv(pairs) => !pairs.is_empty(),
    }
}

/// Returns the names of this kind that were inputs of the task's latest attempt, by query.
pub(super) fn seen_inputs(task_state: &TaskState, kind: Kind) -> impl Iterator<Item = &(Query, SeenNames)> {
    let definition = &task_state.definition;
    let seen_names = task_state.history.attempts().latest.seen_names.iter();
    let only_triggers = |query: &Query| {
        definition.queries.len() > definition.input_queries.len()
            && definition.queries.contains(query)
            && !definition.input_queries.contains(query)
    };
    seen_names.filter(move |(query, _)| Kind::of(query) == Some(kind) && !only_triggers(query))
}

/// Counts the keys or services in [`seen_inputs`].
pub(super) fn seen_count(task_state: &TaskState, kind: Kind, sources: &Sources) -> usize {
    seen_inputs(task_state, kind)
        .map(|(query, names)| names.keys.len() + names.services.iter().filter(|it| sources.counts(query, it)).count())
        .sum()
}

/// Whether the task had instances, and its sources lost the last ones without the leader seeing that.
pub(super) fn has_lost_instances(task_state: &TaskState, sources: &Sources) -> bool {
    let history = task_state.history.saved();
    // The baseline also has the instances that do not count.
    let had_only_others = || {
        let mut seen_names = history.attempts.latest.seen_names.iter();
        seen_names.any(|(query, names)| query.lists_instances() && !names.services.is_empty())
            && seen_count(task_state, Kind::Instances, sources) == 0
    };
    task_state.definition.spec.guards == Guards::default()
        && history.last_success.baseline().is_some_and(|baseline| !baseline.is_empty())
        && !history.sync.is_empty_on_purpose[Kind::Instances]
        && selects_nothing(task_state, Kind::Instances, sources)
        && !had_only_others()
}

/// Returns each kind of keys or catalog services whose last entries vanished unseen, with how many the task had.
pub(super) fn lost_entries(task_state: &TaskState, sources: &Sources) -> Vec<(Kind, usize)> {
    let is_unseen = |kind: &Kind| {
        task_state.definition.spec.guards.min_instances != Some(0)
            && !task_state.history.saved().sync.is_empty_on_purpose[*kind]
            && selects_nothing(task_state, *kind, sources)
    };
    let kinds = [Kind::Keys, Kind::CatalogServices].into_iter().filter(is_unseen);
    kinds.map(|kind| (kind, seen_count(task_state, kind, sources))).filter(|(_, count)| *count > 0).collect()
}

/// Lets the task remove the keys and catalog services that are missing now.
pub(super) fn accept_lost_entries(task_state: &mut TaskState, sources: &Sources) {
    for (kind, _) in lost_entries(task_state, sources) {
        task_state.history.sync_mut().is_empty_on_purpose[kind] = true;
    }
}

/// Whether a module's run may destroy resources for failing instances, which it cannot keep without a baseline.
pub(super) fn may_remove_unknown(task_state: &TaskState, sources: &Sources) -> bool {
    let definition = &task_state.definition;
    let has_failing = |query: &Query| sources.response(query).is_some_and(|result| !result.failing.is_empty());
    definition.spec.module().is_some()
        && definition.spec.guards == Guards::default()
        && task_state.history.saved().last_success.baseline().is_none()
        && task_state.input_view.state_check != StateCheck::Empty
        && task_state.failing.names().is_empty()
        && !task_state.is_speculative()
        && definition.input_queries.iter().any(has_failing)
        && selects_nothing(task_state, Kind::Instances, sources)
}

/// Returns whether the driver must now find out if the task's state may have resources.
pub(super) fn starts_state_check(task_state: &mut TaskState, sources: &Sources) -> bool {
    let is_due = task_state.input_view.state_check == StateCheck::NotNeeded && may_remove_unknown(task_state, sources);
    if is_due {
        task_state.input_view.state_check = StateCheck::Requested;
    }
    is_due
}
