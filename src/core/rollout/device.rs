//! Decides which instances a task's device has. `task wait` and the task's instance list share this decision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::{Collect as _, Sort as _};

use crate::definition::{Instance, Presence, UnreadyInstances, hashed_name};

/// What the leader knows about the instances on a task's device.
#[derive(Debug, Clone)]
pub(crate) struct Device<'a> {
    /// The instance lists that the device may have, in any mixture. `None` is a list that this leader does not know.
    pub(crate) versions: Vec<Option<Vec<&'a Instance>>>,
    /// The instances of a pool's last successful apply, in block order. The first instance with each key took effect.
    pub(crate) rendered: Vec<&'a Instance>,
    /// The instances that the device has received, but cannot use.
    pub(crate) unready: Option<&'a UnreadyInstances>,
    /// Whether a stale run or an unsaved state may have left the device different from the last success.
    pub(crate) may_have_diverged: bool,
}

/// Whether a task has applied an instance. Instances are listed in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceState {
    /// No source lists the instance at this address, but the device may still have it.
    PendingRemoval,
    /// The instance is new or changed, or an attempt since the last success did not include it.
    Pending,
    /// The last success included the instance's name, but the device cannot use it, or may have changed since.
    Unconfirmed,
    /// An earlier `condition` block has a different instance with the same key, which takes precedence.
    Overridden,
    /// The device is guaranteed to have the instance with its current address, port and health status.
    Applied,
}

impl InstanceState {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::PendingRemoval => "pending-removal",
            Self::Pending => "pending",
            Self::Unconfirmed => "unconfirmed",
            Self::Overridden => "overridden",
            Self::Applied => "applied",
        }
    }
}

/// A task's current instances and pending removals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InstanceList {
    /// The first instances, sorted by state and key.
    pub instances: Vec<(InstanceState, Instance)>,
    /// The number of instances in each state, including omitted and unnamed ones.
    pub counts: BTreeMap<InstanceState, usize>,
    /// The number of pending removals that the leader knows only by their hashed names.
    pub unnamed_removals: usize,
    /// Whether every source has data. Otherwise, pending removals are unknown.
    pub is_complete: bool,
}

impl<'a> Device<'a> {
    /// Whether the device has a matching instance, and has all of the `listed` ones exactly as they are listed.
    pub(crate) fn presence(&self, matches: impl Fn(&Instance) -> bool, listed: &[&Instance]) -> Presence {
        match self.received(matches) {
            _ if self.may_have_diverged => Presence::Unknown,
            Presence::Present if !self.has_received(listed) => Presence::Unknown,
            Presence::Present if !listed.is_empty() && self.are_overridden(listed) => Presence::Unknown,
            Presence::Present if self.unready.is_some_and(|unready| listed.iter().any(|one| unready.includes(one))) => {
                Presence::Unknown
            }
            presence => presence,
        }
    }

    /// Returns the known instances that the device may have, including duplicates.
    pub(crate) fn instances(&self) -> impl Iterator<Item = &'a Instance> {
        self.versions.iter().flatten().flatten().copied()
    }

    /// Compares the device with its sources, of which those without data are `None`. `baseline` has the hashed names
    /// of the last successful apply.
    pub(crate) fn list(
        &self,
        sources: &[Option<&'a [Instance]>],
        baseline: &BTreeSet<u64>,
        limit: usize,
    ) -> InstanceList {
        let mut list = InstanceList { is_complete: sources.iter().all(Option::is_some), ..InstanceList::default() };
        let mut rows = Vec::new();
        for (device, mut listed) in self.split_by_key(sources.iter().flatten().copied().flatten()).into_values() {
            let mut seen = BTreeSet::new();
            listed.retain(|it| seen.insert(routing_fields(it)));
            rows.extend(listed.iter().map(|it| (device.state(it, baseline), *it)));
            let endpoint = |it: &'a Instance| (&it.name, &it.address, it.port);
            let mut endpoints = listed.iter().copied().map(endpoint).collect_set();
            let removed = device.instances().filter(|it| list.is_complete && endpoints.insert(endpoint(it)));
            rows.extend(removed.map(|it| (InstanceState::PendingRemoval, it)));
        }
        if list.is_complete && self.versions.iter().any(Option::is_none) {
            let named = rows.iter().map(|(_, it)| hashed_name(it)).collect_set();
            list.unnamed_removals = baseline.difference(&named).count();
        }
        let unnamed = std::iter::repeat_n(InstanceState::PendingRemoval, list.unnamed_removals);
        for state in rows.iter().map(|(state, _)| *state).chain(unnamed) {
            *list.counts.entry(state).or_default() += 1;
        }
        rows.stable_sort_by_key(|(state, _)| *state);
        list.instances = rows.into_iter().take(limit).map(|(state, it)| (state, it.clone())).collect();
        list
    }

    /// Returns each matching instance that is listed or that the device may have, with its presence and whether it is
    /// listed. `listed` has only matching instances.
    pub(crate) fn locate(
        &self,
        listed: &[&'a Instance],
        matches: impl Fn(&Instance) -> bool,
    ) -> Vec<(&'a Instance, Presence, bool)> {
        let mut found: Vec<(&Instance, Presence, bool)> = Vec::new();
        for (device, listed) in self.split_by_key(listed.iter().copied()).into_values() {
            let first_of_key = found.len();
            for instance in listed.iter().copied().chain(device.instances()).filter(|instance| matches(instance)) {
                let is_same = |other: &Instance| {
                    (&other.name, &other.address, other.port) == (&instance.name, &instance.address, instance.port)
                };
                if !found[first_of_key..].iter().any(|(other, ..)| is_same(other)) {
                    let versions: Vec<_> = listed.iter().copied().filter(|other| is_same(other)).collect();
                    found.push((instance, device.presence(is_same, &versions), !versions.is_empty()));
                }
            }
        }
        found
    }

    /// Returns the state of a listed instance. Only [`Self::presence`] makes it applied; the rest explains why not.
    fn state(&self, instance: &Instance, baseline: &BTreeSet<u64>) -> InstanceState {
        let is_same = |it: &Instance| routing_fields(it) == routing_fields(instance);
        let is_in_known_versions = || self.versions.iter().flatten().all(|it| it.iter().copied().any(is_same));
        if self.presence(is_same, &[instance]) == Presence::Present {
            InstanceState::Applied
        } else if self.has_received(&[instance]) && self.are_overridden(&[instance]) {
            InstanceState::Overridden
        } else if is_in_known_versions() && baseline.contains(&hashed_name(instance)) {
            InstanceState::Unconfirmed
        } else {
            InstanceState::Pending
        }
    }

    /// Splits the device and the listed instances by instance key, so that listing them does not take quadratic time.
    fn split_by_key(&self, listed: impl Iterator<Item = &'a Instance>) -> BTreeMap<String, (Self, Vec<&'a Instance>)> {
        let empty = || {
            let versions = self.versions.iter().map(|it| it.as_ref().map(|_| Vec::new())).collect();
            (Self { versions, rendered: Vec::new(), ..*self }, Vec::new())
        };
        let mut parts = BTreeMap::new();
        for instance in listed {
            parts.entry(instance.key()).or_insert_with(empty).1.push(instance);
        }
        for instance in &self.rendered {
            parts.entry(instance.key()).or_insert_with(empty).0.rendered.push(instance);
        }
        for (index, version) in self.versions.iter().enumerate() {
            for instance in version.iter().flatten() {
                let (device, _) = parts.entry(instance.key()).or_insert_with(empty);
                device.versions[index].get_or_insert_default().push(instance);
            }
        }
        parts
    }

    fn received(&self, matches: impl Fn(&Instance) -> bool) -> Presence {
        let has_match = self.versions.iter().map(|it| Some(it.as_ref()?.iter().copied().any(&matches)));
        match has_match.reduce(|all, next| all.filter(|_| all == next)).flatten() {
            Some(true) => Presence::Present,
            Some(false) => Presence::Absent,
            None => Presence::Unknown,
        }
    }

    /// Whether every version has all of these instances. Thousands of them can share an ID, so each version is read once.
    fn has_received(&self, instances: &[&Instance]) -> bool {
        let has_all = |version: &Vec<&Instance>| {
            let mut missing = instances.iter().copied().map(routing_fields).collect_set();
            for instance in version {
                missing.remove(&routing_fields(instance));
            }
            missing.is_empty()
        };
        !self.versions.is_empty() && self.versions.iter().all(|version| version.as_ref().is_some_and(has_all))
    }

    /// Whether a different instance with the same key took effect instead of each of these.
    fn are_overridden(&self, instances: &[&Instance]) -> bool {
        let ids = instances.iter().map(|instance| &instance.id).collect_set();
        let rivals = self.rendered.iter().rev().filter(|rival| ids.contains(&rival.id));
        let winners = rivals.map(|rival| ((&rival.id, rival.key()), routing_fields(rival))).collect_map();
        instances.iter().all(|instance| {
            winners.get(&(&instance.id, instance.key())).is_some_and(|winner| *winner != routing_fields(instance))
        })
    }
}

/// The fields that determine whether traffic can reach an instance.
pub(crate) type RoutingFields<'a> = ([&'a String; 5], u16);

pub(crate) fn routing_fields(instance: &Instance) -> RoutingFields<'_> {
    ([&instance.id, &instance.node, &instance.name, &instance.address, &instance.status], instance.port)
}
