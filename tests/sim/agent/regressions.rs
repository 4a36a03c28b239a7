//! The bugs that seeds found, in the agent or in a checker.
//!
//! A change to the core or the simulator can alter what every seed does, so a seed that passes proves little. Each bug
//! therefore names a scripted test, or a counter for its situation. Prefer a script.

use std::path::Path;

use quorate_core::coordinator::{Request, RunMode};
use quorate_core::rules::{Rule, Rules};
use quorate_core::task::{ObstacleKind, RunKind};

use self::Coverage::{Counter, Script};
use super::scenario::{API_TASKS, MS, SECOND, SITE, Scenario, command, on_schedule};
use super::stories::NEVER;
use super::world::{ProcessId, World, run};
use crate::leadership::facts::Violation;
use crate::recorded::find_seed;
use crate::selection::is_selected;

struct Bug {
    /// The scenarios and seeds that found the bug.
    seeds: &'static [(&'static str, u64)],
    /// A later rule whose messages consume random numbers, which would change what the seeds reproduce.
    disabled_rule: Option<Rule>,
    coverage: Coverage,
}

/// What shows that the tests still reach a bug's situation.
enum Coverage {
    /// A file, and the name or name prefix of its scripted tests for the bug.
    Script(&'static str, &'static str),
    /// A scenario, and a statistic that a recorded seed of that scenario must increase.
    Counter(&'static str, &'static str),
}

const BUGS: &[Bug] = &[
    // A leader that had only hashed its module combined its task block with the stored module.
    Bug {
        seeds: &[("agent-revisions-replaced", 50_028)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("src/core/registry/tests/adoption.rs", "a task block waits for the module that belongs to it"),
    },
    // A leader that had not reported its files seemed to have another agent's edit, and recreated a deleted task from its own.
    Bug {
        seeds: &[("agent-revisions-replaced", 1_798_946_383_000_017)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/stories.rs", "an edit that an unreported leader lacks"),
    },
    // A plan combined the task block from before a reload with the module from after it.
    Bug {
        seeds: &[("agent-revisions-speculative", 1_798_728_571_000_068)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("tests/sim/agent/stories.rs", "a_reload_stops_a_plan_that_has_not_read_its_module"),
    },
    // A failover repeated a run that was canceled before its journal entry.
    Bug {
        seeds: &[("agent-operated-delegated", 1_000_103)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script(
            "src/core/coordinator/leadership_term/recovery.rs",
            "a_run_that_was_cancelled_before_its_journal_entry_is_the_newest",
        ),
    },
    // A recreated task repeated a scheduled run of the deleted task.
    Bug {
        seeds: &[("agent-pauses", 2_000_067), ("agent-holds", 2_000_039)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("tests/sim/agent/regressions.rs", "a_recreated_task_neither_adopts_"),
    },
    // A recreated task received the completion event of the deleted task's run.
    Bug {
        seeds: &[("agent-holds", 2_000_246), ("agent-renames", 2_000_127)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("tests/sim/agent/regressions.rs", "a_recreated_task_neither_adopts_"),
    },
    // An unsaved state replaced what an operator had pushed, or another run's unsaved state.
    Bug {
        seeds: &[("agent-unsaved", 847), ("agent-unsaved-delegated", 1_418)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("src/core/state/decide/tests/unsaved.rs", "an_unsaved_state_does_not_overwrite_"),
    },
    // A dead leader's late release excluded its next process from the candidates.
    Bug {
        seeds: &[("agent-outages", 3_003_551), ("agent-outages", 6_001_579)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script(
            "src/cluster/leadership/tests.rs",
            "a_late_release_does_not_exclude_a_restarted_agent_from_the_candidates",
        ),
    },
    // One attempt's state file acquired the lock of the next attempt, on another member.
    Bug {
        seeds: &[("agent-unsaved-delegated", 6_000_992)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script(
            "src/core/state/decide/tests/unsaved.rs",
            "an_unsaved_state_does_not_take_the_lock_of_the_next_attempt_on_another_member",
        ),
    },
    // Redelivering that file cleared the next attempt's warning.
    Bug {
        seeds: &[("agent-unsaved", 6_000_647)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("src/core/state/decide/tests/unsaved.rs", "redelivering_an_unsaved_state_clears_no_warning"),
    },
    // A canceled run that had nothing to do succeeded without an event.
    Bug {
        seeds: &[("agent-operated-delegated", 6_011_202), ("agent-operated-delegated", 6_007_481)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("src/core/task/tests/cancel.rs", "a_cancelled_run_counts_as_cancelled_unless_it_succeeded"),
    },
    // A recreated task adopted the deleted task's run, under the same leader and under the next.
    Bug {
        seeds: &[("agent-unsaved-delegated", 1_531), ("agent-unsaved-delegated", 2_689)],
        disabled_rule: Some(Rule::LateSuccess),
        coverage: Script("tests/sim/agent/regressions.rs", "a_recreated_task_neither_adopts_"),
    },
    // A scheduled run repeated after a clock step, or under a leader whose clock was a few seconds behind.
    Bug {
        seeds: &[
            ("agent-clocks", 73),
            ("agent-clocks", 100),
            ("agent-clocks", 113),
            ("agent-clocks", 341),
            ("agent-clocks", 376),
            ("agent-clocks", 402),
            ("agent-clocks", 666),
        ],
        disabled_rule: None,
        coverage: Script(
            "src/core/task/tests/schedule.rs",
            "a_tick_is_not_repeated_if_the_next_leader_has_a_slower_clock",
        ),
    },
    // A new leader reported a member as suspect after learning of its return.
    Bug {
        seeds: &[("agent-unsaved-delegated", 9_002_058)],
        disabled_rule: None,
        coverage: Script(
            "src/core/coordinator/state/events/tests.rs",
            "a_new_leader_replays_member_changes_that_it_observed_as_a_follower",
        ),
    },
    // A deleted task's run finished twice after a restore brought the task back.
    Bug {
        seeds: &[("agent-restores-single", 732)],
        disabled_rule: None,
        coverage: Counter("agent-restores-single", "deleted tasks restored during their run"),
    },
    // A scheduled task ran and was deleted while a restore was staged, and the restored task repeated that run.
    Bug {
        seeds: &[("agent-restores-single", 7_700_077)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/restores.rs", "a_restore_does_not_repeat_a_scheduled_run_"),
    },
    // A task was enabled, and the cluster was paused before the run that the caller was waiting for.
    Bug {
        seeds: &[("agent-pauses", 1_798_355_994_000_008)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/clients.rs", "a_task_counts_as_enabled_although_a_pause_blocks_"),
    },
    // A new task's plan was shown as a change to a task that the configuration files had created in the meantime.
    Bug {
        seeds: &[("agent-revisions", 1_050)],
        disabled_rule: None,
        coverage: Counter("agent-revisions", "tasks created during their plan"),
    },
    // A hold after a restore suggested a command for files that the leader no longer had.
    Bug {
        seeds: &[("agent-revisions-disaster", 30_000_076)],
        disabled_rule: None,
        coverage: Counter("agent-revisions-disaster", "holds with an updated command"),
    },
    // An adopted run with an earlier module put its task in sync.
    Bug {
        seeds: &[("agent-revisions-delegated", 40_000_395)],
        disabled_rule: None,
        coverage: Script(
            "src/core/task/tests/sharing.rs",
            "a_new_revision_still_runs_after_an_adopted_run_with_current_inputs",
        ),
    },
    // A task was recreated, and the next leader treated its unchanged module as an edit.
    Bug {
        seeds: &[("agent-revisions-replaced", 40_000_214)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/stories.rs", "an_unchanged_older_module_is_no_edit_of_a_recreated_task"),
    },
    // The inspection of a task without an executor did not acquire its target.
    Bug {
        seeds: &[("agent-devices-delegated", 41_000_896)],
        disabled_rule: None,
        coverage: Counter("agent-devices-delegated", "inspections without an executor"),
    },
    // A pending change suggested `task deploy` for a task that is absent from the configuration files.
    Bug {
        seeds: &[("agent-revisions", 50_000_031)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/stories.rs", "a_pending_removal_of_an_uploaded_task_suggests_no_deployment"),
    },
    // A reload occurred between a plan and its confirmation, and the reloaded definition got that plan's module.
    Bug {
        seeds: &[("agent-revisions-replaced", 50_000_175)],
        disabled_rule: None,
        coverage: Counter("agent-revisions", "deployments confirmed after a reload"),
    },
    // A task that is deleted and recreated within a leader's first write has not lost a revision.
    Bug {
        seeds: &[("agent-revisions-disaster", 50_000_905)],
        disabled_rule: None,
        coverage: Counter("agent-revisions-disaster", "deletions in a first write"),
    },
    // A new cluster creates a task whose files changed on disk after the leader loaded them.
    Bug {
        seeds: &[("agent-revisions-disaster", 77_000_107)],
        disabled_rule: None,
        coverage: Script("tests/sim/agent/stories.rs", "a commit before the first election"),
    },
    // A rejected destruction leaves its task in sync.
    Bug {
        seeds: &[("agent-edits-delegated", 2_111)],
        disabled_rule: None,
        coverage: Counter("agent-edits-delegated", "destructions rejected"),
    },
];

fn scenario(name: &str) -> &'static Scenario {
    Scenario::ALL.iter().find(|scenario| scenario.name == name).unwrap()
}

#[test]
fn agent_regression_seeds_pass() {
    for bug in BUGS {
        for (name, seed) in bug.seeds {
            let outcome = run(scenario(name), bug.disabled_rule.map_or_default(Rules::without), *seed, false);
            assert_eq!(outcome.result, Ok(()), "{name} {seed}");
        }
    }
}

#[test]
fn the_script_of_each_regression_exists() {
    for bug in BUGS {
        let Script(file, test) = bug.coverage else { continue };
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file));
        // A script is a function, or a row of a table.
        let is_defined = |text: String| text.contains(&format!("fn {test}")) || text.contains(&format!("(\"{test}\","));
        assert!(text.is_ok_and(is_defined), "{file} does not have `{test}`");
    }
}

#[test]
fn some_seed_covers_each_regression_that_has_a_counter() {
    let mut unreached = Vec::new();
    for bug in BUGS {
        let Counter(name, counter) = bug.coverage else { continue };
        if !is_selected(name) {
            continue;
        }
        let reaches = |seed: &u64| {
            let outcome = run(scenario(name), Rules::default(), *seed, false);
            assert_eq!(outcome.result, Ok(()), "replay: scripts/sim --scenario {name} --seed {seed}");
            outcome.stats.get(counter) > 0
        };
        if find_seed(&format!("{name} {counter}"), 6_000, |mut seeds| seeds.find(reaches)).is_none() {
            unreached.push(counter);
        }
    }
    assert!(unreached.is_empty(), "no seed reaches {unreached:?}");
}

#[test]
fn a_recreated_task_neither_adopts_nor_repeats_nor_records_a_run_of_the_previous_leader() -> Result<(), Violation> {
    const TASK: &str = API_TASKS[0];
    for delegates in [false, true] {
        let mut world = World::new(Scenario { agents: 5, delegates, ..Scenario::STORIES }, Rules::default(), 1, false);
        let snapshot = |world: &World| world.hosts[world.leader()?.host].process.as_ref()?.snapshot.clone();
        let create = |world: &mut World, cron: &str| {
            let (leader, mut spec) = (world.leader().unwrap(), command(TASK, on_schedule(cron)));
            spec.description = cron.into();
            spec.run.run_on.ids.extend(delegates.then(|| world.hosts[4].id.to_string()));
            let request = Request::Create { caller: world.caller(leader), spec: spec.into(), run: RunMode::Later };
            world.request(leader, request, Box::new(|_, result| assert!(result.is_ok(), "{result:?}")));
        };
        (0..5).for_each(|host| world.start(host));
        world.wait_until_stable()?;
        create(&mut world, "* * * * * * *");
        world.wait_for(|world| world.children.values().any(|child| child.start.task == TASK))?;
        let child = world.children.values_mut().find(|child| child.start.task == TASK).unwrap();
        (child.ends_at, child.ignores_sigint) = (NEVER, true);

        // The executor reaches the next leader only after the task is recreated.
        world.tcp_cuts.insert((1, 4));
        world.hosts[0].down_until = NEVER;
        world.kill(0, false);
        world.wait_for(|world| snapshot(world).is_some())?;
        let leader = world.leader().unwrap();
        world.send_request(leader, Request::Delete { caller: world.caller(leader), task: TASK.into() });
        world.run_until(world.now + 50 * MS)?;
        create(&mut world, "0 0 1 1 * 2090");
        world.run_until(world.now + 50 * MS)?;
        let child = world.children.values().find(|child| child.start.task == TASK).expect("the run is in progress");
        assert_eq!(world.has_authority(child.life, child.start.run), delegates);
        world.tcp_cuts.clear();

        world.run_until(world.now + 30 * SECOND)?;
        let report = snapshot(&world).unwrap().tasks.get(TASK).unwrap().clone();
        assert!(report.events.is_empty() && report.run.is_none(), "{report:?}");
        assert_eq!((world.stats.get("adoptions"), world.stats.get("ticks"), world.children.len()), (0, 1, 0));
    }
    Ok(())
}

impl World {
    pub(super) fn wait_for(&mut self, condition: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let deadline = self.now + 30 * SECOND;
        while !condition(self) {
            assert!(self.now < deadline, "the script timed out");
            self.run_until(self.now + MS)?;
        }
        Ok(())
    }

    /// Counts the situations that the current leader's published tasks reveal.
    pub(super) fn count_published_situations(&mut self, life: ProcessId) {
        let host = &self.hosts[life.host];
        let Some(process) = host.process.as_ref().filter(|_| self.leader() == Some(life)) else { return };
        let Some(snapshot) = &process.snapshot else { return };
        let mut holds = snapshot.tasks.get(SITE).into_iter().flat_map(|task| &task.holds);
        if holds.any(|hold| hold.text.contains("it is unknown which is newer")) {
            self.stats.count("holds with an updated command");
        }
        for child in self.children.values().filter(|it| API_TASKS.contains(&it.start.task.as_str())) {
            let start = &child.start;
            if start.kind != RunKind::Apply {
                continue;
            }
            if snapshot.tasks.get(&start.task).is_none_or(|task| task.deleted) {
                self.clients.runs_of_deleted_tasks.insert(start.run);
            } else if child.life == life
                && self.clients.runs_of_deleted_tasks.contains(&start.run)
                && snapshot.specs.get(&start.task).is_some_and(|spec| spec.description == start.spec.description)
            {
                self.stats.count("deleted tasks restored during their run");
            }
        }
    }

    /// Counts an inspection of a device task whose regular run is waiting for an executor.
    pub(super) fn count_inspection(&mut self, life: ProcessId, request: &Request) {
        if let Request::SetEnabled { task, run: RunMode::Inspect, .. } = request
            && let Some(snapshot) = self.process(life).and_then(|process| process.snapshot.clone())
            && let Some(report) = snapshot.tasks.get(task).filter(|it| it.run.is_none())
            && snapshot.specs.get(task).is_some_and(|spec| !spec.run.rollout.targets.is_empty())
            && report.obstacles.iter().any(|it| matches!(it.kind, ObstacleKind::NoExecutor | ObstacleKind::Queued))
        {
            self.stats.count("inspections without an executor");
        }
    }
}
