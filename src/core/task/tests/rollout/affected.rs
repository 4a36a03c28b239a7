//! A change in a chain visits only the tasks that it affects. [`World::drain`] compares the result with visiting all.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::definition::consul_query::{ConsulQuery, RegexpQuery, ServiceQuery};

const SERVICES: [&str; 3] = ["api", "db", "web"];

fn instance(service: &str, number: u16, port: u16) -> Instance {
    let id = format!("{service}{number:02}");
    Instance { id, name: service.to_owned(), port, status: "passing".to_owned(), ..Instance::default() }
}

fn on_all_services(name: &str) -> TaskSpec {
    let services = Services::Regexp { query: RegexpQuery::default(), meta: BTreeMap::new() };
    TaskSpec { condition: Condition::Services { services, use_as_module_input: true }, ..command(name) }
}

fn behind(earlier: &str, mut task: TaskSpec) -> TaskSpec {
    task.run.rollout.after.insert(earlier.into());
    task.run.rollout.order_only = true;
    task
}

#[test]
fn a_response_and_a_run_visit_only_the_tasks_of_their_service() {
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let balancers = names.iter().map(|name| behind("fw", on_services(name, &[name])));
    let mut world = site(balancers.chain([on_services("fw", &names)]).collect(), 0);
    for name in &names {
        world.data(&service(name), Data::Services(vec![instance(name, 1, 80)].into()));
    }
    world.apply_all();
    let dirty_count = |world: &World| world.tasks.task_states().dirty_ids().len();

    world.pass(1.0);
    world.tasks.handle_timeout(world.now);
    let grown = Arc::new(Data::Services(vec![instance("s7", 1, 80), instance("s7", 2, 80)].into()));
    world.tasks.inputs().handle_data([(service("s7"), grown, ResponseInfo::default())], world.now);
    assert_eq!(dirty_count(&world), 2);
    world.drain();
    assert_eq!(world.active(), ["fw"]);
    assert!(dirty_count(&world) <= 2, "the start of the firewall's run");
    assert_eq!(world.apply_all()[1..], ["s7 s701:80 s702:80"]);
}

#[test]
fn a_large_firewall_collects_removals_for_a_moment_and_starts_with_the_latest() {
    let listing = |name: &str, count| (0..count).map(|number| instance(name, number, 80)).collect::<Vec<_>>();
    let balancers = SERVICES.map(|name| behind("fw", on_services(name, &[name])));
    let mut world = site(balancers.into_iter().chain([on_services("fw", &SERVICES)]).collect(), 0);
    for count in [100, 99] {
        world.apply_all();
        world.pass(1.0);
        let responses = SERVICES.map(|name| {
            (service(name), Arc::new(Data::Services(listing(name, count).into())), ResponseInfo::default())
        });
        world.tasks.inputs().handle_data(responses, world.now);
        world.drain();
    }
    let count = |run: String| run.matches(':').count();
    world.end("api", Outcome::Success);
    world.pass(0.029);
    assert_eq!(world.active(), ["db", "web"]);
    world.pass(0.001);
    assert_eq!(count(world.end("fw", Outcome::Success)), 299);
    world.end("db", Outcome::Success);
    world.request("fw").unwrap();
    assert_eq!(count(world.end("fw", Outcome::Success)), 298);
    world.end("web", Outcome::Success);
    world.pass(0.03);
    assert_eq!((count(world.end("fw", Outcome::Success)), world.reason("fw")), (297, None));
}

#[test]
fn a_firewall_names_only_some_of_the_tasks_that_it_waits_for() {
    let names = ["s0", "s1", "s2", "s3", "s4", "s5", "s6"];
    let balancers = names.map(|name| behind("fw", on_services(name, &[name])));
    let mut world = site(balancers.into_iter().chain([on_services("fw", &names)]).collect(), 0);
    for count in [2, 1] {
        world.apply_all();
        for name in names {
            let instances: Vec<_> = (0..count).map(|number| instance(name, number, 80)).collect();
            world.data(&service(name), Data::Services(instances.into()));
        }
    }
    let text = world.obstacle("fw", ObstacleKind::Order).text;
    assert!(text.contains("task 's4' must remove 1 instance first; in all, it waits for 7 tasks;"), "{text}");
}

/// Returns a firewall, a balancer for each service, and a task behind two of them, all with random settings.
fn random_chain(rng: &mut StdRng) -> Vec<TaskSpec> {
    let firewall = if rng.random_bool(0.5) { on_all_services("fw") } else { on_services("fw", &SERVICES) };
    let mut tasks = vec![firewall];
    tasks.extend(SERVICES.map(|name| behind("fw", on_services(name, &[name]))));
    tasks.push(behind("db", behind("web", on_services("dns", &SERVICES[rng.random_range(0..3)..]))));
    for task in &mut tasks {
        task.retry.retries = 0;
        task.run.rollout.order_only &= rng.random_bool(0.7);
        task.run.rollout.remove_within = rng.random_bool(0.2).then_some(Duration::from_secs(7));
        task.guards.min_instances = rng.random_bool(0.3).then_some(2);
        task.run.keeps_instances = rng.random_bool(0.3);
        if let Condition::Services { services: Services::Names(names), .. } = &mut task.condition
            && rng.random_bool(0.3)
        {
            for name in names {
                "Service.Port != 3".clone_into(&mut name.query.filter);
            }
        }
    }
    tasks
}

/// Returns what a query lists of the catalog.
fn response(query: &Query, catalog: &BTreeMap<String, Instance>) -> Data {
    let has_filter =
        matches!(query, Query::Consul(ConsulQuery::Service(ServiceQuery { filter, .. })) if !filter.is_empty());
    let is_listed = |instance: &&Instance| query.may_list(&instance.name) && !(has_filter && instance.port == 3);
    Data::Services(catalog.values().filter(is_listed).cloned().collect::<Vec<_>>().into())
}

#[test]
fn random_changes_to_random_chains_leave_no_choice_outdated() {
    let mut run_count = 0;
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = site(random_chain(&mut rng), 0);
        let mut catalog = BTreeMap::new();
        for epoch in 2..300 {
            let queries = Vec::from_iter(world.tasks.task_states().queries());
            let query = &queries[rng.random_range(0..queries.len())];
            let changed = instance(SERVICES[rng.random_range(0..3)], rng.random_range(0..4), rng.random_range(1..4));
            match rng.random_range(0..100) {
                0..14 => drop(catalog.insert(changed.id.clone(), changed)),
                14..20 => drop(catalog.remove(&changed.id)),
                20..55 => world.data(query, response(query, &catalog)),
                55..85 if !world.starts.is_empty() => {
                    let task = world.starts[rng.random_range(0..world.starts.len())].task.clone();
                    world.end(&task, if rng.random_bool(0.9) { Outcome::Success } else { failure() });
                    run_count += 1;
                }
                85..88 => {
                    let fault = rng.random_bool(0.5).then(|| (query.clone(), QueryFault::new("unreachable")));
                    world.tasks.inputs().handle_faults(fault.into_iter().collect());
                }
                88 => drop(world.request(&changed.name)),
                89 => world.replace(random_chain(&mut rng)),
                90 => world.start_term(epoch, Epoch(if rng.random_bool(0.5) { epoch } else { 0 })),
                _ => world.pass(3.0),
            }
            world.drain();
        }
    }
    assert!(run_count > 500, "only {run_count} runs");
}
