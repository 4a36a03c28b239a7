//! Voter sets and the arithmetic of majorities (rules R7, R17, R18).

use std::collections::BTreeSet;

use quorate_proto::message::{Voter, Voters};
use quorate_proto::{Instance, MemberId};

use crate::collections::Collect as _;

/// One voter set, or two while a change from one to the other is not committed: then both must agree (R18).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Quorum {
    sets: Vec<Vec<Voter>>,
    required_votes: Option<usize>,
}

impl Quorum {
    /// A majority of one set.
    pub(crate) fn majority(voters: &Voters) -> Self {
        Self { sets: vec![voters.0.clone()], required_votes: None }
    }

    /// A majority of the old and of the new set.
    pub(crate) fn joint(old: &Voters, new: &Voters) -> Self {
        Self { sets: vec![old.0.clone(), new.0.clone()], required_votes: None }
    }

    /// Creates a quorum of any `required_votes` voters. Used by `alive` mode (one voter), and by the simulator to break
    /// the majority rule.
    pub(crate) fn at_least(voters: &Voters, required_votes: usize) -> Self {
        Self { sets: vec![voters.0.clone()], required_votes: Some(required_votes) }
    }

    /// Returns the number of votes required from a voter set of this size.
    pub(crate) fn votes_needed(&self, size: usize) -> usize {
        self.required_votes.unwrap_or(size / 2 + 1)
    }

    /// Whether these members form a quorum of every voter set.
    pub(crate) fn is_met_by(&self, members: &BTreeSet<MemberId>) -> bool {
        self.sets.iter().all(|set| {
            let votes = set.iter().filter(|voter| members.contains(&voter.id)).count();
            !set.is_empty() && votes >= self.votes_needed(set.len())
        })
    }

    /// Whether one voter decides alone.
    pub(crate) fn is_single(&self) -> bool {
        self.sets.iter().all(|set| set.len() == 1)
    }

    /// Whether this member is in any of the voter sets.
    pub(crate) fn contains(&self, id: &MemberId, instance: Instance) -> bool {
        self.sets.iter().flatten().any(|voter| voter.id == *id && voter.instance == instance)
    }

    /// Returns the IDs of all voters. A voter in both sets appears twice.
    pub(crate) fn ids(&self) -> impl Iterator<Item = &MemberId> {
        self.sets.iter().flatten().map(|voter| &voter.id)
    }

    /// Every voter of every set, each once, sorted.
    pub(crate) fn voters(&self) -> BTreeSet<&Voter> {
        self.sets.iter().flatten().collect_set()
    }

    /// Returns the highest `value` that a quorum of every voter set has reached, or `None` if too few voters have a
    /// value.
    pub(crate) fn agreed_value<T: Ord + Copy>(&self, value: impl Fn(&Voter) -> Option<T>) -> Option<T> {
        let mut minimum: Option<T> = None;
        for set in &self.sets {
            let mut values: Vec<T> = set.iter().filter_map(&value).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            let quorum_value = *values.get(self.votes_needed(set.len()).checked_sub(1)?)?;
            minimum = Some(minimum.map_or(quorum_value, |l| l.min(quorum_value)));
        }
        minimum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(names: &str) -> Voters {
        Voters(names.chars().map(|c| Voter { id: id(c), instance: Instance([c as u8; 16]) }).collect())
    }

    fn id(c: char) -> MemberId {
        MemberId::new(c.to_string()).unwrap()
    }

    fn met(quorum: &Quorum, names: &str) -> bool {
        quorum.is_met_by(&names.chars().map(id).collect())
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let three = Quorum::majority(&voters("abc"));
        assert!(met(&three, "ab") && !met(&three, "a") && !met(&three, "axyz"));
        let four = Quorum::majority(&voters("abcd"));
        assert!(met(&four, "abd") && !met(&four, "ab"));
        assert!(!met(&Quorum::majority(&voters("")), "a"), "nobody is not a quorum");
    }

    #[test]
    fn a_joint_quorum_needs_a_majority_of_both_voter_sets() {
        let joint = Quorum::joint(&voters("abc"), &voters("abcde"));
        assert!(!met(&joint, "ade"), "majority of the new set only");
        assert!(!met(&joint, "ab"), "majority of the old set only");
        assert!(met(&joint, "abd"));
    }

    #[test]
    fn the_agreed_value_is_the_highest_that_a_majority_has_reached() {
        let quorum = Quorum::majority(&voters("abcde"));
        let value = |v: &Voter| match v.id.as_str() {
            "a" => Some(9),
            "b" => Some(7),
            "c" => Some(5),
            _ => None,
        };
        assert_eq!(quorum.agreed_value(value), Some(5));
        assert_eq!(quorum.agreed_value(|v| (v.id.as_str() < "c").then_some(1)), None);
    }
}
