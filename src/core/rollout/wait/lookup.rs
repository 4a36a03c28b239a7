//! Looks up a caller's argument among all instances and pods that the selected tasks know.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;

use super::argument_errors::close_match;
use super::instance::workloads;
use super::{Goal, Hint, InstanceArgError, InstanceName, TaskWaitInfo, WaitError, WaitPoll, Waits};
use crate::definition::{Instance, Query, SourceId};

/// What a caller's argument can refer to.
#[derive(Debug, Default)]
pub struct Candidates<'a> {
    /// The names of the selected tasks.
    pub tasks: Vec<&'a str>,
    /// The queries of the selected tasks.
    pub queries: BTreeSet<&'a Query>,
    /// The instances that the queries list or that the tasks may still have, including duplicates.
    pub instances: Vec<&'a Instance>,
    /// The IDs of the instances that, according to the run history, left before this leader's first run.
    pub removed_ids: Vec<&'a str>,
    /// The services that lost instances before that run, if the run history is missing some of their IDs.
    pub services_with_unlisted_removals: Vec<&'a str>,
}

impl Candidates<'_> {
    fn sources(&self) -> BTreeSet<SourceId> {
        self.queries.iter().map(|query| query.source()).collect_set()
    }

    /// Whether a service with unlisted removals has instance IDs of this form, such as node names.
    fn may_have_lost(&self, form: InstanceArgError) -> bool {
        self.instances.iter().any(|it| {
            self.services_with_unlisted_removals.contains(&it.name.as_str())
                && InstanceArgError::from_group_name(&it.id, it) == Some(form)
        })
    }
}

impl Waits {
    /// Lets a name also match the instances of a pod or an allocation, unless it is an instance ID.
    pub fn resolve(&self, name: &InstanceName, candidates: &Candidates<'_>) -> InstanceName {
        if name.is_ip() || self.current_and_departed(candidates).any(|it| name.is_id_of(it)) {
            return name.clone();
        }
        let sources = candidates.sources();
        name.as_workload(
            sources.iter().flat_map(|source| self.pods.instances_of(name.workload(), source)).collect_set(),
        )
    }

    /// Whether one of a task's instances came from a pod that this leader never saw. Any unknown name could be that
    /// pod.
    pub fn has_unnamed_pod(&self, candidates: &Candidates<'_>) -> bool {
        let sources = candidates.sources();
        let endpoints = sources.iter().filter_map(|source| self.pods.endpoints(source)).flatten();
        let ids_with_pod: BTreeSet<&String> = endpoints.map(|it| &it.instance).collect_set();
        // A pool also has instances from sources without pods.
        let may_be_pod = |instance: &Instance| sources.len() == 1 || instance.may_be_pod();
        candidates.queries.iter().filter(|query| self.pods.endpoints(&query.source()).is_some()).any(|query| {
            candidates
                .instances
                .iter()
                .any(|it| query.may_list(&it.name) && may_be_pod(it) && !ids_with_pod.contains(&it.id))
        })
    }

    /// Rejects an unmatched name if it cannot identify an instance. Otherwise returns a hint, if there is one.
    pub(super) fn check_unmatched(
        &self,
        name: &InstanceName,
        request: &WaitPoll,
        tasks: &[TaskWaitInfo<'_>],
        candidates: &Candidates<'_>,
        awaits_first_run: bool,
    ) -> Result<Option<Hint>, WaitError> {
        if request.was_seen || name.is_known_pod() || name.is_ip() {
            return Ok(None);
        }
        let text = name.to_string();
        if candidates.removed_ids.contains(&text.as_str()) {
            return Ok(None);
        }
        if let Some(error) = InstanceArgError::from_syntax(&text) {
            return Err(WaitError::NotAnInstance(text, error));
        }
        // A task is often named after its service, which is also Consul's default instance ID.
        let is_task = request.patterns.is_empty()
            && candidates.tasks.contains(&text.as_str())
            && !candidates.queries.iter().any(|query| query.may_list(&text));
        let group_error = candidates.instances.iter().find_map(|it| InstanceArgError::from_group_name(&text, it));
        let wants_added = matches!(request.goal, Goal::Added(_));
        // An instance may be named after its service or node, and one that is not passing yet is not listed.
        let may_be_id = |error| {
            wants_added || error != InstanceArgError::Task && (awaits_first_run || candidates.may_have_lost(error))
        };
        match group_error.or(is_task.then_some(InstanceArgError::Task)) {
            Some(error) if may_be_id(error) => Ok(Some(Hint::LikelyInvalid(error))),
            Some(error) => Err(WaitError::NotAnInstance(text, error)),
            None if wants_added || tasks.iter().any(|task| task.hides_inputs_from(&request.roles)) => Ok(None),
            None => Ok(self.close_match(&text, candidates).map(Hint::CloseMatch)),
        }
    }

    /// Checks that the caller may look the name up. If these tasks know no such instance, returns any advice.
    pub(crate) fn check_explainable(
        &self,
        name: &InstanceName,
        request: &WaitPoll,
        tasks: &[TaskWaitInfo<'_>],
        candidates: &Candidates<'_>,
    ) -> Result<Option<Hint>, WaitError> {
        if name.identify(tasks, &self.departures, &request.roles)?.is_seen() {
            return Ok(None);
        }
        // No name is rejected, because a source may have an instance that never passed its checks.
        Ok(self.check_unmatched(name, request, tasks, candidates, true).unwrap_or_default())
    }

    /// Returns the matching instances that recently left the results of these queries.
    pub(crate) fn departed(&self, name: &InstanceName, queries: &[&Query]) -> Vec<Instance> {
        let departed =
            self.departures.iter().filter(|(query, instance)| name.matches(instance) && queries.contains(&query));
        departed.map(|(_, instance)| instance.clone()).collect()
    }

    fn close_match(&self, text: &str, candidates: &Candidates<'_>) -> Option<String> {
        let instances = || self.current_and_departed(candidates);
        let ids: BTreeSet<&str> = instances().map(|it| it.id.as_str()).collect_set();
        let sources = candidates.sources();
        let endpoints = sources.iter().filter_map(|source| self.pods.endpoints(source)).flatten();
        // An inventory also has pods of services that the caller's tasks do not watch.
        let pods = endpoints.filter(|it| ids.contains(it.instance.as_str())).filter_map(|it| it.pod.as_deref());
        close_match(text, ids.iter().copied().chain(pods).chain(instances().flat_map(workloads))).map(str::to_owned)
    }

    fn current_and_departed<'a>(&'a self, candidates: &'a Candidates<'_>) -> impl Iterator<Item = &'a Instance> {
        let departed = self.departures.iter().filter(|(query, _)| candidates.queries.contains(query));
        candidates.instances.iter().copied().chain(departed.map(|(_, instance)| instance))
    }
}
