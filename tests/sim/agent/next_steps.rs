//! An operator who believes a balancer's next step, while its device fails, its guard trips and leaders change.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `promise` | a promised run starts by its time, unless something changes |
//! | `advice` | an advised command is accepted |
//! | `safe advice` | the advice for a failure removes nothing that the guard protects, even if it is followed late |

use std::time::Duration;

use jiff::SignedDuration;
use quorate_core::coordinator::Request;
use quorate_core::definition::TaskSpec;

use quorate_core::definition::spec::{Drift, Park};
use quorate_core::hold::{Hold, HoldChange, Reason};
use quorate_core::rules::Rules;
use quorate_core::task::next::NextAction;
use quorate_core::task::{Next, ObstacleKind, TaskReport};

use super::outages::FAILBACK_TIMEOUT;
use super::scenario::{GUARDED, MIN_INSTANCES, SECOND, Scenario};
use super::world::World;
use crate::leadership::facts::Violation;

const INCIDENTS: usize = 14;
const ALL_INSTANCES: u16 = 4;

/// Where the operator gets a task's next step.
pub(super) type Advisor = fn(&TaskReport) -> Next;

/// The leader's own decision.
pub(super) const LEADER: Advisor = |task| task.next.clone().expect("a leader reports the next step");

/// Advisors that each break one invariant.
pub(super) const DEFECTS: [(&str, Advisor); 3] = [
    // Every failure is followed by a retry, whatever blocks the task.
    ("promise", |task| match task.failed_run() {
        Some(run) if task.next_retry.is_none() => {
            Next { action: NextAction::Retry, at: Some(run.end_time + SignedDuration::from_secs(20)), ..LEADER(task) }
        }
        _ => LEADER(task),
    }),
    // The failure's own command, whatever else blocks the task.
    ("advice", |task| {
        let failure = task.obstacles.iter().find(|obstacle| obstacle.kind == ObstacleKind::Failed);
        failure.map_or_else(|| LEADER(task), Next::wait_for)
    }),
    ("safe advice", |task| {
        let next = LEADER(task);
        Next {
            command: next.command.as_ref().map(|command| command.replace("task retry", "task run -override-guard")),
            ..next
        }
    }),
];

/// The balancer's policies: the default, `"keep"`, a repeat, parking, and no retries.
const POLICIES: [fn(&mut TaskSpec); 5] = [
    |_| {},
    |task| task.run.keeps_instances = task.name == GUARDED,
    |task| task.run.drift = (task.name == GUARDED).then_some(Drift { every: Duration::from_secs(15), corrects: true }),
    |task| task.park = Some(Park { after: 1, base: Duration::from_secs(15), cap: Duration::from_secs(15) }),
    |task| task.run.retry_later.enabled = Some(task.name != GUARDED),
];

fn stable_world(mutate_task: fn(&mut TaskSpec), seed: u64, trace: bool) -> Result<World, Violation> {
    let mut world = World::new(Scenario { mutate_task, ..Scenario::ADVICE }, Rules::default(), seed, trace);
    world.guarded.set_instances(ALL_INSTANCES);
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.wait_until_stable()?;
    Ok(world)
}

pub(super) fn play(advisor: Advisor, seed: u64, trace: bool) -> Result<(), Violation> {
    let mutate_task = POLICIES[usize::try_from(seed % POLICIES.len() as u64).unwrap()];
    let mut world = stable_world(mutate_task, seed, trace)?;
    for _ in 0..INCIDENTS {
        world.cause_incident()?;
        world.wait_until_stable_within(FAILBACK_TIMEOUT)?;
        let next = advisor(world.leader_snapshot().tasks.get(GUARDED).unwrap());
        // The operator does not intend the loss, and leaves the guard alone.
        let command = next.command.as_deref().filter(|_| next.cause != Some(ObstacleKind::Guard));
        match (command.and_then(|command| command.strip_prefix("quorate ")), world.rng.index(3)) {
            (Some(command), 0) => world.run_cli_command(command)?,
            (Some(command), 1) => world.follow_late(command)?,
            _ => world.check_promise(&next)?,
        }
        world.wait_until_stable_within(FAILBACK_TIMEOUT)?;
        let count = world.guarded.applied_count;
        world.expect("safe advice", count >= usize::from(MIN_INSTANCES), || {
            format!("{count} instances are left after {next:?}")
        })?;
    }
    Ok(())
}

impl World {
    fn cause_incident(&mut self) -> Result<(), Violation> {
        let leader = self.leader().unwrap();
        let caller = self.caller(leader);
        let task = GUARDED.into();
        match self.rng.index(10) {
            0..=3 => {
                self.guarded.is_device_down = true;
                self.change_instances(ALL_INSTANCES);
            }
            4 => self.guarded.is_device_down = false,
            5 => self.change_instances(1),
            // An override fails.
            6 if self.leader_snapshot().pause.is_none() => {
                self.guarded.is_device_down = true;
                self.change_instances(1);
                self.wait_until_stable()?;
                self.send_request(leader, Request::OverrideGuard { caller, task, removal: None });
            }
            6 | 7 => self.send_request(leader, Request::Pause { caller, reason: String::new(), duration: None }),
            8 => {
                let hold = Hold::new(GUARDED, Reason::PlanTooLarge, "too large".to_owned());
                self.send_request(leader, Request::ChangeHolds { task, changes: vec![HoldChange::Place(hold)] });
            }
            _ => self.kill(leader.host, false),
        }
        Ok(())
    }

    fn change_instances(&mut self, count: u16) {
        self.guarded.set_instances(count);
        self.notify_watches();
    }

    /// Repairs the device and types the command, but the guard has tripped since it was advised. The leader may then die.
    fn follow_late(&mut self, command: &str) -> Result<(), Violation> {
        self.change_instances(1);
        self.wait_until_stable()?;
        self.guarded.is_device_down = false;
        let leader = self.leader().unwrap();
        let request = self.cli_request(command).expect("the command is known");
        self.send_request(leader, request);
        if self.rng.percent(50) {
            self.after_random(SECOND / 20, move |world| world.kill(leader.host, false));
        }
        self.run_until(self.now + SECOND)
    }

    fn check_promise(&mut self, next: &Next) -> Result<(), Violation> {
        let Some(at) = next.at.filter(|_| matches!(next.action, NextAction::Run | NextAction::Retry)) else {
            return Ok(());
        };
        let attempts = self.guarded.attempts;
        let wait =
            (at.as_microsecond() - self.time(self.leader().unwrap().host).wall.as_microsecond()).max(0).unsigned_abs();
        // The step stays published until the start of its attempt is committed.
        if wait == 0 && self.now < self.guarded.last_attempt_at + SECOND / 50 {
            return Ok(());
        }
        // The clocks drift, and the published step is a little older than the scheduler's.
        let has_started = self.becomes(wait + wait / 50 + SECOND, |world| world.guarded.attempts > attempts)?;
        self.expect("promise", has_started, || format!("no run followed {next:?}"))
    }
}

#[test]
fn a_leader_that_crashes_in_every_incident_fails_back_late_but_within_the_limit() {
    let mut world = stable_world(|_| {}, 1, false).unwrap();
    let mut longest = 0;
    for _ in 0..INCIDENTS {
        let crashed_at = world.now;
        world.kill(world.leader().unwrap().host, false);
        world.wait_until_stable_within(FAILBACK_TIMEOUT).unwrap();
        longest = longest.max(world.now - crashed_at);
    }
    assert!(longest > 60 * SECOND, "`settle` did not grow: {longest}");
}

#[test]
fn a_successful_repeat_satisfies_the_event_checker() {
    let mut world = stable_world(POLICIES[2], 1, false).unwrap();
    let attempts = world.guarded.attempts;
    assert!(world.becomes(60 * SECOND, |world| world.guarded.attempts > attempts + 1).unwrap());
}
