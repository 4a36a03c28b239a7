//! When a task with templates runs, and when its command runs although no file differs.

use quorate_proto::MemberId;

use super::data::{instances, on_services, service};
use super::*;
use crate::definition::consul_query::CatalogQuery;

fn with_template(mut spec: TaskSpec) -> TaskSpec {
    spec.run.templates =
        vec![FileTemplate { contents: "text".into(), destination: "/out".into(), perms: None, has_command: true }];
    spec
}

fn bound_to(ids: &[&str], mut spec: TaskSpec) -> TaskSpec {
    spec.run.run_on.ids = ids.iter().map(|id| (*id).to_owned()).collect();
    spec
}

#[test]
fn the_command_is_forced_by_a_new_task_a_request_and_a_failure_but_not_by_a_change() {
    let mut world = World::new(vec![with_template(on_services("a", &["web"]))]);
    world.lead(1);
    world.data(&service("web"), instances(&["w1"]));
    assert!(world.succeed().forces_command, "a new task");
    world.data(&service("web"), instances(&["w1", "w2"]));
    let change = world.started();
    assert!(!change.forces_command);
    world.fail(&change, "rejected");
    world.pass(2.0);
    assert!(world.succeed().forces_command, "a retry");
    world.request("a").unwrap();
    assert!(world.succeed().forces_command, "a request");
    world.data(&service("web"), instances(&["w1", "w2", "w3"]));
    assert!(!world.succeed().forces_command);
}

#[test]
fn the_tags_of_the_catalog_trigger_only_a_task_with_templates() {
    let condition = Condition::CatalogServices { catalog: CatalogQuery::default(), use_as_module_input: true };
    let on_catalog = |name| TaskSpec { condition: condition.clone(), ..command(name) };
    let catalog = |tag: &str| Data::Catalog([("web".to_owned(), vec![tag.to_owned()])].into());
    let mut world = World::new(vec![on_catalog("script"), with_template(on_catalog("file"))]);
    world.lead(1);
    world.data(&CatalogQuery::default().into(), catalog("blue"));
    for start in std::mem::take(&mut world.starts) {
        world.finish(&start, Outcome::Success);
    }
    world.data(&CatalogQuery::default().into(), catalog("green"));
    assert_eq!(["script", "file"].map(|task| world.report(task).out_of_sync.is_some()), [false, true]);
    assert_eq!(world.take_starts(), ["file catalog-services 0"]);
}

#[test]
fn a_member_that_starts_checks_the_files_of_its_tasks_without_a_schedule() {
    let mut world = World::idle_leader(vec![
        bound_to(&["a2"], with_template(command("here"))),
        bound_to(&["a3"], with_template(command("elsewhere"))),
        bound_to(&["a2"], with_template(on_schedule("nightly", "0 3 * * *"))),
        bound_to(&["a2"], command("script")),
    ]);
    world.tasks.executors().handle_member_start(&MemberId::new("a2").unwrap(), world.now);
    world.drain();
    assert_eq!(world.take_starts(), ["here take-over 0"]);
}

#[test]
fn a_cluster_needs_delegation_and_exactly_one_id() {
    for (ids, executors, is_bound) in [
        (&["a2"][..], Executors::Members, true),
        (&["a2"], Executors::Leader, false),
        (&["a2", "a3"], Executors::Members, false),
        (&[], Executors::Members, false),
    ] {
        let spec = bound_to(ids, command("a"));
        assert_eq!(spec.check_template_placement(executors), Ok(()));
        assert_eq!(with_template(spec).check_template_placement(executors).is_ok(), is_bound, "{ids:?}");
    }
}

#[test]
fn a_destination_is_shared_only_on_one_agent() {
    let tasks = [("a", "a2"), ("b", "a3"), ("c", "a2")].map(|(name, id)| bound_to(&[id], with_template(command(name))));
    let shared = |is_clustered| SharedDestination::find(&tasks, is_clustered);
    let in_cluster: Vec<_> = shared(true).iter().map(ToString::to_string).collect();
    assert_eq!(in_cluster, ["tasks 'a' and 'c' both write /out on the same agent"]);
    assert_eq!(shared(false).len(), 2);
}
