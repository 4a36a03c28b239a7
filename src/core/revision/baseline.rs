//! Decides which parts of the leader's copy replace those of the revision.
//!
//! A copy that differs is either an operator's change or a stale file. It counts as a change if
//!
//! 1. it has changed while this agent leads;
//! 2. it is the definition, and this agent had another one when it last led;
//! 3. every agent of the cluster has it, so that none can be stale. A single agent is the simplest case;
//! 4. an operator asks for an upgrade.
//!
//! A copy that an earlier revision had counts only by rule 1, by 3 and 4 together, or on the single agent that made the
//! revision. Missing files never count. An edit of such a copy counts only when no outdated file or variable is left in it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Definition, Digest, Revision};

/// A part of a revision of which agents have copies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// [`Definition`].
    Definition,
    /// The variables, from files and from the definition of the task.
    Variables,
    /// The files of the local package with this key.
    Files(String),
}

/// The hash of each file or variable of a part, by name.
pub type Listing = BTreeMap<String, Digest>;

/// What one agent has for a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnCopy {
    /// Its definition.
    pub definition: Definition,
    /// The hash of its variables.
    pub variables: Digest,
    /// The hashes of the local packages that it can read, by key.
    pub files: BTreeMap<String, Digest>,
}

impl OwnCopy {
    /// The hash of each part.
    pub fn parts(&self) -> BTreeMap<Part, Digest> {
        let files = self.files.iter().map(|(key, digest)| (Part::Files(key.clone()), *digest));
        [(Part::Definition, self.definition.digest()), (Part::Variables, self.variables)]
            .into_iter()
            .chain(files)
            .collect()
    }

    /// The parts that differ from those of the revision. Files that only one of the two has do not count.
    pub fn differences(&self, revision: &Revision) -> BTreeMap<Part, Digest> {
        let (mut own, stored) = (self.parts(), revision.parts());
        own.retain(|part, digest| stored.get(part).is_some_and(|stored| stored != digest));
        own
    }
}

/// The agent that chooses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// Its data directory.
    pub instance: String,
    /// The epoch of its leadership.
    pub epoch: u64,
    /// The other members that may lead, also those that are down.
    pub others: Vec<String>,
}

/// The parts of the leader's copy that replace those of the revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// These do.
    pub taken: BTreeSet<Part>,
    /// These do if all other agents have them too.
    pub if_unanimous: BTreeMap<Part, Digest>,
}

impl Choice {
    /// The parts that are taken. `others`: the copy of each other agent; `None`: it is unknown.
    pub fn with(mut self, others: &[Option<OwnCopy>]) -> BTreeSet<Part> {
        for other in others {
            let parts = other.as_ref().map(OwnCopy::parts).unwrap_or_default();
            self.if_unanimous.retain(|part, digest| parts.get(part) == Some(digest));
        }
        self.taken.into_iter().chain(self.if_unanimous.into_keys()).collect()
    }
}

/// What is known about one part of the leader's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// It has had this hash since the leadership began, and was never that of the revision.
    Found(Digest),
    /// It was that of the revision, or was edited. So every difference is an edit.
    Current,
}

/// The leader's copy of one task during one leadership.
#[derive(Debug, Clone, Default)]
pub struct Baseline {
    parts: BTreeMap<Part, Standing>,
    /// The parts that were those of an earlier revision when the leadership began, until they are up to date.
    outdated: BTreeMap<Part, Listing>,
}

impl Baseline {
    /// The leader has read its copy. The first call comes when the leadership begins.
    pub fn observe(&mut self, copy: &OwnCopy, revision: Option<&Revision>, leader: &Leader) {
        let stored = revision.map(Revision::parts).unwrap_or_default();
        let is_own =
            revision.is_some_and(|it| it.origin.epoch == leader.epoch && it.origin.instance == leader.instance);
        for (part, digest) in copy.parts() {
            let is_same = stored.get(&part) == Some(&digest);
            if is_same {
                self.outdated.remove(&part);
            }
            // A nested package becomes known with the revision that this leader has made.
            let first = if is_own { Standing::Current } else { Standing::Found(digest) };
            let standing = self.parts.entry(part).or_insert(first);
            if is_same || *standing != Standing::Found(digest) {
                *standing = Standing::Current;
            }
        }
    }

    /// The parts that are still as found, are those of an earlier revision, and need [`Self::note_outdated`].
    pub fn unlisted(&self, revision: &Revision) -> Vec<Part> {
        let is_old =
            |it: &Standing| matches!(it, Standing::Found(digest) if revision.replaced.contains(&digest.short()));
        let old = self.parts.iter().filter(|(part, it)| is_old(it) && !self.outdated.contains_key(*part));
        old.map(|(part, _)| part.clone()).filter(|part| *part != Part::Definition).collect()
    }

    /// Notes what an outdated part has before anybody edits it.
    pub fn note_outdated(&mut self, part: Part, listing: Listing) {
        self.outdated.insert(part, listing);
    }

    /// Whether an edit of this part needs [`Self::left_outdated`].
    pub fn was_outdated(&self, part: &Part) -> bool {
        self.outdated.contains_key(part)
    }

    /// A file or variable that an edit has not touched, and that would take the revision back. `stored`: the revision's.
    pub fn left_outdated(&self, part: &Part, own: &Listing, stored: &Listing) -> Option<String> {
        let found = self.outdated.get(part).filter(|found| *found != own)?;
        let is_left = |name: &&String| own.get(*name) == found.get(*name) && own.get(*name) != stored.get(*name);
        own.keys().chain(stored.keys()).find(is_left).cloned()
    }

    /// Decides for a run. `is_upgrade`: an operator has asked for the newest versions.
    pub fn choose(&mut self, copy: &OwnCopy, revision: &Revision, leader: &Leader, is_upgrade: bool) -> Choice {
        self.observe(copy, Some(revision), leader);
        let is_redefined = revision.is_redefined(&leader.instance, &copy.definition) == Some(true);
        // Another directory is another module.
        let is_moved = is_redefined && copy.definition.directory() != revision.definition.directory();
        let is_author = leader.instance == revision.origin.instance;
        // If the agent that made the revision is gone, all that are left may be stale.
        let has_author = is_author || leader.others.is_empty() || leader.others.contains(&revision.origin.agent);
        let mut choice = Choice::default();
        for (part, digest) in copy.differences(revision) {
            let is_old = revision.replaced.contains(&digest.short());
            let is_edited = self.parts.get(&part) == Some(&Standing::Current);
            let is_defined = match &part {
                Part::Definition => is_redefined,
                Part::Variables => false,
                Part::Files(key) => is_moved && !key.contains('.'),
            };
            if is_edited || (is_defined || is_upgrade) && !is_old || is_author && leader.others.is_empty() {
                choice.taken.insert(part);
            } else if is_upgrade || has_author && !is_old {
                choice.if_unanimous.insert(part, digest);
            }
        }
        choice
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Origin, Package};
    use super::*;

    #[test]
    fn an_edit_counts_only_while_the_agent_leads() {
        let stored = revision(&copy("one"));
        let mut baseline = Baseline::default();
        assert_eq!(taken(&mut baseline, "a2", &copy("two"), &stored, &[None, Some(copy("two"))]), []);
        assert_eq!(taken(&mut baseline, "a2", &copy("three"), &stored, &[None, None]), [files()]);
        assert_eq!(taken(&mut baseline, "a2", &copy("two"), &stored, &[None, None]), [files()], "the edit is undone");
    }

    #[test]
    fn files_that_are_missing_or_appear_are_no_edit() {
        let (stored, none) = (revision(&copy("one")), OwnCopy { files: BTreeMap::new(), ..copy("one") });
        let mut baseline = Baseline::default();
        assert_eq!(taken(&mut baseline, "a2", &none, &stored, &[None, None]), []);
        assert_eq!(taken(&mut baseline, "a2", &copy("two"), &stored, &[None, None]), []);
    }

    #[test]
    fn a_new_copy_counts_when_all_agents_have_it_and_an_old_one_does_not() {
        let stored = revision(&copy("two")).after(Some(&revision(&copy("one"))));
        for (text, expected) in [("three", vec![files()]), ("one", vec![])] {
            let all = [Some(copy(text)), Some(copy(text))];
            assert_eq!(taken(&mut Baseline::default(), "a2", &copy(text), &stored, &all), expected, "{text}");
        }
        let without_author = Leader { others: vec!["a3".to_owned()], ..leader("a2", 0) };
        assert_eq!(Baseline::default().choose(&copy("three"), &stored, &without_author, false), Choice::default());
    }

    #[test]
    fn a_single_agent_may_go_back_but_a_new_machine_may_not() {
        let stored = revision(&copy("two")).after(Some(&revision(&copy("one"))));
        assert_eq!(taken(&mut Baseline::default(), "a1", &copy("one"), &stored, &[]), [files()]);
        assert_eq!(taken(&mut Baseline::default(), "a9", &copy("one"), &stored, &[]), []);
    }

    #[test]
    fn a_definition_counts_when_it_has_changed_since_the_agent_led() {
        let constrained = |version: &str| {
            let providers = [("null".to_owned(), (None, Some(version.to_owned())))].into();
            OwnCopy { definition: Definition { providers, ..copy("one").definition }, ..copy("one") }
        };
        let mut stored = revision(&constrained("2")).after(Some(&revision(&constrained("1"))));
        stored.note_leader("a1", &constrained("2").definition);
        let check = |agent, version| taken(&mut Baseline::default(), agent, &constrained(version), &stored, &[None]);
        assert_eq!(check("a1", "3"), [Part::Definition]);
        assert_eq!((check("a1", "1"), check("a2", "3")), (vec![], vec![]));
    }

    #[test]
    fn an_upgrade_takes_the_copy_of_the_leader_unless_it_is_old() {
        let stored = revision(&copy("two")).after(Some(&revision(&copy("one"))));
        let upgrade = |text, other| {
            let choice = Baseline::default().choose(&copy(text), &stored, &leader("a2", 1), true);
            choice.with(&[Some(copy(other))]).contains(&files())
        };
        assert_eq!([upgrade("three", "two"), upgrade("one", "two"), upgrade("one", "one")], [true, false, true]);
    }

    #[test]
    fn the_place_of_a_local_module_is_no_part_of_the_revision() {
        let elsewhere = Definition { module: "/srv/edge".to_owned(), ..Definition::default() };
        let (here, there) = (revision(&copy("one")), revision(&OwnCopy { definition: elsewhere, ..copy("one") }));
        assert_eq!(here.id(), there.id());
        assert_eq!(there.after(Some(&here)).number, 1);
    }

    #[test]
    fn an_edit_of_an_outdated_copy_must_leave_nothing_outdated() {
        let stored = revision(&copy("two")).after(Some(&revision(&copy("one"))));
        let list =
            |entries: &[(&str, u8)]| entries.iter().map(|(name, it)| ((*name).to_owned(), Digest::of(it))).collect();
        let mut baseline = Baseline::default();
        baseline.observe(&copy("one"), Some(&stored), &leader("a2", 2));
        assert_eq!(baseline.unlisted(&stored), [files()]);
        baseline.note_outdated(files(), list(&[("main", 1), ("same", 0)]));
        let newest = list(&[("main", 2), ("same", 0), ("new", 2)]);
        let left = |own| baseline.left_outdated(&files(), &list(own), &newest);
        assert_eq!(left(&[("main", 1), ("same", 9), ("new", 2)]).as_deref(), Some("main"));
        assert_eq!(left(&[("main", 3), ("same", 0)]).as_deref(), Some("new"));
        assert_eq!(left(&[("main", 3), ("same", 0), ("new", 2)]), None);
        baseline.observe(&copy("two"), Some(&stored), &leader("a2", 2));
        assert!(!baseline.was_outdated(&files()) && baseline.unlisted(&stored).is_empty());
    }

    #[test]
    fn a_module_with_the_scheme_file_is_local() {
        let of = |module: &str| Definition { module: module.to_owned(), ..Definition::default() };
        assert_eq!(of("file:///srv/modules//edge").directory(), Some("/srv/modules"));
        assert_eq!(of("file:///srv/modules//edge").digest(), of("/etc/modules//edge").digest());
        assert_eq!(of("git::file:///srv/modules//edge").directory(), None);
    }

    fn taken(baseline: &mut Baseline, me: &str, own: &OwnCopy, of: &Revision, others: &[Option<OwnCopy>]) -> Vec<Part> {
        baseline.choose(own, of, &leader(me, others.len()), false).with(others).into_iter().collect()
    }

    fn leader(me: &str, others: usize) -> Leader {
        let all = ["a1", "a2", "a3"].into_iter().filter(|id| *id != me);
        Leader { instance: me.to_owned(), epoch: 2, others: all.take(others).map(str::to_owned).collect() }
    }

    fn files() -> Part {
        Part::Files("edge".to_owned())
    }

    fn copy(text: &str) -> OwnCopy {
        let definition = Definition { module: "/etc/edge".to_owned(), ..Definition::default() };
        OwnCopy { definition, variables: Digest::default(), files: [("edge".to_owned(), Digest::of(&text))].into() }
    }

    /// As `a1` has made it under epoch 1.
    fn revision(copy: &OwnCopy) -> Revision {
        let path = Some(copy.definition.module.clone());
        let package = Package { digest: copy.files["edge"], is_stored: true, path, ..Package::default() };
        Revision {
            number: 1,
            definition: copy.definition.clone(),
            packages: [("edge".to_owned(), package)].into(),
            origin: Origin { agent: "a1".to_owned(), instance: "a1".to_owned(), epoch: 1, ..Origin::default() },
            ..Revision::default()
        }
    }
}
