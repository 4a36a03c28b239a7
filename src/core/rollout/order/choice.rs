//! Chooses the instances that one task of a chain gets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Answers, Link, listed};
use crate::rollout::progress::{Basis, InstanceId, id, ids};
use crate::rules::{Rule, Rules};
use crate::task::{Answer, Data, Instance, Query, TaskName};

/// Two different queries report a new instance at different times. If an earlier task has not seen an instance so long
/// after a later task, it does not watch it.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(10);

/// The instances of one task.
#[derive(Debug, Default)]
pub(super) struct Choice {
    pub(super) answers: Answers,
    pub(super) held_back: Vec<HeldBack>,
    /// The keys of the new instances that only wait for an earlier task. One that has moved waits for this task too.
    pub(super) coming: BTreeSet<String>,
    /// An earlier task that may still turn out to watch one of the instances of the first answers.
    pub(super) undecided: Option<TaskName>,
    /// When the next [`ANSWER_DELAY_MAX`] ends.
    pub(super) expires: Option<Duration>,
    pub(super) instances: BTreeSet<InstanceId>,
    /// When the first answers came.
    since: Duration,
    /// When each instance appeared that an earlier task has not seen.
    unseen: BTreeMap<InstanceId, Duration>,
}

/// Changes of a task that wait for another task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldBack {
    /// The other task.
    pub by: TaskName,
    /// They are removals, which wait for a later task. Additions wait for an earlier one.
    pub removes: bool,
    /// The number of instances.
    pub count: usize,
}

impl fmt::Display for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { by, removes, count } = self;
        let (verb, plural) = (if *removes { "remove" } else { "add" }, if *count == 1 { "" } else { "s" });
        write!(f, "task '{by}' must {verb} {count} instance{plural} first")
    }
}

impl Choice {
    /// The queries with another answer than before, and whether an instance has come or gone.
    pub(super) fn differences(&self, before: &Self) -> (Vec<Query>, bool) {
        let differing =
            self.answers.iter().filter(|(query, now)| before.answers.get(*query).is_none_or(|it| it.data != now.data));
        (differing.map(|(query, _)| query.clone()).collect(), self.instances != before.instances)
    }

    fn hold_back(&mut self, by: &TaskName, removes: bool) {
        match self.held_back.iter_mut().find(|held| held.by == *by) {
            Some(held) => held.count += 1,
            None => self.held_back.push(HeldBack { by: by.clone(), removes, count: 1 }),
        }
    }
}

/// All that a choice depends on.
pub(super) struct Chooser<'a> {
    pub(super) links: &'a BTreeMap<TaskName, Link>,
    pub(super) answers: &'a Answers,
    pub(super) is_failing: &'a dyn Fn(&Query) -> bool,
    pub(super) rules: Rules,
    pub(super) now: Duration,
}

/// An earlier or later task.
struct Other<'a> {
    name: &'a TaskName,
    link: &'a Link,
    /// The instances in the answers to those of its queries that the choosing task does not have.
    sees: BTreeSet<InstanceId>,
}

impl<'a> Chooser<'a> {
    /// `None`: an answer is missing.
    pub(super) fn choose(&self, link: &'a Link) -> Option<Choice> {
        let present = listed(&link.place.queries, self.answers)?;
        let mut choice = Choice { since: link.choice.as_ref().map_or(self.now, |it| it.since), ..Choice::default() };
        let kept = self.kept(link, &ids(&present), &mut choice);
        let earlier = self.others(link, &link.place.earlier, Rule::AdditionsForward);
        for (query, instances) in &present {
            let mut chosen: Vec<Instance> = Vec::new();
            // An instance that has moved has its old key, so its new address must wait until the old one is gone.
            for instance in instances.iter().filter(|it| kept.is_empty() || !kept.contains_key(&it.key())) {
                match self.lacking(link, &earlier, query, instance, &mut choice) {
                    Some(by) => {
                        choice.hold_back(by, false);
                        choice.coming.insert(instance.key());
                    }
                    None => chosen.push(instance.clone()),
                }
            }
            chosen.extend(kept.values().filter(|(of, _)| *of == query).map(|(_, instance)| (*instance).clone()));
            chosen.sort_by(|a, b| (&a.node, &a.id, &a.name).cmp(&(&b.node, &b.id, &b.name)));
            choice.instances.extend(chosen.iter().map(id));
            let before = link.choice.as_ref().and_then(|before| before.answers.get(query));
            choice.answers.insert(query.clone(), Answer::new(Arc::new(Data::Services(Arc::new(chosen))), before));
        }
        if !choice.coming.is_empty() {
            for (_, instance) in link.progress.possible() {
                choice.coming.remove(&instance.key());
            }
        }
        Some(choice)
    }

    /// The instances that are gone and that a later task may still have, by their keys.
    fn kept(
        &self,
        link: &'a Link,
        present: &BTreeSet<InstanceId>,
        choice: &mut Choice,
    ) -> BTreeMap<String, (&'a Query, &'a Instance)> {
        let (later, mut kept) = (self.others(link, &link.place.later, Rule::RemovalsBackward), BTreeMap::new());
        for (listed_by, instance) in link.progress.possible().take_while(|_| !later.is_empty()) {
            let id = id(instance);
            let may_have =
                |it: &&Other<'_>| it.link.possible.contains(&id) || it.link.progress.basis == Basis::Restored;
            let Some(user) = later.iter().find(may_have).filter(|_| !present.contains(&id)) else { continue };
            // The condition may have changed. An instance that it leaves out on purpose is not watched any more.
            let queries = || link.place.queries.iter();
            let successor = queries().find(|query| query.may_list(&instance.name) && !user.sees.contains(&id));
            if let Some(query) = queries().find(|query| *query == listed_by).or(successor) {
                kept.entry(instance.key()).or_insert_with(|| {
                    choice.hold_back(user.name, true);
                    (query, instance)
                });
            }
        }
        kept
    }

    /// An earlier task that must apply a present instance before this task gets it.
    fn lacking(
        &self,
        link: &Link,
        earlier: &[Other<'a>],
        query: &Query,
        instance: &Instance,
        choice: &mut Choice,
    ) -> Option<&'a TaskName> {
        let id = id(instance);
        if link.possible.contains(&id) && link.progress.basis != Basis::Restored {
            return None;
        }
        // A task that waits for its first apply is inspected with what it will get.
        let is_awaited = |other: &Other<'_>| link.is_unknown() && other.link.progress.basis != Basis::Success;
        for other in earlier.iter().filter(|other| !other.link.certain.contains(&id) && !is_awaited(other)) {
            let queries = &other.link.place.queries;
            if queries.contains(query) || other.sees.contains(&id) || other.link.possible.contains(&id) {
                return Some(other.name);
            }
            for similar in queries.iter().filter(|it| it.source() == query.source() && it.may_list(&instance.name)) {
                let appeared = link.choice.as_ref().and_then(|it| it.unseen.get(&id).copied()).unwrap_or(self.now);
                choice.unseen.insert(id, appeared);
                let decided_at = Some(appeared + ANSWER_DELAY_MAX).filter(|at| *at > self.now);
                if decided_at.is_some() || !self.answers.contains_key(similar) || (self.is_failing)(similar) {
                    choice.expires = choice.expires.into_iter().chain(decided_at).min();
                    if appeared == choice.since {
                        choice.undecided = Some(other.name.clone());
                    }
                    return Some(other.name);
                }
            }
        }
        None
    }

    fn others(&self, of: &Link, names: &'a BTreeSet<TaskName>, rule: Rule) -> Vec<Other<'a>> {
        let other = |name| {
            let link = self.links.get(name)?;
            let own = link.place.queries.iter().filter(|query| !of.place.queries.contains(query));
            let sees = own.filter_map(|query| self.answers.get(query)).flat_map(|it| it.data.instances()).map(id);
            Some(Other { name, link, sees: sees.collect() })
        };
        names.iter().filter(|_| self.rules.keep(rule)).filter_map(other).collect()
    }
}
