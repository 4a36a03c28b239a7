//! One-off runs, provisional tasks, and the scheduled times of runs.

use super::*;
use crate::task::manual::{ManualRun, TerraformCommand};
use crate::task::report::Status;

fn manual(world: &mut World, run: ManualRun) -> StartAttempt {
    let spec = module(on_members("a", None));
    world.tasks.begin_manual(spec, run, "a token".to_owned(), world.now).unwrap();
    world.drain();
    world.started()
}

fn try_out(world: &mut World, spec: TaskSpec, kind: RunKind) -> StartAttempt {
    world.tasks.begin_one_off(spec, kind, None, world.now).unwrap();
    world.drain();
    world.started()
}

#[test]
fn a_provisional_task_is_hidden_and_keeps_its_first_run_and_its_triggers() {
    let mut world = World::idle_leader(Vec::new());
    let first = try_out(&mut world, on_members("new", None), RunKind::FirstApply);
    world.members(&["a", "b"]);
    world.finish(&first, Outcome::Success);
    assert_eq!((world.take_starts(), world.tasks.reports().len()), (vec![], 0));
    world.tasks.definitions().confirm_creation("new");
    world.drain();
    assert_eq!(world.events("new")[0].id, first.run);
    assert_eq!(world.take_starts(), ["new members 0"]);
}

#[test]
fn an_inspection_records_no_event_is_not_retried_and_consumes_no_trigger() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    let inspection = try_out(&mut world, on_members("a", None), RunKind::Inspect);
    world.members(&["a", "b"]);
    assert_eq!((world.take_starts(), world.report("a").run), (vec![], None));
    world.fail(&inspection, "no");
    assert_eq!(world.events("a").len(), 1);
    assert_eq!(world.take_starts(), ["a members 0"]);
}

#[test]
fn a_provisional_task_is_dropped_on_lease_loss_but_reserves_its_name_until_exit() {
    let mut world = World::idle_leader(Vec::new());
    let first = try_out(&mut world, command("new"), RunKind::FirstApply);
    world.lose();
    world.lead(2);
    let again = world.tasks.begin_one_off(command("new"), RunKind::FirstApply, None, world.now);
    assert_eq!(again, Err(TaskError::Active("new".into())));
    world.finish(&first, Outcome::Success);
    assert_eq!(world.tasks.view().all_specs().count(), 0);
}

#[test]
fn a_new_schedule_starts_now_and_not_at_the_last_input() {
    let mut world = World::idle_leader(vec![command("quiet")]);
    world.pass(90.0);
    world.tasks.definitions().add(on_schedule("new", "* * * * *"), world.now);
    world.pass(29.0);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(2.0);
    assert_eq!(world.take_starts(), ["new schedule 0"]);
}

#[test]
fn a_rerun_of_an_interrupted_run_keeps_its_scheduled_time() {
    let mut world = World::idle_leader(vec![on_schedule("backup", "* * * * *")]);
    let tick = world.now.wall + SignedDuration::from_mins(1);
    world.pass(60.5);
    let first = world.started();
    assert_eq!(world.tasks.view().scheduled_time(first.run, &UTC), Some(tick));
    world.record_end(&first, None);
    world.lose();
    world.finish(&first, Outcome::Interrupted("the lease ended".to_owned()));
    world.pass(20.0);
    world.lead(2);
    let again = world.started();
    assert_eq!((again.trigger, world.tasks.view().scheduled_time(again.run, &UTC)), (Trigger::Failover, Some(tick)));
    world.finish(&again, Outcome::Success);
    world.request("backup").unwrap();
    let requested = world.started();
    assert_eq!(world.tasks.view().scheduled_time(requested.run, &UTC), None);
}

#[test]
fn a_manual_terraform_command_is_shown_while_running_but_not_recorded_in_history() {
    let mut world = World::idle_leader(vec![module(on_members("a", None))]);
    let before = world.tasks.view().history("a").unwrap().clone();
    let run = manual(&mut world, ManualRun::Terraform(TerraformCommand::parse(&["output".to_owned()]).unwrap()));
    assert_eq!(world.report("a").run.unwrap().trigger, Trigger::Terraform);
    world.members(&["a", "b"]);
    assert_eq!(world.take_starts(), [""; 0]);
    // The start of the next run would change the history.
    world.tasks.obstacles().set_pause(Some(pause()));
    world.fail(&run, "no");
    // The membership change put the task out of sync.
    assert_eq!(SavedHistory { sync: before.sync.clone(), ..world.tasks.view().history("a").unwrap().clone() }, before);
    world.tasks.obstacles().set_pause(None);
    world.drain();
    assert_eq!(world.take_starts(), ["a members 0"], "no retry, and the trigger is not lost");
}

#[test]
fn a_destroy_records_an_event_unless_rejected_and_clears_the_fingerprint() {
    let mut world = World::idle_leader(vec![module(on_members("a", None))]);
    let destroy = || ManualRun::Destroy { plan: String::new(), deletes_task: false };
    let refused = manual(&mut world, destroy());
    world.finish(&refused, Outcome::Unchanged);
    assert_eq!(world.events("a").len(), 1);
    let run = manual(&mut world, destroy());
    world.record_end(&run, Some([7; 32]));
    world.finish(&run, Outcome::Success);
    assert_eq!(
        (world.events("a")[0].trigger.as_str(), world.tasks.view().history("a").unwrap().last_success.fingerprint),
        ("destroy", None)
    );
}

#[test]
fn an_interrupted_destruction_is_an_error_of_its_task() {
    let mut world = World::idle_leader(vec![module(on_members("a", None))]);
    assert_eq!(world.report("a").status, Status::Successful);
    let run = manual(&mut world, ManualRun::Destroy { plan: String::new(), deletes_task: false });
    world.record_end(&run, None);
    world.finish(&run, Outcome::Interrupted("the lease has ended".to_owned()));
    assert_eq!((world.events("a")[0].outcome(), world.report("a").status), ("interrupted", Status::Errored));
}
