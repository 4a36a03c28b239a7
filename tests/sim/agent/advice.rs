//! An operator who runs only the suggested commands, while two problems coincide with a pause or a freeze.
//!
//! Each command must be accepted, and nothing may be applied during the wait. The operator leaves before the wait is
//! over, so any obstacle that the wait masked keeps the balancer out of sync.

use std::time::Duration;

use quorate_core::coordinator::{ChangeError, ChangeResponse, Request, RunMode};
use quorate_core::definition::spec::Approval;
use quorate_core::definition::{Cron, TaskSpec};
use quorate_core::hold::{Hold, HoldChange, Reason};
use quorate_core::rollout::Window;
use quorate_core::rules::Rules;
use quorate_core::task::ObstacleKind;

use super::scenario::{self, GUARDED, MIN_INSTANCES, MS, REVIEWED, SECOND, Scenario};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

const FREEZE: &str = "freeze";
/// The start and end of the freeze.
const FREEZE_FROM: SimTime = 12 * SECOND;
const FREEZE_UNTIL: SimTime = 52 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Pause,
    Freeze,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Problem {
    /// A forced run fails and is not retried.
    Failure,
    /// All agents restart with a different task definition.
    NewFiles,
    /// Too few instances are left for the guard.
    Loss,
    Disabled,
    Held,
    LeaderDies,
}

impl Problem {
    pub(super) const ALL: [Self; 6] =
        [Self::Failure, Self::Disabled, Self::NewFiles, Self::Loss, Self::Held, Self::LeaderDies];
}

pub(super) fn freeze() -> (String, Window) {
    let cron = Cron::in_zone(&format!("{} 0 0 * * * *", FREEZE_FROM / SECOND), Some("UTC")).unwrap();
    (FREEZE.to_owned(), Window { cron, duration: Duration::from_micros(FREEZE_UNTIL - FREEZE_FROM) })
}

/// A balancer with a guard, and a module whose plans need approval.
pub(super) fn tasks(edition: u64) -> Vec<TaskSpec> {
    let mut guarded = scenario::command(GUARDED, scenario::on_services());
    guarded.guards.min_instances = Some(MIN_INSTANCES.into());
    guarded.work = super::guards::program(edition);
    let mut reviewed = scenario::module(REVIEWED, scenario::on_consul());
    reviewed.run.review.approval = Approval::Always;
    reviewed.run.retry_later = scenario::RETRY_LATER;
    vec![guarded, reviewed]
}

pub(super) fn play(wait: Wait, problems: [Problem; 2], rules: Rules, seed: u64) -> Result<(), Violation> {
    let mut scenario = Scenario::ADVICE;
    if wait == Wait::Freeze {
        scenario.mutate_task = |task| task.run.rollout.never_in.extend([FREEZE.to_owned()]);
    }
    let mut world = World::new(scenario, rules, seed, false);
    world.guarded.set_instances(4);
    (0..world.hosts.len()).for_each(|host| world.start(host));
    world.wait_until_stable()?;
    if wait == Wait::Pause {
        world.run_cli_command("pause")?;
    } else {
        world.run_until(FREEZE_FROM + SECOND)?;
    }
    let before = world.guarded.device();
    for problem in problems {
        world.inject_problem(problem)?;
        world.wait_until_stable()?;
        world.check_advice(
            !world.is_in_sync(GUARDED) || world.is_device_up_to_date(),
            "the balancer is not in sync as it says",
        )?;
    }
    world.run_suggested_commands(GUARDED)?;
    world.run_suggested_commands(REVIEWED)?;
    world.check_advice(
        world.guarded.device() == before && world.stats.get("plans applied") == 0,
        "a run has not waited",
    )?;
    if wait == Wait::Pause {
        world.run_cli_command("resume")?;
    } else {
        world.run_until(FREEZE_UNTIL)?;
    }
    world.wait_until_stable()?;
    world.check_advice(
        world.is_in_sync(GUARDED) && world.is_device_up_to_date(),
        "the balancer has not caught up by itself",
    )?;
    // An apply may fail by chance, and the next plan needs another approval.
    world.run_suggested_commands(REVIEWED)?;
    world.check_advice(world.is_in_sync(REVIEWED) && world.check_reviews().is_ok(), "the approved plan is not applied")
}

/// A notification asks for the approval as soon as the plan is stored.
#[test]
fn a_plan_can_be_approved_before_its_run_has_finished() -> Result<(), Violation> {
    let mut world = World::new(Scenario::ADVICE, Rules::default(), 1, false);
    (0..world.hosts.len()).for_each(|host| world.start(host));
    let has_plan = |world: &World| {
        let snapshot = world.leader().and_then(|it| world.hosts[it.host].process.as_ref()?.snapshot.as_ref());
        snapshot.is_some_and(|it| it.plans.contains_key(REVIEWED))
    };
    while !has_plan(&world) {
        assert!(world.now < 30 * SECOND, "no plan is stored");
        world.run_until(world.now + 10)?;
    }
    let (leader, plan) = (world.leader().unwrap(), world.leader_snapshot().plans[REVIEWED].id);
    assert!(world.process(leader).unwrap().attempts.contains_key(&plan), "the run has already finished");
    world.run_cli_command(&format!("task approve {REVIEWED}"))?;
    assert!(world.reviews.delivered_plans.contains(&plan));
    Ok(())
}

impl World {
    fn inject_problem(&mut self, problem: Problem) -> Result<(), Violation> {
        let leader = self.leader().unwrap();
        let caller = self.caller(leader);
        let task = GUARDED.into();
        match problem {
            Problem::Failure => {
                self.guarded.is_device_down = true;
                self.send_request(
                    leader,
                    Request::Forced(Request::OverrideGuard { caller, task, removal: None }.into()),
                );
                self.wait_until_stable()?;
                self.guarded.is_device_down = false;
            }
            Problem::NewFiles => {
                for host in 0..self.hosts.len() {
                    self.hosts[host].site.edition += 1;
                    self.kill(host, false);
                }
                (0..self.hosts.len()).for_each(|host| self.start(host));
            }
            Problem::Loss => {
                self.guarded.set_instances(1);
                self.notify_watches();
            }
            Problem::Disabled => {
                self.send_request(leader, Request::SetEnabled { caller, task, enabled: false, run: RunMode::Later });
            }
            Problem::Held => {
                let hold = Hold::new(GUARDED, Reason::PlanTooLarge, "too large".to_owned());
                self.send_request(leader, Request::ChangeHolds { task, changes: vec![HoldChange::Place(hold)] });
            }
            Problem::LeaderDies => {
                self.hosts[leader.host].down_until = SimTime::MAX / 2;
                self.kill(leader.host, false);
            }
        }
        Ok(())
    }

    /// Runs the commands that the task's next step advises, until only resuming the cluster remains.
    fn run_suggested_commands(&mut self, task: &str) -> Result<(), Violation> {
        for _ in 0..8 {
            let snapshot = self.leader_snapshot();
            let report = snapshot.tasks.get(task).unwrap();
            let behind = report.out_of_sync.as_ref();
            match behind.and(report.next.as_ref()).and_then(|next| next.command.as_deref()) {
                // The status says that a run may replace the plan. The command must follow that run.
                None if behind.is_some_and(|it| it.reason.kind == ObstacleKind::Approval) => {
                    self.run_until(self.now + 500 * MS)?;
                }
                None | Some("quorate resume") => return Ok(()),
                Some(command) => self.run_cli_command(command.strip_prefix("quorate ").unwrap())?,
            }
        }
        self.check_advice(false, "the advice has no end")
    }

    /// Returns the request that the CLI would send.
    pub(super) fn cli_request(&mut self, command: &str) -> Option<Request> {
        let caller = self.caller(self.leader().unwrap());
        let snapshot = self.leader_snapshot();
        Some(match command.split(' ').collect::<Vec<_>>()[..] {
            ["pause"] => Request::Pause { caller, reason: String::new(), duration: None },
            ["resume"] => Request::Resume { caller },
            ["task", "run", "-override-guard", task] => {
                Request::OverrideGuard { caller, task: task.into(), removal: None }
            }
            ["task", "run" | "retry", task] => Request::Run { caller, task: task.into() },
            ["task", "enable", task] => {
                let run = if snapshot.pause.is_some() { RunMode::Later } else { RunMode::Now };
                Request::SetEnabled { caller, task: task.into(), enabled: true, run }
            }
            ["task", "approve", task] => {
                let plan = snapshot.plans[task].id;
                self.reviews.approved.insert(plan);
                Request::DecidePlan { caller, task: task.into(), plan, approved: true }
            }
            ["state", "dismiss", task] => {
                Request::ChangeHolds { task: task.into(), changes: vec![HoldChange::Dismiss] }
            }
            _ => return None,
        })
    }

    /// Sends the request that the CLI would send, and waits for its effects.
    pub(super) fn run_cli_command(&mut self, command: &str) -> Result<(), Violation> {
        let leader = self.leader().unwrap();
        let Some(request) = self.cli_request(command) else {
            return self.check_advice(false, &format!("`{command}` does not fit these troubles"));
        };
        let command = command.to_owned();
        let on_response = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if let Err(error) = result {
                world.fail("advice", format!("`{command}` is refused: {error}"));
            }
        };
        self.deliver_after(leader, 0, move |world| world.request(leader, request, Box::new(on_response)));
        self.run_until(self.now + 1_500 * MS)
    }

    pub(super) fn leader_snapshot(&self) -> std::sync::Arc<quorate_core::coordinator::Snapshot> {
        self.hosts[self.leader().unwrap().host].process.as_ref().unwrap().snapshot.clone().unwrap()
    }

    fn is_in_sync(&self, task: &str) -> bool {
        self.leader_snapshot().tasks.iter().any(|it| it.name == task && it.out_of_sync.is_none())
    }

    fn is_device_up_to_date(&self) -> bool {
        self.guarded.device() == self.guarded.expected_device(self.hosts[0].site.edition)
    }

    fn check_advice(&self, holds: bool, message: &str) -> Result<(), Violation> {
        if holds {
            return Ok(());
        }
        let behind: Vec<_> = self.leader_snapshot().tasks.iter().map(|task| task.out_of_sync.clone()).collect();
        Err(Violation { invariant: "advice", text: format!("{message}: {behind:?}"), at: self.now })
    }
}
