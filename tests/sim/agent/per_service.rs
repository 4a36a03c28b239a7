//! A balancer with `per_service` behind a firewall, while checks fail and its command reports a service or
//! an instance. The leader dies at each step.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `order` | the balancer has no instance that the firewall is missing |
//! | `half` | while fewer than half of `web` pass their checks, each run of the balancer still has half |
//! | `devices` | after each step, both devices have the expected instances, and only a report makes a task out of sync |
//! | `wait` | a wait for an instance that the balancer cannot reach never completes, and those for all others do |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::ScopedRoles;
use quorate_core::coordinator::{ChangeResponse, Request};
use quorate_core::definition::consul_query::RegexpQuery;
use quorate_core::definition::spec::{Condition, Services};
use quorate_core::definition::{
    CommandReport, Data, FailedServices, Instance, Query, ResponseInfo, TaskSpec, UnreadyInstances,
};
use quorate_core::rollout::wait::{Goal, InstanceName, WaitPoll};
use quorate_core::rules::Rules;
use quorate_core::task::{ObstacleKind, Outcome, RunId, StartAttempt};

use super::scenario::{MS, RETRY_LATER, SECOND, Scenario, command};
use super::world::{ProcessId, World};
use crate::leadership::facts::Violation;

const FIREWALL: &str = "allowlist";
const BALANCER: &str = "frontend";
/// The instances that are registered at first. The part of an ID before the dash is its service.
const FIRST: &str = "web-1 web-2 web-3 web-4 shop-1 shop-2";

#[derive(Debug, Default)]
pub(super) struct PerService {
    /// Whether each registered instance passes its checks.
    registered: BTreeMap<&'static str, bool>,
    /// The service that the balancer's device rejects.
    rejected: Option<&'static str>,
    /// The instance that the balancer's device cannot reach.
    unreachable: Option<&'static str>,
    /// Whether the balancer's command leaves that instance out of its report.
    hides_unreachable: bool,
    /// The instances for which a caller waits.
    awaited: BTreeSet<&'static str>,
    devices: BTreeMap<String, BTreeSet<String>>,
    pub(super) reports: BTreeMap<RunId, CommandReport>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Pass(&'static str),
    Fail(&'static str),
    Deregister(&'static str),
    Reject(Option<&'static str>),
    /// Registers an instance that the balancer cannot reach.
    PassUnreachable(&'static str),
    Reach,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failover {
    Before,
    /// While the step's runs are likely to be in progress.
    During,
    After,
}

/// A step, what the balancer has afterward, and what only the firewall has.
type Chapter = (Step, &'static str, &'static str);

const UNREADY_STORY: [Chapter; 5] = [
    (Step::PassUnreachable("web-5"), "web-1 web-2 web-3 web-4 web-5 shop-1 shop-2", ""),
    (Step::Pass("web-6"), "web-1 web-2 web-3 web-4 web-5 web-6 shop-1 shop-2", ""),
    (Step::Deregister("web-1"), "web-2 web-3 web-4 web-5 web-6 shop-1 shop-2", ""),
    (Step::Pass("api-1"), "web-2 web-3 web-4 web-5 web-6 shop-1 shop-2 api-1", ""),
    (Step::Reach, "web-2 web-3 web-4 web-5 web-6 shop-1 shop-2 api-1", ""),
];

const STORY: [Chapter; 11] = [
    (Step::Fail("web-1"), "web-2 web-3 web-4 shop-1 shop-2", ""),
    (Step::Fail("web-2 web-3"), "web-2 web-3 web-4 shop-1 shop-2", ""),
    (Step::Fail("web-4"), "web-2 web-3 web-4 shop-1 shop-2", ""),
    (Step::Reject(Some("shop")), "web-2 web-3 web-4 shop-1 shop-2", ""),
    (Step::Pass("shop-3"), "web-2 web-3 web-4 shop-1 shop-2", "shop-3"),
    (Step::Deregister("shop-1"), "web-2 web-3 web-4 shop-1 shop-2", "shop-3"),
    (Step::Pass("api-1"), "web-2 web-3 web-4 shop-1 shop-2 api-1", "shop-3"),
    (Step::Pass("web-1"), "web-1 web-2 web-3 web-4 shop-1 shop-2 api-1", "shop-3"),
    (Step::Deregister("api-1"), "web-1 web-2 web-3 web-4 shop-1 shop-2", "shop-3"),
    (Step::Reject(None), "web-1 web-2 web-3 web-4 shop-2 shop-3", ""),
    (Step::Pass("web-2"), "web-1 web-2 shop-2 shop-3", ""),
];

#[test]
fn broken_checks_and_reports_concern_only_their_service_whenever_the_leader_dies() {
    fail_over_at_each_step(Scenario::PER_SERVICE, &STORY);
}

#[test]
fn only_the_wait_for_an_unready_instance_continues_whenever_the_leader_dies() {
    fail_over_at_each_step(Scenario::PER_SERVICE, &UNREADY_STORY);
}

#[test]
fn a_task_without_a_progress_record_keeps_its_unready_instance_whenever_the_leader_dies() {
    let mutate_task = |task: &mut TaskSpec| {
        task.run.rollout.after.clear();
        task.run.per_service = false;
        task.run.lists_changes = false;
    };
    fail_over_at_each_step(Scenario { mutate_task, ..Scenario::PER_SERVICE }, &UNREADY_STORY);
}

#[test]
fn the_story_fails_without_the_report_of_the_unready_instance() {
    let mut world = World::new(Scenario::PER_SERVICE, Rules::default(), 1, false);
    world.per_service.hides_unreachable = true;
    assert_eq!(play(world, &UNREADY_STORY, None).unwrap_err().invariant, "wait");
}

#[test]
fn the_story_fails_without_the_order_of_the_chain() {
    let unordered = Scenario { mutate_task: |task| task.run.rollout.after.clear(), ..Scenario::PER_SERVICE };
    assert_eq!(play(World::new(unordered, Rules::default(), 1, false), &STORY, None).unwrap_err().invariant, "order");
}

fn fail_over_at_each_step(scenario: Scenario, story: &[Chapter]) {
    let mut seed = 0;
    for delegates in [false, true] {
        for index in 0..story.len() {
            for failover in [Failover::Before, Failover::During, Failover::After] {
                seed += 1;
                let world = World::new(Scenario { delegates, ..scenario }, Rules::default(), seed, false);
                let result = play(world, story, Some((index, failover)));
                result.unwrap_or_else(|violation| panic!("{failover:?} step {index}, seed {seed}: {violation}"));
            }
        }
    }
}

fn play(mut world: World, story: &[Chapter], failover: Option<(usize, Failover)>) -> Result<(), Violation> {
    world.per_service.registered = FIRST.split(' ').map(|id| (id, true)).collect();
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.settle_per_service(FIRST, "")?;
    for (index, (step, balancer, only_firewall)) in story.iter().copied().enumerate() {
        let is_due = |moment| failover == Some((index, moment));
        if is_due(Failover::Before) {
            world.lose_leader();
        }
        match step {
            Step::Pass(id) => world.per_service.registered.extend([(id, true)]),
            Step::Fail(ids) => world.per_service.registered.extend(ids.split(' ').map(|id| (id, false))),
            Step::Deregister(id) => world.per_service.registered.retain(|other, _| *other != id),
            Step::Reject(service) => world.per_service.rejected = service,
            Step::PassUnreachable(id) => {
                world.per_service.registered.insert(id, true);
                world.per_service.unreachable = Some(id);
                world.wait_for_addition(id);
            }
            Step::Reach => world.per_service.unreachable = None,
        }
        if let Step::Pass(id) = step
            && world.per_service.unreachable.is_some()
        {
            world.wait_for_addition(id);
        }
        world.notify_watches();
        if is_due(Failover::During) {
            let delay = world.rng.range(20 * MS, 300 * MS);
            world.run_until(world.now + delay)?;
            world.lose_leader();
        }
        world.settle_per_service(balancer, only_firewall)?;
        if is_due(Failover::After) {
            world.lose_leader();
            world.settle_per_service(balancer, only_firewall)?;
        }
    }
    Ok(())
}

fn query(includes_failing: bool) -> RegexpQuery {
    RegexpQuery { includes_failing, ..RegexpQuery::default() }
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let task = |name, per_service| {
        let services = Services::Regexp { query: query(per_service), meta: BTreeMap::new() };
        let mut task = command(name, Condition::Services { services, use_as_module_input: true });
        task.run.per_service = per_service;
        task.run.retry_later = RETRY_LATER;
        task
    };
    let mut balancer = task(BALANCER, true);
    balancer.run.rollout.after.insert(FIREWALL.into());
    balancer.run.lists_changes = true;
    vec![task(FIREWALL, false), balancer]
}

fn service_of(id: &str) -> &str {
    id.split('-').next().unwrap()
}

fn ids(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

impl World {
    /// Delivers the responses to both queries, in a random order.
    pub(super) fn notify_per_service_watches(&mut self, life: ProcessId) {
        for includes_failing in [false, true] {
            let delay = self.rng.range(MS, 20 * MS);
            self.deliver_after(life, delay, move |world| {
                world.send_catalog(life, &query(includes_failing).into(), None);
            });
        }
    }

    /// Reads the catalog again for waiting callers.
    pub(super) fn refresh_per_service_watches(&mut self, life: ProcessId, queries: BTreeSet<Query>, at: Duration) {
        for query in queries {
            self.deliver_after(life, 20 * MS, move |world| world.send_catalog(life, &query, Some(at)));
        }
    }

    fn send_catalog(&mut self, life: ProcessId, query: &Query, refreshed_at: Option<Duration>) {
        let instance = |(id, passes): (&&str, &bool)| Instance {
            id: (*id).to_owned(),
            name: service_of(id).to_owned(),
            address: (*id).to_owned(),
            status: if *passes { "passing" } else { "critical" }.to_owned(),
            is_failing: !passes,
            ..Instance::default()
        };
        let data =
            Arc::new(Data::Services(self.per_service.registered.iter().map(instance).collect::<Vec<_>>().into()));
        if self.process(life).is_some_and(|process| process.is_watching) {
            self.with_coordinator(life, |coordinator, time| {
                coordinator.handle_data([(query.clone(), data, ResponseInfo::default())], time);
                if let Some(requested_at) = refreshed_at {
                    coordinator.handle_refreshed(query, requested_at);
                }
            });
        }
    }

    /// Starts `task wait -added` for the balancer.
    fn wait_for_addition(&mut self, id: &'static str) {
        self.per_service.awaited.insert(id);
        self.poll_addition(id);
    }

    fn poll_addition(&mut self, id: &'static str) {
        if !self.per_service.awaited.contains(id) {
            return;
        }
        self.after(50 * MS, move |world| world.poll_addition(id));
        let Some(life) = self.leader() else { return };
        let poll = WaitPoll {
            id: id.to_owned(),
            goal: Goal::Added(InstanceName::parse(id).unwrap()),
            patterns: vec![BALANCER.to_owned()],
            roles: ScopedRoles::unrestricted(),
            was_seen: false,
        };
        let handle_answer = move |world: &mut Self, answer| {
            if matches!(answer, Ok(ChangeResponse::Wait(Ok(status))) if status.is_done()) {
                world.per_service.awaited.remove(id);
                let [_, balancer] = world.per_service_devices();
                if world.per_service.unreachable == Some(id) || !balancer.contains(id) {
                    world.fail("wait", format!("the wait for {id} is done, and {BALANCER} cannot use it"));
                }
            }
        };
        self.deliver_after(life, 0, move |world| {
            world.request(life, Request::Wait(Box::new(poll)), Box::new(handle_answer));
        });
    }

    /// Applies each of an attempt's changes with probability `percent`. The balancer uses only its lists.
    pub(super) fn apply_per_service_run(&mut self, start: &StartAttempt, percent: u32) {
        if !self.scenario.has_per_service() {
            return;
        }
        let given: BTreeSet<String> = instances(start).map(|instance| instance.id.clone()).collect();
        let passing = self.per_service.registered.iter().filter(|(id, passes)| service_of(id) == "web" && **passes);
        let given_count = given.iter().filter(|id| service_of(id) == "web").count();
        if start.task == BALANCER && passing.count() < 2 && given_count < 2 {
            return self.fail("half", format!("{BALANCER} runs with {given:?}"));
        }
        let device = self.per_service.devices.entry(start.task.to_string()).or_default();
        let (added, removed): (BTreeSet<_>, BTreeSet<_>) = match &start.instance_changes {
            Some(changes) => [&changes.added, &changes.removed]
                .map(|list| list.iter().map(|change| change.instance.id.clone()).collect())
                .into(),
            None => (&given - device, &*device - &given),
        };
        let rejected = self.per_service.rejected.filter(|_| start.task == BALANCER);
        let mut takes_effect = |id: &String| Some(service_of(id)) != rejected && self.rng.percent(percent);
        device.retain(|id| !(removed.contains(id) && takes_effect(id)));
        device.extend(added.into_iter().filter(takes_effect));
        let [firewall, balancer] = self.per_service_devices();
        // The balancer of the story without a progress record has neither `changes` nor a chain.
        let mut balancer_task = tasks().remove(1);
        (self.scenario.mutate_task)(&mut balancer_task);
        if balancer_task.run.lists_changes
            && let Some(id) = balancer.difference(&firewall).next()
        {
            self.fail("order", format!("{BALANCER} has {id}, and {FIREWALL} does not"));
        }
    }

    /// Handles the exit of a process, and returns its outcome.
    pub(super) fn finish_per_service_run(&mut self, start: &StartAttempt) -> Outcome {
        self.apply_per_service_run(start, 100);
        if start.task == BALANCER {
            let PerService { rejected, unreachable, hides_unreachable, .. } = self.per_service;
            let failed = rejected.map(|service| {
                let stdout = format!("quorate-failed-services: {{\"{service}\": \"rejected\"}}");
                FailedServices::parse(&stdout, instances(start), str::to_owned).unwrap()
            });
            let unready = instances(start).find(|one| Some(&*one.id) == unreachable && !hides_unreachable).map(|one| {
                let stdout = format!("quorate-unready-instances: {{\"{}\": \"no route\"}}", one.key());
                UnreadyInstances::parse(&stdout, str::to_owned).unwrap()
            });
            self.per_service.reports.insert(start.run, CommandReport { failed, unready });
        }
        Outcome::Success
    }

    fn per_service_devices(&self) -> [BTreeSet<String>; 2] {
        [FIREWALL, BALANCER].map(|task| self.per_service.devices.get(task).cloned().unwrap_or_default())
    }

    /// Waits until the devices and the status have been as expected for a while.
    fn settle_per_service(&mut self, balancer: &str, only_firewall: &str) -> Result<(), Violation> {
        let expected = [&ids(balancer) | &ids(only_firewall), ids(balancer)];
        let deadline = self.now + 60 * SECOND;
        let mut matches_in_a_row = 0;
        while matches_in_a_row < 10 {
            self.run_until(self.now + 200 * MS)?;
            let reasons = [FIREWALL, BALANCER]
                .map(|task| self.task_report(task).map(|report| Some(report.out_of_sync.as_ref()?.reason.kind)));
            let has_status = match self.per_service.rejected {
                // The device has not been asked yet.
                Some(_) if only_firewall.is_empty() => reasons[1].is_some(),
                Some(_) => reasons[1] == Some(Some(ObstacleKind::FailedServices)),
                None => {
                    let unready = self.per_service.unreachable.and(Some(ObstacleKind::UnreadyInstances));
                    reasons == [Some(None), Some(unready)]
                }
            };
            let has_status = has_status && self.per_service.awaited.iter().eq(&self.per_service.unreachable);
            let devices = self.per_service_devices();
            matches_in_a_row = if has_status && devices == expected { matches_in_a_row + 1 } else { 0 };
            if self.now > deadline {
                let text = format!(
                    "the devices have {devices:?} instead of {expected:?}, the leader says {reasons:?}, and callers wait for {:?}",
                    self.per_service.awaited
                );
                return Err(Violation { invariant: "devices", text, at: self.now });
            }
        }
        Ok(())
    }
}

fn instances(start: &StartAttempt) -> impl Iterator<Item = &Instance> {
    start.inputs.data.values().flat_map(|data| data.instances())
}
