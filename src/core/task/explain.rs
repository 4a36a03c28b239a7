//! Explains why each task has an instance or not.
//!
//! Three things are combined: what the leader knows ([`KnownInstances`]), what the sources say now ([`Lookup`]), and the
//! changes that runs name. A lookup never reaches a task.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::{Collect as _, Sort as _};

use crate::access::{Role, ScopedRoles};
use crate::definition::{Instance, Presence, Query, hashed_name};
use crate::ids::TaskName;
use crate::rollout::wait::{Hint, InstanceLocation, InstanceName, PASSING};
use crate::task::input_changes::endpoint;
use crate::task::report::RunEvent;
use crate::task::run_search::TaskRuns;
use crate::task::{ChangeAction, ChangedItem};

/// What the leader knows about the instances that match a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownInstances {
    /// The name, which may now also match a pod or an allocation.
    pub name: InstanceName,
    /// The caller's permissions.
    pub roles: ScopedRoles,
    /// The selected tasks.
    pub tasks: Vec<TaskInstances>,
    /// Advice about a name that no task knows.
    pub hint: Option<Hint>,
}

/// What one task knows about the instances that match a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskInstances {
    /// The task name.
    pub task: TaskName,
    /// The task's queries for instances.
    pub(crate) queries: Vec<Query>,
    /// The services in the latest results of those queries.
    pub(crate) services: Vec<String>,
    /// Whether each query has a result.
    pub(crate) has_all_results: bool,
    /// The matches that are listed or may be applied, each with its presence and whether it is listed.
    pub(crate) located: Vec<(Instance, Presence, bool)>,
    /// The hashed names of the failing instances that the task keeps.
    pub(crate) kept_failing: BTreeSet<u64>,
    /// The matches that recently left the results.
    pub(crate) departed: Vec<Instance>,
    /// The presence of any instance that is not in `located`.
    pub(crate) other_presence: Presence,
}

/// What a source says now about a query's services, regardless of health and filter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lookup {
    /// The matching instances.
    pub found: Vec<FoundInstance>,
    /// The services that were searched.
    pub searched: BTreeSet<String>,
    /// Why the result may be incomplete or outdated.
    pub errors: BTreeSet<String>,
    /// Why the source may have hidden instances without an error.
    pub missing_permissions: BTreeSet<String>,
}

impl Lookup {
    /// Whether the searched services can have no other match.
    pub fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.missing_permissions.is_empty()
    }
}

/// An instance that a source has, whether or not a task receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundInstance {
    /// The instance.
    pub instance: Instance,
    /// One sentence for each reason why the instance is not passing.
    pub problems: Vec<String>,
    /// The query's filter, if it excludes the instance.
    pub excluding_filter: Option<String>,
}

/// What the sources say about a matching instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceStatus<'a> {
    /// A source has the instance.
    Found(&'a FoundInstance),
    /// The searched services do not have the instance.
    Absent,
    /// The instance was not found, but a source may have it.
    Unknown,
}

/// One instance that matches the name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceMatch<'a> {
    /// The instance ID.
    pub id: &'a str,
    /// The address and port.
    pub endpoint: String,
    /// `None` if only the run history remembers the instance.
    pub instance: Option<&'a Instance>,
    /// `None` unless the caller may operate a task that knows the instance. The same goes for its address and node.
    pub source: Option<SourceStatus<'a>>,
    /// The tasks that know the instance or watch its service.
    pub tasks: Vec<TaskMatch<'a>>,
}

/// Why one task has an instance or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskMatch<'a> {
    /// Whether the task has the instance, and whether its latest results list it.
    pub location: InstanceLocation,
    /// Whether the task agrees with its source, so that its obstacles do not concern the instance.
    pub is_settled: bool,
    /// Whether the task keeps the instance although it is failing, for itself or for a later task.
    pub is_kept: bool,
    /// The task's filter, if it excludes the instance.
    pub excluding_filter: Option<&'a str>,
    /// Whether the instance exists, but not in the sources and datacenters that the task watches.
    pub is_elsewhere: bool,
    /// The latest run that added the instance.
    pub added: Option<&'a RunEvent>,
    /// The latest run that removed the instance.
    pub removed: Option<&'a RunEvent>,
}

impl TaskMatch<'_> {
    /// Whether neither this run nor a later one is known to have added or removed the instance.
    pub fn is_unnamed_since(&self, run: &RunEvent) -> bool {
        self.added.iter().chain(&self.removed).all(|named| named.start_time < run.start_time)
    }
}

/// The ID, endpoint, service and key of an instance. The run history has only the first two.
type MatchKey<'a> = (&'a str, String, &'a str, String);

fn identity(instance: &Instance) -> MatchKey<'_> {
    (&instance.id, endpoint(instance), &instance.name, instance.key())
}

/// Whether a change concerns a known instance, possibly at an earlier address. If the ID is the service name, as it is by
/// default in Consul, a removal at another address concerns another instance.
fn is_same_instance((id, endpoint, service, _): &MatchKey<'_>, cause: &ChangedItem) -> bool {
    let may_be_other = cause.change == ChangeAction::Removed && (id == service || service.is_empty());
    cause.has_id(id) && (!may_be_other || cause.address.as_ref() == Some(endpoint))
}

/// Everything that one task has about the matches, by identity.
struct TaskEvidence<'a> {
    known: &'a TaskInstances,
    runs: Option<&'a TaskRuns<'a>>,
    /// Empty unless the caller may operate the task.
    lookups: Vec<&'a Lookup>,
    found: BTreeMap<MatchKey<'a>, &'a FoundInstance>,
    located: BTreeMap<MatchKey<'a>, &'a (Instance, Presence, bool)>,
    departed: BTreeMap<MatchKey<'a>, &'a Instance>,
}

impl KnownInstances {
    /// Whether the caller may see what a task's sources say.
    pub fn may_look_up(&self, task: &TaskInstances) -> bool {
        self.roles.allows_task(Role::Operate, &task.task)
    }

    /// Returns the queries to look up in their sources.
    pub fn queries(&self) -> BTreeSet<Query> {
        self.tasks.iter().filter(|task| self.may_look_up(task)).flat_map(|task| &task.queries).cloned().collect_set()
    }

    /// Returns all matches. Those that some task is missing come first.
    pub fn explain<'a>(
        &'a self,
        lookups: &'a BTreeMap<Query, Lookup>,
        runs: &'a BTreeMap<&TaskName, TaskRuns<'a>>,
    ) -> Vec<InstanceMatch<'a>> {
        let evidence = |task: &'a TaskInstances| {
            let queries = if self.may_look_up(task) { task.queries.as_slice() } else { &[] };
            TaskEvidence::new(
                task,
                queries.iter().filter_map(|query| lookups.get(query)).collect(),
                runs.get(&task.task),
            )
        };
        let tasks: Vec<_> = self.tasks.iter().map(evidence).collect();
        let mut instances: BTreeMap<MatchKey<'a>, Option<&Instance>> = BTreeMap::new();
        for task in &tasks {
            instances.extend(task.located.iter().map(|(identity, (instance, ..))| (identity.clone(), Some(instance))));
            instances.extend(task.found.iter().map(|(identity, found)| (identity.clone(), Some(&found.instance))));
        }
        // The former addresses of an instance are not matches of their own.
        let mut keys = instances.keys().map(|(.., key)| key.clone()).collect_set();
        for instance in self.tasks.iter().flat_map(|task| &task.departed) {
            if keys.insert(instance.key()) {
                instances.insert(identity(instance), Some(instance));
            }
        }
        // After a failover, only the runs remember an instance that left.
        for task in &tasks {
            let causes = task.runs.into_iter().flat_map(TaskRuns::causes);
            for cause in causes.filter(|cause| cause.has_name(&self.name, &task.known.task, &self.roles)) {
                if !instances.keys().any(|identity| is_same_instance(identity, cause)) {
                    instances.insert((&cause.name, cause.address.clone().unwrap_or_default(), "", String::new()), None);
                }
            }
        }
        let mut matches: Vec<_> =
            instances.into_iter().map(|(identity, instance)| explain_match(identity, instance, &tasks)).collect();
        matches.stable_sort_by_key(|found| found.tasks.iter().all(|task| task.location.presence == Presence::Present));
        matches
    }
}

fn explain_match<'a>(
    identity: MatchKey<'a>,
    instance: Option<&'a Instance>,
    tasks: &[TaskEvidence<'a>],
) -> InstanceMatch<'a> {
    let is_cause = |cause: &ChangedItem| cause.has_id(identity.0) && cause.address.as_ref() == Some(&identity.1);
    let found_anywhere = tasks.iter().find_map(|task| task.found.get(&identity).copied());
    let mut source = found_anywhere.map(SourceStatus::Found);
    let mut task_matches = Vec::new();
    for task in tasks {
        let found = task.found.get(&identity);
        let located = task.located.get(&identity);
        let runs = task.runs.map_or_default(|runs| runs.of_instance(is_cause));
        let has_known_it = located.is_some() || task.departed.contains_key(&identity) || !runs.runs.is_empty();
        if !has_known_it && found.is_none() && !task.known.watches(identity.2) {
            continue;
        }
        let (presence, is_listed) =
            located.map_or((task.known.other_presence, false), |(_, presence, is_listed)| (*presence, *is_listed));
        let is_complete = task.lookups.iter().all(|lookup| lookup.is_complete());
        let is_absent = !task.lookups.is_empty() && is_complete && found.is_none();
        if found_anywhere.is_none() && has_known_it && !task.lookups.is_empty() {
            // A watch that suspects an ACL keeps listing what the lookup does not find.
            let is_gone = is_absent && !is_listed;
            source = if is_gone { source.or(Some(SourceStatus::Absent)) } else { Some(SourceStatus::Unknown) };
        }
        // The task's results can be older than the lookup.
        let is_wanted = found.map_or(is_listed && !is_absent, |found| {
            found.instance.status == PASSING && found.excluding_filter.is_none()
        });
        let is_kept = located.is_some_and(|(instance, ..)| task.known.kept_failing.contains(&hashed_name(instance)));
        let expected = if is_wanted || is_kept { Presence::Present } else { Presence::Absent };
        task_matches.push(TaskMatch {
            location: InstanceLocation { task: task.known.task.clone(), presence, is_listed },
            is_settled: task.known.has_all_results && presence == expected && is_listed == is_wanted,
            is_kept,
            excluding_filter: if is_kept { None } else { found.and_then(|found| found.excluding_filter.as_deref()) },
            is_elsewhere: is_absent && found_anywhere.is_some(),
            added: runs.added,
            removed: runs.removed,
        });
    }
    InstanceMatch { id: identity.0, endpoint: identity.1, instance, source, tasks: task_matches }
}

impl<'a> TaskEvidence<'a> {
    fn new(known: &'a TaskInstances, lookups: Vec<&'a Lookup>, runs: Option<&'a TaskRuns<'a>>) -> Self {
        let mut found = BTreeMap::new();
        for instance in lookups.iter().flat_map(|lookup| &lookup.found) {
            // A filter excludes an instance from the task only if no other query of the task selects it.
            let first = found.entry(identity(&instance.instance)).or_insert(instance);
            if instance.excluding_filter.is_none() {
                *first = instance;
            }
        }
        let located = known.located.iter().map(|entry| (identity(&entry.0), entry)).collect_map();
        let departed = known.departed.iter().map(|instance| (identity(instance), instance)).collect_map();
        Self { known, runs, lookups, found, located, departed }
    }
}

impl TaskInstances {
    /// Whether the task names this service, or has instances of it. Only a source evaluates a regexp.
    fn watches(&self, service: &str) -> bool {
        let names_service = |query: &Query| !query.is_regexp() && query.may_list(service);
        self.queries.iter().any(names_service) || self.services.iter().any(|name| name == service)
    }
}
