//! The default limits on concurrent runs.

use super::*;

fn with_providers(name: &str, providers: &[&str]) -> TaskSpec {
    let mut task = module(command(name));
    let Work::Terraform(work) = &mut task.work else { unreachable!() };
    work.providers = providers.iter().map(|provider| (*provider).to_owned()).collect();
    task
}

pub(super) fn running(name: &str, line: &str) -> TaskSpec {
    TaskSpec::new(name, Work::Command { argv: line.split(' ').map(str::to_owned).collect() })
}

/// Creates a leader on which twenty tasks that never finish have had five seconds to start, ahead of the others.
fn hung_site(hung: fn(&str) -> TaskSpec, others: Vec<TaskSpec>, max_parallel: Option<usize>) -> World {
    let tasks = (0..20).map(|number| hung(&format!("fw{number}"))).chain(others).collect();
    let mut world = World::with(tasks, SchedulerSettings { max_parallel, ..SchedulerSettings::default() });
    let target = Target { max_parallel: 100, min_interval: Duration::ZERO };
    let targets = ["x", "y"].map(|name| (name.to_owned(), target)).into();
    world.tasks.set_rollout_blocks(RolloutBlocks { targets, ..RolloutBlocks::default() });
    world.lead(1);
    world.pass(5.0);
    world
}

fn on_own_host(name: &str) -> TaskSpec {
    running(name, &format!("ssh {name} reload"))
}

#[test]
fn a_hung_host_has_eight_runs_and_delays_no_other_host_or_program() {
    let others = vec![running("same", "ssh other@FW reload"), running("host", "ssh lb"), running("script", "push")];
    let world = hung_site(|name| running(name, "ssh -p 22 sync@fw reload"), others, None);
    assert_eq!(world.active()[7..], ["fw7", "host", "script"]);
    assert!(world.obstacle("same", ObstacleKind::Queued).text.contains("quorate task cancel"));
}

#[test]
fn disjoint_targets_tell_the_devices_of_one_program_apart() {
    let others = vec![at("none", &[]), at("other", &["y"]), at("both", &["x", "y"])];
    let mut world = hung_site(|name| at(name, &["x"]), others, None);
    assert_eq!(world.active()[7..], ["fw7", "other"]);
    world.end("fw0", Outcome::Success);
    assert_eq!(world.active()[6..], ["fw7", "other", "fw8"]);
}

#[test]
fn at_most_eight_runs_in_progress_started_in_the_last_second() {
    let mut world = World::new((0..20).map(|number| on_own_host(&format!("fw{number}"))).collect());
    world.lead(1);
    world.pass(0.5);
    assert_eq!(world.starts.len(), 8);
    world.end("fw0", Outcome::Success);
    assert_eq!(world.active()[7..], ["fw8"], "a finished run does not count");
    world.pass(0.5);
    assert_eq!(world.starts.len(), 15);
}

#[test]
fn the_sixteenth_run_needs_a_program_of_its_own() {
    let others = vec![on_own_host("lb"), running("script", "push"), running("later", "announce")];
    assert_eq!(hung_site(on_own_host, others, None).active()[14..], ["fw14", "script"]);
}

#[test]
fn the_tenth_module_needs_providers_of_its_own() {
    let others = vec![
        with_providers("both", &["panos.a", "panos.b", "null"]),
        with_providers("b1", &["panos.b", "null"]),
        with_providers("b2", &["panos.b", "null"]),
        with_providers("c", &["panos.c", "null"]),
        with_providers("d", &["panos.d"]),
        running("script", "push"),
    ];
    let world = hung_site(|name| with_providers(name, &["panos.a", "null"]), others, None);
    assert_eq!(world.active()[7..], ["fw7", "b1", "c", "script"]);
}

#[test]
fn a_written_limit_is_the_only_one() {
    for max_parallel in [3, 18] {
        let mut world = hung_site(|name| running(name, "push"), vec![running("lb", "set-pool")], Some(max_parallel));
        world.pass(600.0);
        assert_eq!(world.starts.len(), max_parallel);
    }
}

#[test]
fn a_drift_check_yields_only_to_a_task_that_could_use_its_slot() {
    let checked = |number: usize| {
        let mut task = with_providers(&format!("checked{number}"), &["bigip"]);
        task.run.drift = Some(Drift { every: Duration::from_mins(1), corrects: true });
        task
    };
    let hung = (0..10).map(|number| running(&format!("fw{number}"), "push"));
    let mut world = site(hung.chain((0..8).map(checked)).chain([with_providers("lb", &["bigip"])]).collect(), 0);
    world.pass(62.0);
    for number in 0..8 {
        world.request(&format!("fw{number}")).unwrap();
    }
    world.pass(2.0);
    assert_eq!((world.starts.len(), world.preempted.len()), (15, 1), "the eighth run of `push` needs a slot");
    let preempted = world.starts.iter().find(|start| start.run == world.preempted[0]).unwrap().task.clone();
    world.end(&preempted, crate::task::CancelReason::Preempted.into());
    world.request("fw8").unwrap();
    world.pass(2.0);
    assert_eq!((world.active()[14], world.preempted.len()), ("fw7", 1), "the ninth waits for its own device");
}
