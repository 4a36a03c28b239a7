//! Sync status, warnings, and triggers that need no run.

use super::data::{instances, on_services, service};
use super::*;
use crate::records::{SYNC, SyncRecord};

const APPLIED: Fingerprint = [7; 32];

fn balancer() -> TaskSpec {
    let guards = Guards { min_instances: None, max_change_percent: Some(50) };
    without_retry(module(TaskSpec { guards, ..on_services("a", &["web"]) }))
}

impl World {
    /// A leader that has applied the instance `w1`.
    fn in_sync(spec: TaskSpec) -> Self {
        let mut world = Self::idle_leader(vec![spec]);
        world.web(&["w1"]);
        let start = world.started();
        world.record_end(&start, Some(APPLIED));
        world.finish(&start, Outcome::Success);
        world.pass(1.0);
        assert_eq!(world.reason("a"), None);
        world
    }

    fn web(&mut self, ids: &[&str]) {
        self.data(&service("web"), instances(ids));
    }

    /// Only the output of the health check of `w1` changes.
    fn check_says(&mut self, revision: u64) {
        self.data(
            &service("web"),
            Data::Services(
                vec![Instance { id: "w1".to_owned(), revision, status: "passing".to_owned(), ..Instance::default() }]
                    .into(),
            ),
        );
    }

    fn since(&self) -> Option<Timestamp> {
        self.report("a").out_of_sync.map(|behind| behind.since)
    }

    /// The next leader, a minute later.
    fn successor(&self) -> Self {
        let mut next = Self::new(self.tasks.view().all_specs().cloned().collect());
        next.go_to(self.now.mono + Duration::from_mins(1));
        let mut kept = self.tasks.view().history("a").unwrap().clone();
        let stored = SYNC.put("a", &SyncRecord::from_history(&kept)).value.unwrap();
        kept.last_success.results = None;
        SYNC.decode(&stored).unwrap().add_to(&mut kept);
        next.tasks.failover().restore([("a".into(), kept)].into(), &BTreeSet::new());
        next.lead(2);
        next
    }
}

#[test]
fn a_guard_notifies_once_and_its_start_time_survives_failover() {
    let buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(5) });
    let mut world = World::in_sync(TaskSpec { buffer, ..balancer() });
    let changed = world.now.wall;
    world.web(&["green"]);
    assert_eq!((world.reason("a"), world.notifications.len()), (Some("buffer-period"), 0));
    world.pass(5.0);
    assert_eq!(world.notifications, ["guard"]);
    let mut next = world.successor();
    next.web(&["green"]);
    assert_eq!((next.reason("a"), next.since(), next.notifications.len()), (Some("guard"), Some(changed), 0));
    next.request("a").unwrap();
    next.succeed();
    assert_eq!(
        (next.events("a")[0].time_to_sync(), next.notifications),
        (Some(Duration::from_secs(65)), vec!["in-sync"])
    );
}

#[test]
fn a_task_with_an_unchanged_service_stays_in_sync_across_failover() {
    let mut world = World::in_sync(balancer());
    world.pass(7_200.0);
    let mut next = world.successor();
    assert_eq!(next.reason("a"), None);
    next.check_says(1);
    assert_eq!((next.reason("a"), world.notifications.len() + next.notifications.len()), (None, 0));
}

#[test]
fn a_success_covers_only_changes_from_before_the_run_started() {
    let mut world = World::in_sync(balancer());
    let first = world.now.wall;
    world.web(&["w1", "w2"]);
    world.pass(3.0);
    let second = world.now.wall;
    world.web(&["w1"]);
    world.pass(3.0);
    assert_eq!(world.since(), Some(first), "the way back needs a run too");
    world.succeed();
    assert_eq!(world.since(), Some(second));
    world.succeed();
    assert_eq!(world.since(), None);
}

#[test]
fn paused_time_is_shown_but_excluded_from_the_behind_warning() {
    let mut world = World::in_sync(balancer());
    world.tasks.obstacles().set_pause(Some(pause()));
    for (ids, reason) in [(&["w1", "w2"][..], Some("paused")), (&["w1"], None), (&["w1", "w3"], Some("paused"))] {
        world.web(ids);
        world.pass(3_600.0);
        assert_eq!(world.reason("a"), reason);
    }
    world.tasks.obstacles().set_pause(None);
    world.pass(599.0);
    assert_eq!(world.notifications, [""; 0]);
    world.pass(1.0);
    assert_eq!(world.notifications, ["running"]);
}

#[test]
fn a_failed_or_cancelled_task_suggests_the_run_command() {
    let why = || "why".to_owned();
    for (outcome, reason) in [(Outcome::Failure(why()), "failed"), (Outcome::Cancelled(why()), "cancelled")] {
        let mut world = World::in_sync(without_retry(on_services("a", &["web"])));
        world.request("a").unwrap();
        let start = world.started();
        world.finish(&start, outcome);
        assert_eq!(world.report("a").out_of_sync.unwrap().reason.command(), Some("quorate task retry a"));
        let ticket = world.request("a").unwrap();
        world.succeed();
        assert_eq!((world.events("a").remove(0).tickets, world.notifications), (vec![ticket], vec![reason, "in-sync"]));
    }
}

#[test]
fn a_module_input_puts_a_scheduled_task_behind_only_at_its_tick() {
    let Condition::Services { services, .. } = balancer().condition else { panic!("it watches services") };
    let mut world = World::in_sync(module(TaskSpec {
        inputs: vec![ModuleInput::Services(services)],
        ..on_schedule("a", "* * * * *")
    }));
    world.web(&["w2"]);
    assert_eq!(world.since(), None);
    world.pass(60.0);
    assert_eq!(world.since(), Some(world.now.wall - SignedDuration::from_secs(1)));
}

#[test]
fn a_tick_is_skipped_only_if_no_input_has_changed_since_the_newest_apply() {
    let Condition::Services { services, .. } = balancer().condition else { panic!("it watches services") };
    let inputs = vec![ModuleInput::Services(services)];
    let mut world = World::in_sync(module(TaskSpec { inputs, ..on_schedule("a", "* * * * *") }));
    world.web(&["w2"]);
    world.web(&["w1"]);
    world.pass(60.0);
    let start = world.started();
    assert_eq!(start.trigger, Trigger::Schedule, "a change counts although it was undone");
    world.finish(&start, Outcome::Success);
    world.pass(60.0);
    assert!(world.starts.is_empty() && world.events("a")[0].is_skipped);
}

#[test]
fn an_inherited_guard_baseline_applies_to_each_recreated_task() {
    let mut world = World::idle_leader(Vec::new());
    world.tasks.histories().set_inherited_baseline(&"a".into(), Some([1, 2].into()));
    for _ in 0..2 {
        world.replace(vec![balancer()]);
        world.web(&["green"]);
        assert_eq!(world.reason("a"), Some("guard"));
        world.replace(Vec::new());
    }
}

#[test]
fn a_tick_puts_a_task_behind_while_a_guard_blocks_its_failover_run() {
    let Condition::Services { services, .. } = balancer().condition else { panic!("it watches services") };
    let (inputs, condition) = (vec![ModuleInput::Services(services)], on_schedule("a", "*/5 * * * *").condition);
    let mut next = World::in_sync(TaskSpec { condition, inputs, ..balancer() }).successor();
    next.web(&["green"]);
    assert_eq!(next.reason("a"), None);
    next.pass(240.0);
    assert_eq!(
        (next.since(), next.notifications.as_slice()),
        (Some(next.now.wall - SignedDuration::from_secs(1)), &["guard"][..])
    );
}

#[test]
fn a_confirmed_plan_whose_run_waits_puts_its_task_behind() {
    let mut world = World::in_sync(balancer());
    world.tasks.obstacles().set_pause(Some(pause()));
    world.tasks.requests().apply_plan("a", None, world.now).unwrap();
    world.drain();
    assert_eq!(world.reason("a"), Some("paused"));
}

#[test]
fn a_success_under_a_rejected_revision_repeats_no_warning() {
    let mut world = World::in_sync(balancer());
    world.web(&["w1", "w2"]);
    world.pass(1.0);
    world
        .tasks
        .obstacles()
        .set_obstacle(&"a".into(), ObstacleKind::RevisionRejected.cleared_by("go back", "it is not valid"));
    world.drain();
    world.succeed();
    assert_eq!(world.notifications, ["revision-rejected"]);
}

#[test]
fn an_edit_does_not_hide_the_status_of_the_current_revision() {
    for edit in [
        ObstacleKind::RevisionRejected.cleared_by("go back", "it is not valid"),
        ObstacleKind::FilesWait.cleared_by("reload", "it is not loaded"),
        ObstacleKind::FilesWait.self_clearing("another agent is missing it"),
    ] {
        let mut world = World::in_sync(balancer());
        world.tasks.obstacles().set_obstacle(&"a".into(), edit.clone());
        world.drain();
        let edited = world.now.wall;
        let current_revision = |world: &World| {
            assert_eq!((world.reason("a"), world.since()), (Some(edit.kind.name()), Some(edited)));
            world.report("a").out_of_sync.unwrap().current_revision
        };
        assert_eq!(current_revision(&world), None);

        world.pass(60.0);
        let changed = world.now.wall;
        world.web(&["w1", "w2"]);
        let start = world.started();
        assert_eq!(current_revision(&world), Some((ObstacleKind::Running, changed)));
        world.finish(&start, Outcome::Success);
        assert_eq!(current_revision(&world), None);

        world.tasks.inputs().handle_faults([(service("web"), QueryFault::new("refused".to_owned()))].into());
        world.drain();
        assert_eq!(current_revision(&world), Some((ObstacleKind::SourceFailing, edited)));
        world.tasks.inputs().handle_faults(BTreeMap::new());

        world.pass(60.0);
        let changed = world.now.wall;
        world.web(&["w1", "w2", "w3"]);
        let start = world.started();
        world.finish(&start, Outcome::Failure("down".to_owned()));
        assert_eq!(current_revision(&world), Some((ObstacleKind::Failed, changed)));
    }
}

#[test]
fn a_failing_source_puts_tasks_behind_without_blocking_runs() {
    let mut world = World::in_sync(balancer());
    world.tasks.inputs().handle_faults([(service("web"), QueryFault::new("refused".to_owned()))].into());
    world.request("a").unwrap();
    world.succeed();
    assert_eq!((world.reason("a"), world.successor().since()), (Some("source-failing"), Some(world.now.wall)));
    world.tasks.inputs().handle_faults(BTreeMap::new());
    world.drain();
    assert_eq!(world.reason("a"), None);
}

#[test]
fn a_skipped_trigger_records_an_event_and_does_not_delay_the_drift_check() {
    let mut spec = balancer();
    spec.run.drift = Some(Drift { every: Duration::from_secs(30), corrects: false });
    let mut world = World::in_sync(spec);
    for revision in 1..=3 {
        world.check_says(revision);
        let start = world.started();
        assert_eq!(start.skip_if_fingerprint, Some(APPLIED));
        world.finish(&start, Outcome::Unchanged);
        world.pass(10.0);
    }
    let skipped: Vec<_> = world.events("a").iter().map(|event| event.is_skipped).collect();
    assert_eq!(skipped, [true, true, true, false]);
    let check = world.started();
    world.finish(&check, Outcome::Drifted("gone".to_owned()));
    world.check_says(4);
    assert_eq!((check.kind, world.started().skip_if_fingerprint), (RunKind::DriftCheck, None));
}

#[test]
fn unchanged_inputs_do_not_skip_a_run_that_is_needed_for_another_reason() {
    let (mut as_cts, mut only_watches) = (balancer(), balancer());
    as_cts.run.applies_unchanged = true;
    let Condition::Services { use_as_module_input, .. } = &mut only_watches.condition else {
        panic!("it watches services")
    };
    *use_as_module_input = false;
    let [mut failed, mut enabled, mut edited] = [(); 3].map(|()| World::in_sync(balancer()));
    failed.web(&["w1", "w2"]);
    let half = failed.started();
    failed.fail(&half, "no");
    enabled.enable("a", false).and_then(|()| enabled.enable("a", true)).unwrap();
    edited.tasks.histories().record_state_edited("a");
    let configured = [as_cts, only_watches].map(|spec| [TaskSpec { work: command("a").work, ..spec.clone() }, spec]);
    let configured = configured.into_iter().flatten().map(World::in_sync);
    for (case, mut world) in configured.chain([failed, enabled, edited]).enumerate() {
        world.check_says(1);
        assert_eq!(world.started().skip_if_fingerprint, None, "{case}");
    }
}

#[test]
fn an_unapplied_revision_puts_its_task_behind_without_a_trigger() {
    let revision = |number| RevisionKey { number, ..RevisionKey::default() };
    let mut world = World::in_sync(balancer());
    world.tasks.definitions().set_revision("a", revision(1));
    world.tasks.definitions().assume_applied_revision("a", revision(1));
    world.drain();
    assert_eq!(world.reason("a"), None);
    let other_secret = RevisionKey { local_values_hash: crate::revision::Digest::of(&"secret").short(), ..revision(1) };
    for (key, reason) in [(revision(1), None), (revision(2), Some("not-run")), (other_secret, Some("not-run"))] {
        let mut next = world.successor();
        next.tasks.definitions().set_revision("a", key);
        next.enable("a", false).unwrap();
        next.web(&["w1"]);
        next.enable("a", true).unwrap();
        assert_eq!(next.reason("a"), reason);
        next.request("a").unwrap();
        next.succeed();
        assert_eq!(next.reason("a"), None);
    }
}

#[test]
fn a_guard_is_shown_while_paused_and_an_accepted_loss_applies_on_resume() {
    let mut world = World::in_sync(balancer());
    world.tasks.obstacles().set_pause(Some(pause()));
    world.web(&["green"]);
    assert_eq!((world.reason("a"), world.tasks.view().needs_run_request("a")), (Some("guard"), true));
    world.request("a").unwrap();
    assert_eq!((world.reason("a"), world.starts.len()), (Some("paused"), 0));
    world.tasks.obstacles().set_pause(None);
    world.drain();
    world.succeed();
    assert_eq!(world.notifications, ["guard", "in-sync"]);
}

#[test]
fn only_an_approval_has_no_command_during_a_run() {
    use crate::task::ObstacleKind::{Approval, Disabled, StateLocked};
    for (kind, command) in [
        (Approval, "quorate task approve a"),
        (Disabled, "quorate task enable a"),
        (StateLocked, "quorate task terraform a -- force-unlock -force 1"),
    ] {
        let check = |world: &World, expected| {
            let report = world.report("a");
            let reason = report.out_of_sync.unwrap().reason;
            assert_eq!((reason.kind, reason.command()), (kind, expected));
            assert!(report.obstacles.contains(&reason), "{:?}", report.obstacles);
        };
        let mut world = World::in_sync(balancer());
        world.web(&["w1", "w2"]);
        let start = world.started();
        if kind == Disabled {
            world.enable("a", false).unwrap();
        } else {
            world.tasks.obstacles().set_obstacle(&"a".into(), kind.cleared_by(command, "it waits"));
        }
        world.drain();
        check(&world, (kind != Approval).then_some(command));
        world.fail(&start, "no");
        check(&world, Some(command));
    }
}

#[test]
fn a_failure_while_paused_needs_attention_only_if_no_retry_follows() {
    for (spec, reason) in [(balancer(), "paused"), (without_retry(on_services("a", &["web"])), "failed")] {
        let mut world = World::in_sync(spec);
        world.web(&["w1", "w2"]);
        world.tasks.obstacles().set_pause(Some(pause()));
        let start = world.started();
        world.fail(&start, "no");
        assert_eq!(world.reason("a"), Some(reason));
    }
}

#[test]
fn a_pending_drift_correction_survives_failover() {
    let mut spec = balancer();
    spec.run.drift = Some(Drift { every: Duration::from_secs(30), corrects: true });
    let mut world = World::in_sync(spec);
    world.pass(30.0);
    let check = world.started();
    world.tasks.obstacles().set_pause(Some(pause()));
    world.finish(&check, Outcome::Drifted("gone".to_owned()));
    let mut next = world.successor();
    next.web(&["w1"]);
    assert_eq!((next.since(), next.started().skip_if_fingerprint), (Some(world.now.wall), None));
}

#[test]
fn instance_presence_is_known_only_if_the_last_success_and_later_attempts_agree() {
    use Presence::{Absent, Present, Unknown};
    let presence = |world: &World| {
        let versions = world.tasks.task_states().get("a").unwrap().applied().versions();
        let device =
            crate::rollout::device::Device { versions, rendered: Vec::new(), unready: None, may_have_diverged: false };
        ["w1", "w2", "w3"].map(|id| device.presence(|it| it.id == id, &[]))
    };
    let mut world = World::in_sync(balancer());
    let mut next = world.successor();
    assert_eq!(presence(&next), [Unknown; 3]);
    next.web(&["w1"]);
    assert_eq!(presence(&next), [Present, Absent, Absent]);

    world.web(&["w1", "w2"]);
    let half = world.started();
    world.fail(&half, "no");
    world.web(&["w1"]);
    assert_eq!(presence(&world), [Present, Unknown, Absent]);
    world.succeed();
    assert_eq!(presence(&world), [Present, Absent, Absent]);
}
