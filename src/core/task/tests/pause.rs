//! The cluster-wide pause.

use super::*;

fn set_paused(world: &mut World, is_paused: bool) {
    world.tasks.obstacles().set_pause(is_paused.then(pause));
    world.drain();
}

#[test]
fn many_triggers_during_a_pause_cause_one_run_afterwards() {
    let mut world = World::idle_leader(vec![on_schedule("a", "*/10 * * * * * *"), on_members("b", None), command("c")]);
    set_paused(&mut world, true);
    for members in [&["a", "b"][..], &["a", "c"], &["c"]] {
        world.members(members);
        world.pass(21.0);
    }
    assert_eq!(world.take_starts(), [""; 0]);
    set_paused(&mut world, false);
    let starts = std::mem::take(&mut world.starts);
    assert_eq!(starts.iter().map(|start| start.trigger).collect::<Vec<_>>(), [Trigger::Members, Trigger::Schedule]);
    for start in &starts {
        world.finish(start, Outcome::Success);
    }
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn a_retry_waits_for_the_end_of_a_pause_unless_it_is_forced() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let start = world.started();
    set_paused(&mut world, true);
    world.finish(&start, Outcome::Failure("no".to_owned()));
    world.pass(3600.0);
    assert_eq!(world.take_starts(), [""; 0]);

    let ticket = world.tasks.requests().trigger("a", None, world.now).unwrap();
    world.tasks.requests().force("a", ticket, &[ObstacleKind::Paused]);
    world.drain();
    let start = world.started();
    world.finish(&start, Outcome::Success);
    world.request("a").unwrap();
    assert_eq!(world.take_starts(), [""; 0], "the force was for one request");
}

#[test]
fn a_tick_queued_behind_a_failover_trigger_is_not_lost() {
    let mut world = World::idle_leader(vec![module(on_schedule("a", "*/10 * * * * * *"))]);
    set_paused(&mut world, true);
    world.lead(2);
    world.pass(25.0);
    set_paused(&mut world, false);
    let start = world.started();
    assert_eq!((start.trigger, start.skip_if_fingerprint), (Trigger::Schedule, None));
}

#[test]
fn a_change_queued_behind_a_failover_trigger_still_considers_data_sources() {
    let mut world = World::idle_leader(vec![module(on_members("a", None))]);
    set_paused(&mut world, true);
    world.lead(2);
    world.members(&["a", "c"]);
    set_paused(&mut world, false);
    assert!(crate::attempt::considers_data_sources(&world.started()));
}
