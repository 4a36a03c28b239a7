//! Decides where the state of a task is, so that a run creates nothing twice and destroys nothing of another task.
//!
//! [`decide`] gets the places that an agent knows, and what the run has read in them so far. It names the next place to read,
//! or ends the search. The first rule that applies counts:
//!
//! 1. A state with resources of another task is not used.
//! 2. A current version in the cluster is the state.
//! 3. The cluster's record says where the last run has kept it.
//! 4. The last `init` in the task's directory says that, if the record agrees or knows no more.
//! 5. CTS or the first release may have left a state in Consul. It is copied once.
//!
//! A state that has existed and is not found stops the run.

use std::collections::BTreeMap;

use super::{Access, Location, Workspace};
use crate::state::file::Outline;
use crate::state::{StateSummary, StateVersion};

/// A place that may have the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SearchPlace {
    /// The backend of this run.
    Own,
    /// The cluster's storage.
    Cluster,
    /// The location in the cluster's record.
    Recorded,
    /// The backend of the last `init` in the task's directory.
    Directory,
    /// Consul, at the path of CTS.
    Consul,
    /// Consul, at the path that the first release made of a `kv_path` without a slash at its end.
    FormerPath,
}

/// What a run has found in a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// It has no state of the task.
    Nothing,
    /// It has this state.
    State(Outline),
    /// It has not answered, or has refused.
    Unreadable,
}

/// What a run knows before it reads anything.
#[derive(Debug, Clone)]
pub struct Places<'a> {
    /// The task.
    pub task: &'a str,
    /// The cluster's record. It is empty if the cluster stores none.
    pub record: &'a Workspace,
    /// The backend of the run.
    pub own: Access,
    /// What the cluster stores.
    pub cluster: InCluster,
    /// The last `init` in the directory.
    pub directory: Option<LastInit>,
    /// The recorded location with this agent's address. `None`: it cannot reach a backend of that kind.
    pub recorded: Option<Access>,
    /// Those of [`SearchPlace::Consul`] and [`SearchPlace::FormerPath`] that exist for this agent.
    pub left_over: Vec<SearchPlace>,
    /// The directory is as its last `init` has left it.
    pub is_initialised: bool,
    /// There are other agents.
    pub is_clustered: bool,
    /// The run plans. Other runs may use a shared state, so that a person can repair it.
    pub plans: bool,
}

/// The state of a task in the cluster's storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InCluster {
    /// It never had one.
    Never,
    /// It has the current version.
    Current,
    /// A run has moved this version to a backend. The lineage of some encrypted states is empty.
    MovedOut(StateVersion),
}

impl InCluster {
    /// Reads it from the index of the state.
    pub fn of(stored: &StateSummary) -> Self {
        match stored.versions.first() {
            _ if stored.current.is_some() => Self::Current,
            Some(newest) => Self::MovedOut(StateVersion { lineage: newest.lineage.clone(), serial: newest.serial }),
            None => Self::Never,
        }
    }

    fn is_continued_by(&self, state: &Outline) -> bool {
        match self {
            Self::MovedOut(last) if last.lineage.is_empty() => state.has_resources,
            Self::MovedOut(last) => state.version.as_ref().is_some_and(|version| version.continues(last)),
            Self::Never | Self::Current => true,
        }
    }

    fn was_newer_than(&self, state: &Outline) -> bool {
        let Self::MovedOut(last) = self else { return false };
        state.version.as_ref().is_some_and(|version| last.continues(version) && last != version)
    }
}

/// The backend of the last `init` in a directory.
#[derive(Debug, Clone)]
pub struct LastInit {
    /// Where it leads.
    pub access: Access,
    /// How it differs from the backend of the run.
    pub difference: BackendDifference,
}

/// How the arguments of two backends differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendDifference {
    /// Not at all.
    None,
    /// Only in the way to Consul.
    WayToConsul,
    /// In more.
    Other,
}

/// What a run does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchDecision {
    /// Read this place, and ask again.
    Read(SearchPlace),
    /// Use the run's backend, with the directory as it is.
    Use,
    /// Use it, but let the directory forget its earlier backend. `init` would copy everything in that.
    UseAfterReset,
    /// Copy the state from this place to the run's backend.
    Copy(SearchPlace),
    /// Hold the task.
    Hold(SearchDoubt),
    /// Fail. The next attempt searches again.
    Fail(Failure),
}

/// Why only a person can say how the task goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchDoubt {
    /// The state has resources of this other task.
    SharedWith(String),
    /// The task has run before, and the run's backend has no state.
    Missing,
    /// It has another state than the recorded one, or an older version.
    Outdated,
    /// The agent cannot reach the recorded location.
    OutOfReach,
    /// Neither the recorded location nor the run's backend has the state.
    InNeither,
    /// They have unrelated states with resources.
    TwoStates,
}

/// Why a run cannot go on now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// This place may have the state, and cannot be read.
    Unreadable(SearchPlace),
    /// The directory has last used a cluster that this agent does not see.
    InOtherCluster,
    /// The state has left the cluster for a place that this agent does not know.
    MovedAway,
}

/// Returns the next step, and the record with what the search has learned. A run stores that once its backend has the state.
pub fn decide(places: &Places<'_>, found: &BTreeMap<SearchPlace, Found>) -> (SearchDecision, Workspace) {
    let mut search = Search { places, found, record: places.record.clone() };
    let (Ok(decision) | Err(decision)) = search.run();
    (decision, search.record)
}

/// `Err` ends a pass early: a place is not read yet, or cannot be read.
type SearchResult<T = SearchDecision> = Result<T, SearchDecision>;

/// One pass over the rules.
struct Search<'a> {
    places: &'a Places<'a>,
    found: &'a BTreeMap<SearchPlace, Found>,
    record: Workspace,
}

impl<'a> Search<'a> {
    fn run(&mut self) -> SearchResult {
        let Places { task, record, own, cluster, directory, plans, .. } = self.places;
        if *plans && own.url.is_some() {
            // A person may have pushed a shared state to the cluster, to bring it to a new URL.
            let pushed = (*cluster == InCluster::Current).then_some(SearchPlace::Cluster);
            for place in [SearchPlace::Own].into_iter().chain(pushed) {
                if let Some(other) = self.read(place)?.and_then(|state| state.task_besides(task)) {
                    return Ok(SearchDecision::Hold(SearchDoubt::SharedWith(other.to_owned())));
                }
            }
        }
        if *cluster == InCluster::Current {
            return Ok(if own.is_cluster() { self.use_own() } else { SearchDecision::Copy(SearchPlace::Cluster) });
        }
        match &record.location {
            None if record.is_unlocated && directory.is_none() => self.verify(),
            // The URL came from the environment, so the directory does not know it.
            Some(Location::Cluster) if record.has_other_url(own) => self.verify(),
            None | Some(Location::Cluster) => self.follow_directory(),
            // The directory also has the address and the credentials for a copy.
            _ if directory.as_ref().is_some_and(|last| record.is_at(&last.access)) => self.follow_directory(),
            _ if record.is_at(own) => Ok(self.use_own()),
            Some(location) if *location == own.location => self.verify(),
            Some(_) => self.follow_record(),
        }
    }

    /// Requires the run's backend to show the recorded state, because its address is new.
    fn verify(&mut self) -> SearchResult {
        let own = self.read(SearchPlace::Own)?;
        if self.accepts(own) {
            self.record.note_verified(&self.places.own);
            return Ok(self.use_own());
        }
        if self.record.location.is_none() {
            if self.places.own.is_cluster()
                && let Some(place) = self.find_for_cluster()?
            {
                return Ok(SearchDecision::Copy(place));
            }
            if self.is_at_former_path()? {
                return Ok(SearchDecision::Copy(SearchPlace::FormerPath));
            }
        }
        Ok(SearchDecision::Hold(if own.is_some() { SearchDoubt::Outdated } else { SearchDoubt::Missing }))
    }

    /// Looks at the recorded location, which is not that of the run.
    fn follow_record(&mut self) -> SearchResult {
        let own = self.read(SearchPlace::Own)?;
        let is_used = own.is_some_and(|own| own.has_resources);
        // The operator of a single agent chooses the configured state by removing `.terraform`.
        if is_used && self.places.directory.is_none() && !self.places.is_clustered {
            return Ok(self.use_own());
        }
        let Some(access) = &self.places.recorded else { return Ok(SearchDecision::Hold(SearchDoubt::OutOfReach)) };
        let recorded = self.read(SearchPlace::Recorded)?;
        let Some(state) = recorded.filter(|state| self.record.is_at(access) || self.accepts(Some(state))) else {
            // A person may have moved it.
            return Ok(if self.accepts(own) { self.use_own() } else { SearchDecision::Hold(SearchDoubt::InNeither) });
        };
        if is_used && !own.is_some_and(|own| state.continues(own) || own.continues(state)) {
            return Ok(if state.has_resources { SearchDecision::Hold(SearchDoubt::TwoStates) } else { self.use_own() });
        }
        if self.places.own.is_cluster() {
            // The copy that stays behind looks like a state that CTS has left.
            self.import_once(state);
        }
        Ok(SearchDecision::Copy(SearchPlace::Recorded))
    }

    /// Looks in the backend of the last `init`, and then for left-over states.
    fn follow_directory(&mut self) -> SearchResult {
        let is_for_cluster = self.places.own.is_cluster();
        if self.places.is_initialised && !(is_for_cluster && self.has_moved_out()) {
            return Ok(SearchDecision::Use);
        }
        let found = if is_for_cluster { self.find_for_cluster()? } else { self.find_for_backend()? };
        Ok(match found {
            Some(place) => SearchDecision::Copy(place),
            None if !self.has_moved_out() && self.is_at_former_path()? => SearchDecision::Copy(SearchPlace::FormerPath),
            None if is_for_cluster => SearchDecision::UseAfterReset,
            None => self.use_own(),
        })
    }

    /// Finds the state for a cluster that has none.
    fn find_for_cluster(&mut self) -> SearchResult<Option<SearchPlace>> {
        let earlier = self.earlier_backend();
        let mut places = Vec::from_iter(earlier.map(|_| SearchPlace::Directory));
        // Files may be left from before the state was in Consul.
        let is_in_files =
            |last: &LastInit| matches!(&last.access.location, Location::Backend { kind, .. } if kind == "local");
        if self.places.left_over.contains(&SearchPlace::Consul) && earlier.is_none_or(is_in_files) {
            places.push(SearchPlace::Consul);
        }
        for place in places {
            let Some(state) = self.read(place)? else { continue };
            let is_the_state = if self.has_moved_out() {
                self.places.cluster.is_continued_by(state)
            } else {
                state.has_resources && self.import_once(state)
            };
            if is_the_state {
                return Ok(Some(place));
            }
        }
        if self.has_moved_out() { Err(SearchDecision::Fail(Failure::MovedAway)) } else { Ok(None) }
    }

    /// Finds the state for a configured backend. `None`: that backend has it, or there is none.
    fn find_for_backend(&self) -> SearchResult<Option<SearchPlace>> {
        let cluster = &self.places.cluster;
        match self.earlier_backend() {
            Some(last) if last.access.location != Location::Cluster => match self.read(SearchPlace::Directory) {
                // Another agent has moved a newer version out of the cluster.
                Ok(Some(state)) if cluster.was_newer_than(state) => {}
                Ok(Some(state)) if state.has_resources => return Ok(Some(SearchPlace::Directory)),
                Ok(Some(state)) if cluster.is_continued_by(state) => return Ok(None),
                Ok(_) => {}
                Err(SearchDecision::Fail(_)) if self.can_do_without(last)? => return Ok(None),
                Err(decision) => return Err(decision),
            },
            Some(_) if !self.has_moved_out() && self.record.url.is_none() => {
                return Err(SearchDecision::Fail(Failure::InOtherCluster));
            }
            Some(_) | None => {}
        }
        if !self.has_moved_out() {
            return Ok(None);
        }
        // People may replace the state in a backend that this agent has used.
        let was_used_here = self.places.directory.is_some() && self.earlier_backend().is_none();
        match self.read(SearchPlace::Own)? {
            Some(own) if cluster.is_continued_by(own) => Ok(None),
            Some(own) if was_used_here && own.has_resources && !cluster.was_newer_than(own) => Ok(None),
            _ => Err(SearchDecision::Fail(Failure::MovedAway)),
        }
    }

    /// Whether the run's backend has the state of an earlier one that no longer answers: Consul has another address, or the
    /// address of a database has another password.
    fn can_do_without(&self, last: &LastInit) -> SearchResult<bool> {
        if last.difference == BackendDifference::WayToConsul {
            let own = self.read(SearchPlace::Own)?;
            return Ok(own.is_some_and(|own| own.has_resources && !self.places.cluster.was_newer_than(own)));
        }
        let is_comparable = self.record.version.is_some() && self.record.location() == Some(&self.places.own.location);
        Ok(is_comparable && self.read(SearchPlace::Own)?.is_some_and(|own| self.accepts(Some(own))))
    }

    /// Whether the first release has left the state, and the run's backend has none that was ever used.
    fn is_at_former_path(&mut self) -> SearchResult<bool> {
        if !self.places.left_over.contains(&SearchPlace::FormerPath) {
            return Ok(false);
        }
        let Some(state) = self.read(SearchPlace::FormerPath)?.filter(|state| state.is_only_of(self.places.task)) else {
            return Ok(false);
        };
        let is_replaced = self.read(SearchPlace::Own)?.is_some_and(|own| own.has_resources || own.continues(state));
        Ok(!is_replaced && self.import_once(state))
    }

    /// Notes the copy of a left-over state. `false`: a run has copied it before, and a person has deleted or moved the copy.
    fn import_once(&mut self, state: &Outline) -> bool {
        let Some(version) = &state.version else { return true };
        let is_new = !self.record.has_imported(version);
        if is_new {
            self.record.note_imported(version.clone());
        }
        is_new
    }

    fn read(&self, place: SearchPlace) -> SearchResult<Option<&'a Outline>> {
        match self.found.get(&place) {
            // With a current version there, the search has ended before.
            None if place == SearchPlace::Own && self.places.own.is_cluster() => Ok(None),
            None => Err(SearchDecision::Read(place)),
            Some(Found::Unreadable) => Err(SearchDecision::Fail(Failure::Unreadable(place))),
            Some(Found::Nothing) => Ok(None),
            Some(Found::State(state)) => Ok(Some(state)),
        }
    }

    fn accepts(&self, state: Option<&Outline>) -> bool {
        self.record.accepts(state.and_then(|state| state.version.as_ref()))
    }

    fn use_own(&self) -> SearchDecision {
        if self.earlier_backend().is_some() { SearchDecision::UseAfterReset } else { SearchDecision::Use }
    }

    /// The last `init`, if it had another backend than the run.
    fn earlier_backend(&self) -> Option<&'a LastInit> {
        self.places.directory.as_ref().filter(|last| last.difference != BackendDifference::None)
    }

    fn has_moved_out(&self) -> bool {
        matches!(self.places.cluster, InCluster::MovedOut(_))
    }
}

#[cfg(test)]
mod tests;
