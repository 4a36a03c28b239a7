//! Which obstacles block which kinds of run, and what bypasses them.

use super::data::{instances, on_services, service};
use super::*;
use crate::hold::{Hold, Reason};

/// `x`: the run does not start. The last two columns are an apply on request, and one with `-force`.
const TABLE: &str = "
                    apply  first  drift  inspect  prepare  terraform  destroy  push  request  force
    disabled        x      .      x      .        .        .          .        .     x        x
    unreadable      x      x      x      x        x        x          x        x     x        x
    revision-unusable x    x      x      .        .        .          x        .     x        x
    held            x      x      x      .        .        .          x        .     x        x
    cluster-version x      .      x      .        .        .          .        .     x        x
    no-executor     x      .      x      .        .        .          .        .     x        x
    paused          x      x      x      .        .        .          x        .     x        .
    undefined       x      x      x      x        .        x          x        .     x        x
    window          x      x      .      .        .        .          x        .     x        .
    rename-check    x      x      x      x        x        x          x        x     x        x
    former-run      x      x      x      x        x        x          x        x     x        x
    no-inputs       x      x      x      x        x        x          x        x     x        x
    no-outputs      x      x      x      x        .        x          x        .     x        x
    earlier-task    x      x      .      .        .        .          .        .     x        x
    target          x      x      x      x        .        x          x        .     x        x
    guard           x      x      x      .        .        .          .        .     x        x
    parked          x      .      x      .        .        .          .        .     .        .
    hand-over       x      x      x      x        x        x          x        x     x        x
";

/// Whether a run starts despite this obstacle. `force` is `None` if the run was not requested.
fn starts(obstacle: ObstacleKind, run: RunKind, force: Option<bool>) -> bool {
    let mut spec = module(on_members("a", None));
    spec.run.drift = Some(Drift { every: Duration::from_secs(5), corrects: false });
    let (mut world, task) = (World::idle_leader(vec![spec.clone()]), spec.name.clone());
    // The obstacle appears after a one-off run was admitted.
    world.tasks.obstacles().set_obstacle(&task, ObstacleKind::RenameCheck.self_clearing("not yet"));
    if run.is_one_off() {
        world.tasks.begin_one_off(spec, run, None, world.now).unwrap();
    }
    world.tasks.obstacles().clear_obstacle(&task, ObstacleKind::RenameCheck);
    world.tasks.obstacles().set_obstacle(&task, obstacle.self_clearing("it is in the way"));
    match (run, force) {
        (_, Some(force)) => {
            let ticket = world.request("a").unwrap();
            let passes = if force { world.tasks.requests().forceable_obstacles("a", world.now) } else { Vec::new() };
            world.tasks.requests().force("a", ticket, &passes);
        }
        (RunKind::Apply, _) => world.members(&["a", "b"]),
        (RunKind::DriftCheck, _) => world.pass(5.0),
        _ => {}
    }
    world.drain();
    world.starts.iter().any(|start| start.kind == run)
}

#[test]
fn each_obstacle_blocks_exactly_the_run_kinds_listed_in_the_table() {
    let rows: Vec<Vec<&str>> = TABLE.lines().skip(2).map(|line| line.split_whitespace().collect()).collect();
    for &obstacle in ObstacleKind::ALL {
        let requests = [false, true].map(|force| (RunKind::Apply, Some(force)));
        let runs = RunKind::ALL.iter().map(|run| (*run, None)).chain(requests);
        let found: Vec<_> = runs.map(|(run, force)| if starts(obstacle, run, force) { "." } else { "x" }).collect();
        let shares_name = matches!(obstacle, ObstacleKind::OnlyKept | ObstacleKind::NoExecutor);
        let row = rows.iter().find(|row| row.first() == Some(&obstacle.name()) && !shares_name);
        assert_eq!(found, row.map_or(&["."; 10][..], |row| &row[1..]), "{}", obstacle.name());
    }
}

#[test]
fn a_hold_blocks_create_and_destroy_even_with_force() {
    let mut world = World::idle_leader(vec![module(command("old"))]);
    for (task, run) in [("old", RunKind::Destroy), ("new", RunKind::FirstApply)] {
        let hold = Hold::new(task, Reason::UnsavedState, "not saved".to_owned());
        world.tasks.obstacles().set_holds(task, &[hold], world.now);
        let refusals = |run| world.tasks.view().request_blockers(&module(command(task)), run, true, world.now);
        assert_eq!(refusals(run)[0].command(), Some(&*format!("quorate state dismiss {task}")));
        assert_eq!(refusals(RunKind::Terraform), []);
    }
}

#[test]
fn cancelling_a_blocked_task_suggests_the_command_that_unblocks_it() {
    let guards = Guards { min_instances: Some(2), max_change_percent: None };
    let mut world = World::idle_leader(vec![TaskSpec { guards, ..on_services("a", &["web"]) }]);
    world.data(&service("web"), instances(&["w1"]));
    for (is_paused, command) in [(false, "quorate task run -override-guard a"), (true, "quorate resume")] {
        world.tasks.obstacles().set_pause(is_paused.then(pause));
        world.drain();
        let message = world.tasks.requests().cancel("a", "me", world.now).unwrap_err().to_string();
        assert!(message.contains(command), "{message}");
    }
}
