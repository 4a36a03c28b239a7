//! The names in an answer of Consul: what a token had to be allowed to read for it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::definition::Data;

/// The services, nodes and keys of an answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seen {
    /// Names of services.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    /// Names of the nodes of instances.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<String>,
    /// Full paths of keys.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<String>,
}

impl Seen {
    /// The names in this answer.
    pub fn of(data: &Data) -> Self {
        match data {
            Data::Services(all) => Self {
                services: distinct(all.iter().map(|it| &it.name)),
                nodes: distinct(all.iter().map(|it| &it.node)),
                ..Self::default()
            },
            Data::Catalog(all) => Self { services: all.keys().cloned().collect(), ..Self::default() },
            Data::Kv(all) => Self { keys: all.keys().cloned().collect(), ..Self::default() },
        }
    }

    /// Whether it has no name.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.nodes.is_empty() && self.keys.is_empty()
    }

    /// Adds the names of another answer.
    pub fn add(&mut self, other: &Self) {
        self.services.extend(other.services.iter().cloned());
        self.nodes.extend(other.nodes.iter().cloned());
        self.keys.extend(other.keys.iter().cloned());
    }

    /// The names that the other answer lacks.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self {
            services: &self.services - &other.services,
            nodes: &self.nodes - &other.nodes,
            keys: &self.keys - &other.keys,
        }
    }

    /// Drops the names for which there is no room, and takes the bytes of the others from `room`.
    pub fn fit(&mut self, room: &mut usize) {
        for names in [&mut self.services, &mut self.nodes, &mut self.keys] {
            names.retain(|name| room.checked_sub(name.len()).map(|left| *room = left).is_some());
        }
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    names.collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_without_room_are_dropped() {
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let mut seen = Seen { services: names(&["web"]), nodes: names(&["n1", "n2"]), ..Seen::default() };
        let mut room = 6;
        seen.fit(&mut room);
        assert_eq!((seen.services, seen.nodes, room), (names(&["web"]), names(&["n1"]), 1));
    }
}
