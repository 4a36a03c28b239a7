//! When the record of a task's instances is stored.

use super::*;

impl World {
    /// Returns the tasks whose progress the leader would store now.
    fn saved_tasks(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.tasks.poll_unsaved_progress().map(|(task, _)| task.to_string())).collect()
    }
}

fn saved_chain() -> World {
    let mut world = chain(&["fw", "lb"]);
    assert_eq!(world.saved_tasks(), ["fw", "lb"]);
    world
}

#[test]
fn new_check_output_stores_no_instances() {
    let mut world = saved_chain();
    let instances = listed("a:1").instances().iter().map(|it| Instance { revision: 7, ..it.clone() }).collect();
    world.data(&service("web"), Data::Services(std::sync::Arc::new(instances)));
    assert_eq!((world.starts.len(), world.saved_tasks()), (2, Vec::new()));
    for start in std::mem::take(&mut world.starts) {
        world.finish(&start, Outcome::Unchanged);
    }
    assert_eq!(world.saved_tasks(), [""; 0]);
}

#[test]
fn a_change_is_stored_before_and_after_its_run() {
    let changes: [fn(&mut Instance); 3] =
        [|it| it.port = 2, |it| it.tags.push("new".to_owned()), |it| it.status = "warning".to_owned()];
    for change in changes {
        let mut world = saved_chain();
        let mut instances = listed("a:1").instances().to_vec();
        change(&mut instances[0]);
        world.data(&service("web"), Data::Services(instances.into()));
        let task = world.starts[0].task.to_string();
        assert!(world.saved_tasks().contains(&task));
        world.end(&task, Outcome::Success);
        assert!(world.saved_tasks().contains(&task));
    }
}

#[test]
fn a_success_with_the_same_instances_is_stored_only_for_a_dependent() {
    let mut world = saved_chain();
    world.request("lb").unwrap();
    world.end("lb", Outcome::Success);
    assert_eq!(world.saved_tasks(), [""; 0]);
    world.request("fw").unwrap();
    assert_eq!(world.saved_tasks(), [""; 0]);
    world.end("fw", Outcome::Success);
    assert_eq!(world.saved_tasks(), ["fw", "lb"], "the run of `lb` serves a new success");
}

#[test]
fn an_attempt_that_may_outlive_the_leader_is_stored() {
    let mut world = saved_chain();
    world.request("lb").unwrap();
    world.tasks.run(world.starts[0].run).record_may_outlive_leader(&"lb".into());
    assert_eq!(world.saved_tasks(), ["lb"]);
    world.end("lb", Outcome::Success);
    assert_eq!(world.saved_tasks(), ["lb"]);
}
