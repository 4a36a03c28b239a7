//! Decides which allocations to query for their checks, and which instances pass. Pure: time is an argument.
//!
//! - An instance passes if all of its service's checks succeeded when its client last responded.
//! - While a check is `pending` and none fails, the instance keeps its last known health, or is critical if it has
//!   none. Nomad resets a check to `pending` when the job changes it and when the client restarts.
//! - If the client has never responded, the instance has its inherited health, or else the health of its Nomad
//!   deployment.
//! - A terminal or `unknown` allocation is critical. But `unknown` ones are retained if their service would have no
//!   other instance, because it may be the servers that are partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_cluster::text;
use quorate_core::definition::Instance;
use quorate_core::task::SeenNames;

use super::api::{Allocation, Catalog, Check, ClientStatus, Registration, UNRESPONSIVE_BACKOFF};
use super::shared_checks::could_expand_to;
use crate::inventory::lister::{Failure, InstanceList, LastKnownHealth, SkippedEntry, status};

/// New allocations that do not pass yet are also queried between polls: for this long, and `STARTING_MAX` at a time.
const STARTUP_WINDOW: Duration = Duration::from_mins(1);
const STARTING_MAX: usize = 8;

/// Allocation IDs, grouped by client, least recently queried first.
pub(super) type AllocationsByNode = Vec<Vec<String>>;

/// The known check results of the allocations that have registrations.
#[derive(Debug, Default)]
pub(super) struct Health {
    allocations: BTreeMap<String, AllocationState>,
    /// When queries to each unresponsive node resume.
    paused_until: BTreeMap<String, Duration>,
    change_count: u64,
    /// Whether each instance passed in the last list, or under the previous leader or configuration.
    pub(super) last_known: LastKnownHealth,
}

#[derive(Debug, Default)]
struct AllocationState {
    node: String,
    /// `None` if the servers do not list the allocation.
    status: Option<ClientStatus>,
    /// The allocation's registration IDs.
    registrations: BTreeSet<String>,
    /// When the allocation got its latest registration, or reconnected.
    registered_at: Duration,
    /// When the allocation was last queried after `registered_at`.
    queried_at: Option<Duration>,
    /// The last check results.
    checks: Option<Vec<Check>>,
    /// Whether the last request got no response.
    is_unresponsive: bool,
    /// Whether the last response had fewer checks and awaits confirmation. To edit a check, Nomad first removes it.
    is_losing_checks: bool,
    /// Whether the job was needed to find shared checks, and could not be read.
    is_job_unreadable: bool,
    /// The job version with which the allocation was seen starting, until it reports a check.
    unchecked_version: Option<u64>,
}

impl Health {
    /// Replaces the tracked allocations with those in this catalog.
    pub(super) fn handle_catalog(&mut self, catalog: &Catalog, now: Duration) {
        let mut previous_states = std::mem::take(&mut self.allocations);
        let mut by_allocation = BTreeMap::<&String, Vec<&Registration>>::new();
        for registration in &catalog.registrations {
            by_allocation.entry(&registration.allocation).or_default().push(registration);
        }
        for (id, group) in by_allocation {
            let mut state = previous_states.remove(id).unwrap_or_default();
            let registrations: BTreeSet<String> = group.iter().map(|it| it.id.clone()).collect_set();
            if !state.can_respond() || !registrations.is_subset(&state.registrations) {
                state.registered_at = now;
                state.queried_at = None;
            }
            let status = catalog.allocations.get(id).map(|it| it.client_status);
            let version = catalog.allocations.get(id).map(|it| it.job_version);
            if state.registrations.is_empty() && status == Some(ClientStatus::Pending) {
                state.unchecked_version = version;
            }
            // No job update added these checks, so the allocation passed only because they were not set up yet.
            if state.check_count() > 0 && state.unchecked_version.take().is_some_and(|it| Some(it) == version) {
                for registration in &registrations {
                    self.last_known.remove(&SeenNames::hash_id(registration));
                }
            }
            self.allocations
                .insert(id.clone(), AllocationState { node: group[0].node.clone(), status, registrations, ..state });
        }
        self.paused_until.retain(|_, until| now < *until);
    }

    /// Handles the result of a check request. `checks` is `None` if the request failed.
    pub(super) fn handle_checks(&mut self, allocation: &str, checks: Option<Vec<Check>>, now: Duration) {
        let Some(state) = self.allocations.get_mut(allocation) else { return };
        state.queried_at = Some(now);
        state.is_unresponsive = checks.is_none();
        let Some(count) = checks.as_ref().map(Vec::len) else { return };
        if state.checks.is_none() && count > 0 || checks.iter().flatten().any(Check::passes) {
            state.unchecked_version = None;
        }
        state.is_losing_checks = count < state.check_count() && !state.is_losing_checks;
        if !state.is_losing_checks && checks != state.checks {
            state.checks = checks;
            self.change_count += 1;
        }
    }

    /// Whether an unsuccessful check may also belong to another service of the allocation, which only its job shows.
    pub(super) fn needs_job(&self, allocation: &str, checks: &[Check]) -> bool {
        !checks.iter().all(Check::passes)
            && self.allocations.get(allocation).is_some_and(|it| it.registrations.len() > 1)
    }

    pub(super) fn set_job_unreadable(&mut self, allocation: &str, is_unreadable: bool) {
        if let Some(state) = self.allocations.get_mut(allocation) {
            state.is_job_unreadable = is_unreadable;
        }
    }

    /// Handles a timeout of this allocation's client. The client's other allocations wait for the next poll.
    pub(super) fn handle_timeout(&mut self, allocation: &str, now: Duration) {
        let Some(node) = self.node_of(allocation) else { return };
        for state in self.allocations.values_mut().filter(|state| state.node == node) {
            state.queried_at.get_or_insert(Duration::ZERO);
        }
        self.handle_checks(allocation, None, now);
        self.paused_until.insert(node, now + UNRESPONSIVE_BACKOFF);
    }

    /// The ID of the client that runs an allocation.
    pub(super) fn node_of(&self, allocation: &str) -> Option<String> {
        self.allocations.get(allocation).map(|state| state.node.clone())
    }

    /// Returns a counter that increases whenever check results change.
    pub(super) fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the allocations that a poll queries.
    pub(super) fn pollable_allocations(&self, now: Duration) -> AllocationsByNode {
        self.select(|_| true, usize::MAX, now)
    }

    /// Returns the allocations that have not been queried since their latest registration.
    pub(super) fn unqueried_allocations(&self, now: Duration) -> AllocationsByNode {
        self.select(|state| state.queried_at.is_none(), usize::MAX, now)
    }

    /// The allocations whose checks may not be set up yet: those that are new since `started_at`, or are losing checks.
    pub(super) fn unsettled_allocations(&self, started_at: Duration) -> AllocationsByNode {
        let is_unsettled = |state: &AllocationState| {
            state.registered_at >= started_at
                && state.status == Some(ClientStatus::Pending)
                && state.checks.as_ref().is_some_and(Vec::is_empty)
                || state.is_losing_checks && !state.is_unresponsive
        };
        self.select(is_unsettled, usize::MAX, started_at)
    }

    /// Returns a limited number of new allocations that do not pass yet.
    pub(super) fn starting_allocations(&self, now: Duration) -> AllocationsByNode {
        let is_starting = |state: &AllocationState| {
            now < state.registered_at + STARTUP_WINDOW
                && !state.is_unresponsive
                && !state.checks.iter().flatten().all(Check::passes)
        };
        self.select(is_starting, STARTING_MAX, now)
    }

    fn select(
        &self,
        predicate: impl Fn(&AllocationState) -> bool,
        count_max: usize,
        now: Duration,
    ) -> AllocationsByNode {
        let is_paused = |state: &AllocationState| self.paused_until.get(&state.node).is_some_and(|until| now < *until);
        let mut candidates: Vec<_> =
            self.allocations.iter().filter(|(_, it)| it.can_respond() && !is_paused(it) && predicate(it)).collect();
        candidates.stable_sort_by_key(|(_, state)| state.queried_at);
        let mut positions = BTreeMap::new();
        let mut nodes = AllocationsByNode::new();
        for (id, state) in candidates.into_iter().take(count_max) {
            let position = *positions.entry(&state.node).or_insert_with(|| {
                nodes.push(Vec::new());
                nodes.len() - 1
            });
            nodes[position].push(id.clone());
        }
        nodes
    }

    /// Converts Nomad's registrations to instances with their health, and records that health as the last known.
    pub(super) fn instance_list(&mut self, catalog: &Catalog, namespace: &str) -> Result<InstanceList, Failure> {
        let health =
            catalog.registrations.iter().filter_map(|it| Some((SeenNames::hash_id(&it.id), self.is_passing(it)?)));
        self.last_known = health.collect_map();
        let (with_address, without_address): (Vec<_>, Vec<_>) =
            catalog.registrations.iter().partition(|it| !it.address.trim().is_empty());
        let allocation = |it: &Registration| catalog.allocations.get(&it.allocation);
        let is_unknown = |it: &Registration| allocation(it).is_some_and(|it| it.client_status == ClientStatus::Unknown);
        let is_healthy = |it: &Registration| self.is_healthy(it, allocation(it));
        let available_services: BTreeSet<&String> =
            with_address.iter().filter(|it| !is_unknown(it) && is_healthy(it)).map(|it| &it.service_name).collect_set();
        let instances = with_address.iter().map(|it| Instance {
            id: it.id.clone(),
            name: it.service_name.clone(),
            address: it.address.clone(),
            port: it.port,
            tags: it.tags.clone(),
            status: status(is_healthy(it) && !(is_unknown(it) && available_services.contains(&it.service_name))),
            meta: BTreeMap::from([
                ("job".to_owned(), it.job.clone()),
                ("allocation".to_owned(), it.allocation.clone()),
            ])
            .into(),
            namespace: namespace.to_owned(),
            node_id: it.node.clone(),
            node_datacenter: it.datacenter.clone(),
            ..Instance::default()
        });
        let skipped =
            without_address.iter().map(|it| SkippedEntry { entry: it.id.clone(), reason: "it has no address".into() });
        let warnings = self.warning().into_iter().chain(self.unreadable_job_warning()).collect();
        Ok(InstanceList { skipped: skipped.collect(), warnings, ..InstanceList::new(instances.collect())? })
    }

    /// Whether a registration passes its checks, or `None` if that is unknown.
    fn is_passing(&self, registration: &Registration) -> Option<bool> {
        let last_known = || self.last_known.get(&SeenNames::hash_id(&registration.id)).copied();
        match self.allocations.get(&registration.allocation).and_then(|state| state.checks.as_deref()) {
            Some(checks) => passes(registration, checks).or_else(last_known).or(Some(false)),
            None => last_known(),
        }
    }

    fn is_healthy(&self, registration: &Registration, allocation: Option<&Allocation>) -> bool {
        let state = self.allocations.get(&registration.allocation);
        let check_health = self.is_passing(registration);
        // A registration can outlive its allocation.
        let Some(allocation) = allocation else {
            return check_health == Some(true) && state.is_some_and(|it| !it.is_unresponsive);
        };
        let deployment_health = allocation.deployment_status.as_ref().and_then(|it| it.healthy);
        match allocation.client_status {
            ClientStatus::Pending => check_health.unwrap_or(false),
            // Nomad evaluates the health of every service job allocation, so one without a result is not healthy yet.
            ClientStatus::Running => check_health
                .or(deployment_health)
                .unwrap_or(allocation.job_type != "service" && allocation.deployment_status.is_none()),
            ClientStatus::Unknown => check_health.or(deployment_health).unwrap_or(true),
            ClientStatus::Ended => false,
        }
    }

    fn unreadable_job_warning(&self) -> Option<String> {
        let (id, _) =
            self.allocations.iter().find(|(_, it)| it.is_job_unreadable && it.status == Some(ClientStatus::Running))?;
        Some(format!(
            "cannot read /v1/allocation/{id}, so a service may pass although a check that it shares is failing"
        ))
    }

    fn warning(&self) -> Option<String> {
        let unresponsive =
            self.allocations.values().filter(|it| it.is_unresponsive && it.status == Some(ClientStatus::Running));
        let nodes: BTreeSet<&String> = unresponsive.map(|state| &state.node).collect_set();
        let nodes = (!nodes.is_empty()).then(|| text::list(nodes, 1))?;
        Some(format!("no response from the Nomad client {nodes}; the affected instances keep their last known health"))
    }
}

impl AllocationState {
    fn check_count(&self) -> usize {
        self.checks.as_ref().map_or(0, Vec::len)
    }

    fn can_respond(&self) -> bool {
        !matches!(self.status, Some(ClientStatus::Unknown | ClientStatus::Ended))
    }
}

/// Whether all of this service's checks in its allocation succeed, or `None` if that depends on a pending check.
fn passes(registration: &Registration, checks: &[Check]) -> Option<bool> {
    let matches_name = |check: &&Check| {
        check.service_name() == registration.service_name && !check.belongs_to_other_task(registration)
    };
    let has_name_match = checks.iter().any(|check| matches_name(&check));
    let service_checks = checks.iter().filter(|check| {
        let is_own = if has_name_match { matches_name(check) } else { check.could_match(registration) };
        is_own || check.other_owners.iter().any(|owner| owner.matches(registration))
    });
    let mut unsuccessful = service_checks.filter(|check| !check.passes()).peekable();
    if unsuccessful.peek().is_none() {
        return Some(true);
    }
    unsuccessful.any(|check| check.status != "pending").then_some(false)
}

impl Check {
    fn passes(&self) -> bool {
        self.status == "success"
    }

    /// Returns the service name, with known variables expanded.
    fn service_name(&self) -> String {
        self.service.replace("${NOMAD_TASK_NAME}", &self.task)
    }

    /// Whether the registration definitely belongs to another task. Never true for a group service, whose checks can
    /// refer to any task.
    fn belongs_to_other_task(&self, registration: &Registration) -> bool {
        let Registration { id, allocation, service_name, .. } = registration;
        let Some(owner) = id.strip_prefix(&format!("_nomad-task-{allocation}-")) else { return false };
        let task_prefix = format!("{}-{service_name}-", self.task);
        !self.task.is_empty() && !owner.starts_with("group-") && !owner.starts_with(&task_prefix)
    }

    /// Whether the registration belongs to the same task, and the check's service name could expand to the
    /// registration's.
    fn could_match(&self, registration: &Registration) -> bool {
        let Registration { id, allocation, service_name, .. } = registration;
        let name_template = self.service_name();
        let task_prefix =
            if self.task.is_empty() { "group-".to_owned() } else { format!("{}-{service_name}-", self.task) };
        let is_same_task =
            id.strip_prefix(&format!("_nomad-task-{allocation}-")).is_none_or(|it| it.starts_with(&task_prefix));
        is_same_task && name_template.contains("${") && could_expand_to(&name_template, service_name)
    }
}

#[cfg(test)]
mod tests {
    use ClientStatus::{Ended, Pending, Running, Unknown};

    use super::super::api::DeploymentStatus;
    use super::*;

    const START: Duration = Duration::ZERO;

    #[test]
    fn a_failing_check_matches_literal_and_interpolated_service_names() {
        for (service, task, counts) in [
            ("web", "", true),
            ("db", "web", false),
            ("${NOMAD_TASK_NAME}", "web", true),
            ("${NOMAD_TASK_NAME}", "db", false),
            ("${NOMAD_META_role}", "web", true),
            ("${NOMAD_META_role}", "db", false),
            ("w${meta.a}b", "web", true),
            ("${NOMAD_JOB_NAME}-admin", "web", false),
        ] {
            let check =
                Check { service: service.into(), task: task.into(), status: "failure".into(), ..Check::default() };
            assert_eq!(passes(&registration(0), &[check]), Some(!counts), "{service} of {task}");
        }
    }

    #[test]
    fn two_tasks_with_the_same_service_each_have_their_own_health() {
        let of = |owner: &str| Registration { id: format!("_nomad-task-a0-{owner}-web-http"), ..registration(0) };
        for (written, group_passes) in [("web", false), ("${NOMAD_META_role}", true)] {
            let checks = [
                Check { service: "web".into(), task: "app".into(), status: "success".into(), ..Check::default() },
                Check { service: written.into(), task: "app-2".into(), status: "failure".into(), ..Check::default() },
            ];
            let passing = ["app", "app-2", "group-shop"].map(|owner| passes(&of(owner), &checks));
            assert_eq!(passing, [true, false, group_passes].map(Some), "{written}");
        }
    }

    #[test]
    fn an_unreachable_client_falls_back_to_last_known_or_deployment_health() {
        let catalog = catalog(&[(Running, Some(true)), (Running, Some(false)), (Running, None), (Pending, None)]);
        let mut health = Health::default();
        assert_eq!(passing(&mut health, &catalog), [true, false, false, false]);
        for (allocation, status) in [("a0", "failure"), ("a1", "success"), ("a2", "pending")] {
            health.handle_checks(allocation, Some(checks(status)), START);
            health.handle_checks(allocation, None, START);
        }
        assert_eq!(passing(&mut health, &catalog), [false, true, false, false]);
        assert!(health.warning().unwrap().contains("n0 and 1 more"));
    }

    #[test]
    fn a_pending_check_keeps_the_last_known_health() {
        for (what, steps) in [
            ("new allocation", &[("pending", false), ("success pending", false), ("success success", true)][..]),
            ("edited", &[("success", true), ("pending", true), ("pending", true), ("failure", false)]),
            ("edited while failing", &[("failure", false), ("pending", false), ("success", true)]),
            ("added", &[("", true), ("pending", true), ("success pending", true), ("failure pending", false)]),
            ("read in the middle of an edit", &[("failure", false), ("", false), ("pending", false)]),
            ("removed", &[("failure", false), ("", false), ("", true)]),
        ] {
            let catalog = catalog(&[(Running, Some(true))]);
            let mut health = Health::default();
            passing(&mut health, &catalog);
            for (statuses, expected) in steps {
                health.handle_checks("a0", Some(checks(statuses)), START);
                assert_eq!(passing(&mut health, &catalog), [*expected], "{what}: {statuses}");
            }
        }
    }

    #[test]
    fn late_initial_checks_are_distinguished_from_checks_added_by_a_job_update() {
        for (job_version, expected) in [(0, false), (1, true)] {
            let mut catalog = catalog(&[(Pending, None)]);
            let mut health = Health::default();
            health.handle_catalog(&catalog, START);
            health.handle_checks("a0", Some(Vec::new()), START);
            assert_eq!(passing(&mut health, &catalog), [true]);
            catalog.allocations.get_mut("a0").unwrap().job_version = job_version;
            health.handle_checks("a0", Some(checks("pending")), START);
            assert_eq!(passing(&mut health, &catalog), [expected]);
        }
    }

    #[test]
    fn inherited_health_is_used_until_a_check_has_a_result() {
        let catalog = catalog(&[(Running, None), (Running, Some(true)), (Running, None)]);
        let verdicts = [(0, true), (1, false)].map(|(number, it)| (SeenNames::hash_id(&registration(number).id), it));
        let mut health = Health { last_known: verdicts.into(), ..Health::default() };
        assert_eq!(passing(&mut health, &catalog), [true, false, false]);
        for (status, expected) in [("pending", [true, false, false]), ("failure", [false; 3])] {
            for allocation in catalog.allocations.keys() {
                health.handle_checks(allocation, Some(checks(status)), START);
            }
            assert_eq!(passing(&mut health, &catalog), expected);
        }
    }

    #[test]
    fn unknown_allocations_are_kept_only_if_their_service_has_no_running_one() {
        let all = |first| catalog(&[first, Unknown, Unknown, Ended].map(|status| (status, Some(true))));
        let mut health = Health::default();
        assert_eq!(passing(&mut health, &all(Running)), [true, false, false, false]);
        health.handle_checks("a2", Some(checks("failure")), START);
        assert_eq!(passing(&mut health, &all(Ended)), [false, true, false, false]);
    }

    #[test]
    fn requests_between_polls_are_bounded_and_unresponsive_clients_are_backed_off() {
        let mut health = Health::default();
        health.handle_catalog(&catalog(&[(Running, None); 100]), START);
        for allocation in health.unqueried_allocations(START).concat() {
            health.handle_checks(&allocation, Some(checks("pending")), START);
        }
        assert!(health.unqueried_allocations(START).is_empty());
        assert_eq!(health.starting_allocations(START).concat().len(), STARTING_MAX);
        assert!(health.starting_allocations(STARTUP_WINDOW).is_empty());
        health.handle_timeout("a0", START);
        assert_eq!([START, UNRESPONSIVE_BACKOFF].map(|now| health.pollable_allocations(now).concat().len()), [50, 100]);
    }

    fn registration(number: usize) -> Registration {
        Registration {
            id: format!("_nomad-task-a{number}-web-web-http"),
            service_name: "web".into(),
            allocation: format!("a{number}"),
            node: format!("n{}", number % 2),
            address: "10.0.0.1".into(),
            ..Registration::default()
        }
    }

    /// One instance of `web` for each status and health of the deployment.
    fn catalog(all: &[(ClientStatus, Option<bool>)]) -> Catalog {
        let mut catalog = Catalog::default();
        for (number, &(client_status, healthy)) in all.iter().enumerate() {
            let id = format!("a{number}");
            let deployment_status = healthy.is_some().then_some(DeploymentStatus { healthy });
            let allocation = Allocation {
                id: id.clone(),
                client_status,
                job_type: "service".into(),
                job_version: 0,
                deployment_status,
            };
            catalog.allocations.insert(id, allocation);
            catalog.registrations.push(registration(number));
        }
        catalog
    }

    fn checks(statuses: &str) -> Vec<Check> {
        let check = |status: &str| Check {
            service: "web".into(),
            task: String::new(),
            status: status.into(),
            ..Check::default()
        };
        statuses.split_whitespace().map(check).collect()
    }

    fn passing(health: &mut Health, catalog: &Catalog) -> Vec<bool> {
        health.handle_catalog(catalog, START);
        health.instance_list(catalog, "default").unwrap().instances.iter().map(|it| it.status == "passing").collect()
    }
}
