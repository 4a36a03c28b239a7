//! Scripted operator workflows that distribute configuration files, each with its expected revision. Files are modeled
//! as numbers.

use quorate_core::coordinator::{DeployOptions, Request};
use quorate_core::hold::HoldChange;
use quorate_core::registry::{HeldBack, Source};
use quorate_core::rules::{Rule, Rules};

use super::host::Host;
use super::revisions::{SENT, SiteFiles};
use super::scenario::{MS, SECOND, SITE, Scenario};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

use self::Step::{
    ChecksOut, Deletes, Deploys, Dies, Edits, Gets, IsRemoved, LosesAll, LosesVote, Rebuilds, RegainsVote, Restores,
    Resumes, RollsBack, Runs, Saves, StartsBeforeCommit, Stops, TakesFiles, TakesSnapshot,
};

/// The orders in which an operator can update three agents.
pub(super) const ORDERS: [[usize; 3]; 6] = [[1, 2, 3], [3, 2, 1], [2, 1, 3], [1, 3, 2], [2, 3, 1], [3, 1, 2]];
/// A start time late enough that a stopped agent never restarts automatically.
pub(super) const NEVER: SimTime = 1_000_000 * SECOND;

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// An agent gets files, and is reloaded or started.
    Gets(usize, u64),
    /// The agent's local module is edited without a reload.
    Edits(usize, u64),
    /// The agent's module and configuration change on disk without a reload.
    ChecksOut(usize, u64),
    Runs,
    Stops(usize),
    Dies(usize),
    /// The agent's machine is gone, and the agent loses its vote.
    IsRemoved(usize),
    /// The agent starts with the first files, and its disk gets the second ones before it can report.
    StartsBeforeCommit(usize, u64, u64),
    /// An operator removes the dead agent, which keeps its disk.
    LosesVote(usize),
    /// The cluster gives the agent its vote again.
    RegainsVote(usize),
    Deletes,
    Deploys,
    RollsBack,
    Saves,
    /// All disks are lost, and the agents bootstrap a new cluster.
    LosesAll,
    /// Like `LosesAll`, and these files reach every disk before the first election.
    Rebuilds(u64),
    Restores,
    Resumes,
    /// `TakesFiles` and `TakesSnapshot` are the two ways to resolve a hold after a restore.
    TakesFiles,
    TakesSnapshot,
}

/// Returns each story's name, its steps, and the files that the task must have applied (0 if the task must not exist).
pub(super) fn all(order: [usize; 3]) -> Vec<(&'static str, Vec<Step>, u64)> {
    let each = |steps: fn(usize) -> Vec<Step>| order.into_iter().flat_map(steps).collect::<Vec<_>>();
    let restart =
        |agents: &[usize], files| agents.iter().flat_map(|it| [Stops(*it), Gets(*it, files)]).collect::<Vec<_>>();
    let roll = |files| restart(&order, files);
    let load = |files| order.map(|it| Gets(it, files)).to_vec();
    let replace =
        |agents: &[usize], files| agents.iter().flat_map(|it| [IsRemoved(*it), Gets(*it, files)]).collect::<Vec<_>>();
    let long_dead = [2, 3, 4].into_iter().flat_map(|files| [Gets(2, files), Gets(3, files)]).collect();
    let returns = each(|it| vec![Gets(it, if it == 1 { 3 } else { 4 })]);
    let unreported =
        vec![Dies(1), Gets(2, 2), Gets(3, 2), StartsBeforeCommit(1, 2, 1), Deletes, Gets(2, 1), Gets(3, 1)];
    let commit = each(|it| vec![ChecksOut(it, 2)]);
    let restore = vec![LosesAll, Restores, Resumes];
    let without_task = [each(|it| vec![ChecksOut(it, 0)]), vec![LosesAll, Saves, ChecksOut(1, 1)]].concat();
    let unsaved = [without_task, vec![Rebuilds(2), Restores, Resumes, Gets(1, 2)]].concat();
    let newer = [vec![Saves], each(|it| vec![Gets(it, 2)]), restore.clone()].concat();
    vec![
        ("rolling restart", roll(2), 2),
        ("back", [roll(2), roll(1)].concat(), 1),
        ("back and forth", [roll(2), roll(1), roll(2)].concat(), 2),
        ("the leader alone restarts", restart(&[1], 2), 1),
        ("the leader reloads and dies", vec![Gets(1, 2), Dies(1)], 2),
        ("followers first, then the leader dies", vec![Gets(2, 2), Gets(3, 2), Dies(1)], 1),
        ("newer files after that", vec![Gets(1, 2), Dies(1), Gets(2, 3), Gets(3, 3)], 2),
        ("the same, once it is removed", vec![Gets(1, 2), IsRemoved(1), Gets(2, 3), Gets(3, 3)], 3),
        ("reloads", load(2), 2),
        ("reverted by reloads", [load(2), load(1)].concat(), 1),
        ("a rolling image", replace(&order, 2), 2),
        ("back to the previous image", [replace(&order, 2), replace(&order, 1)].concat(), 1),
        ("one other image", replace(&order[..1], 4), 1),
        ("another image while a voter is down", [replace(&order[..1], 4), vec![Dies(order[1])]].concat(), 1),
        ("two other images, then the third dies", [replace(&order[..2], 4), vec![Dies(order[2])]].concat(), 1),
        ("a voter returns, and fails again", vec![Dies(1), Gets(3, 2), Gets(1, 1), Gets(2, 2), Dies(1)], 1),
        ("a slow rollout behind the leader", vec![Gets(1, 2), Gets(1, 3), Gets(2, 2), Gets(3, 2), IsRemoved(1)], 3),
        ("the leader's edit is reverted by a restart", [vec![Gets(1, 2)], restart(&[1], 1)].concat(), 2),
        (
            "the same while a voter is down",
            vec![Gets(3, 4), Dies(3), Gets(1, 2), Gets(2, 2), Gets(2, 1), Gets(3, 1), IsRemoved(1)],
            2,
        ),
        ("a rollback, then an unrelated edit", [load(2), vec![RollsBack], load(3)].concat(), 1),
        ("a rollback, a revert, an edit", [load(2), vec![RollsBack], load(1), load(3)].concat(), 3),
        ("the same by restarts", [vec![Gets(1, 2), RollsBack], roll(1), roll(3)].concat(), 3),
        ("a revert on the leader is overwritten", [load(2), vec![RollsBack, Gets(1, 1), Gets(1, 2)]].concat(), 1),
        ("one agent is down", [vec![Dies(order[0])], restart(&order[1..], 2)].concat(), 2),
        ("a deployment, then restarts", [vec![Deploys], roll(1)].concat(), SENT),
        ("a roll-back during a roll-out", [vec![Gets(1, 2), Gets(1, 3), RollsBack], roll(3)].concat(), 2),
        ("an old image", [roll(2), vec![IsRemoved(1), Gets(1, 1)]].concat(), 2),
        ("the edited leader is replaced", vec![Gets(1, 2), IsRemoved(1), Gets(1, 1)], 2),
        ("all at once", [each(|it| vec![Dies(it)]), each(|it| vec![Gets(it, 2)])].concat(), 2),
        ("new machines first", each(|it| vec![Gets(it + 3, 2), IsRemoved(it)]), 2),
        ("old machines first", each(|it| vec![IsRemoved(it), Gets(it + 3, 2)]), 2),
        ("a long dead agent returns", [vec![Dies(1)], long_dead, vec![Dies(2), Dies(3)], returns].concat(), 4),
        ("an edit that an unreported leader lacks", unreported.clone(), 0),
        ("the same, then a reload", [unreported, vec![Gets(1, 1)]].concat(), 0),
        ("the leader removes the task and dies", vec![Gets(1, 0), Dies(1)], 0),
        ("files that are newer than the snapshot", newer.clone(), 2),
        ("the files after a restore", [newer.clone(), vec![Gets(1, 2), TakesFiles, TakesSnapshot]].concat(), 2),
        ("the snapshot after a restore", [newer, vec![TakesSnapshot, Dies(1)]].concat(), 1),
        ("a deployment in the snapshot", [vec![Deploys, Saves, RollsBack], restore].concat(), SENT),
        ("an edit before a deployment", vec![Edits(1, 11), Deploys, Runs], SENT),
        ("an edit before a roll-back", vec![Gets(1, 2), Edits(1, 11), RollsBack, Runs], 1),
        ("new files after that", vec![Edits(1, 11), Deploys, Gets(1, 2)], SENT),
        ("an operator selects them", vec![Deploys, Gets(1, 2), TakesFiles, Gets(1, 3)], 3),
        ("a commit that nobody loads", [commit.clone(), vec![Runs, TakesFiles, Dies(1), Runs]].concat(), 1),
        ("a commit, then restarts", [commit.clone(), roll(2)].concat(), 2),
        ("a commit that a new leader loads", [commit, vec![Dies(1), Gets(2, 2)]].concat(), 2),
        ("a commit before the first election", vec![Rebuilds(2), Resumes, Gets(1, 2)], 2),
        ("the same, then restarts", [vec![Rebuilds(2), Resumes], roll(2)].concat(), 2),
        ("the same, and a snapshot without the task", unsaved, 1),
        ("a revert that nobody loads", vec![Gets(1, 2), ChecksOut(1, 1), Runs], 2),
        ("an invalid module", vec![Gets(1, 2), Gets(1, 9), Dies(1)], 2),
    ]
}

/// Runs one story in a cluster whose agents all start with edition 1.
pub(super) fn play(steps: &[Step], expected: u64, rules: Rules, seed: u64, tracing: bool) -> Result<(), Violation> {
    expect_applied(world_after(steps, rules, seed, tracing)?, expected)
}

fn expect_applied(mut world: World, expected: u64) -> Result<(), Violation> {
    world.run_until(world.now + 8 * SECOND)?;
    let exists = world.leader().map(|leader| world.stored_registry(leader).has(SITE));
    let found = exists.and_then(|exists| if exists { world.site.applied } else { Some(SiteFiles::of(0)) });
    if found == Some(SiteFiles::of(expected)) {
        return Ok(());
    }
    Err(Violation { invariant: "story", text: format!("{found:?} is applied, not {expected}"), at: world.now })
}

fn world_after(steps: &[Step], rules: Rules, seed: u64, tracing: bool) -> Result<World, Violation> {
    apply_steps(World::new(Scenario::STORIES, rules, seed, tracing), steps)
}

fn apply_steps(mut world: World, steps: &[Step]) -> Result<World, Violation> {
    (1..=world.scenario.agents).for_each(|agent| world.apply_step(Gets(agent, 1)));
    world.wait_until_stable()?;
    for step in steps {
        world.apply_step(*step);
        if let RegainsVote(agent) = *step {
            let is_leader =
                world.becomes(60 * SECOND, |world| world.leader().is_some_and(|life| life.host == agent - 1))?;
            world.expect("healing", is_leader, || format!("n{agent} does not lead again"))?;
        }
        world.wait_until_stable()?;
    }
    Ok(world)
}

/// With a third agent, the next report of that agent would hide the fault.
#[test]
fn the_unedited_files_of_a_removed_leader_have_no_effect_when_it_returns() {
    for files in [0, 2] {
        let steps = [Dies(1), Gets(2, files), LosesVote(1), Gets(1, 1), RegainsVote(1)];
        let play = |rules| {
            let world = World::new(Scenario { agents: 2, ..Scenario::STORIES }, rules, 1, false);
            expect_applied(apply_steps(world, &steps)?, files)
        };
        assert_eq!(play(Rules::default()), Ok(()));
        assert!(play(Rules::without(Rule::AdoptOnlyChangedFiles)).is_err());
    }
}

#[test]
fn the_differing_files_of_a_new_leader_are_a_warning_and_no_obstacle() -> Result<(), Violation> {
    let snapshot = world_after(&[Gets(2, 2), Dies(1)], Rules::default(), 1, false)?.leader_snapshot();
    assert_eq!(snapshot.held_back_files.get(SITE), Some(&HeldBack::Waits(vec!["n1".to_owned(), "n3".to_owned()])));
    assert_eq!(snapshot.tasks.get(SITE).unwrap().obstacles, []);
    Ok(())
}

#[test]
fn a_pending_removal_of_an_uploaded_task_suggests_no_deployment() -> Result<(), Violation> {
    let snapshot = world_after(&[Deletes, Deploys, Gets(2, 0), Dies(1)], Rules::default(), 1, false)?.leader_snapshot();
    assert!(snapshot.held_back_files.is_empty() && snapshot.tasks.get(SITE).unwrap().obstacles.is_empty());
    Ok(())
}

#[test]
fn an_unchanged_older_module_is_no_edit_of_a_recreated_task() -> Result<(), Violation> {
    let steps = [Edits(1, 11), Runs, Deletes, TakesFiles, Dies(1), Runs];
    let world = world_after(&steps, Rules::default(), 1, false)?;
    assert_eq!(world.site.applied, Some(SiteFiles { edition: 1, module: 11 }));
    assert_eq!(world.leader_snapshot().tasks.get(SITE).unwrap().obstacles, []);
    Ok(())
}

#[test]
fn a_reload_stops_a_plan_that_has_not_read_its_module() -> Result<(), Violation> {
    let mut world = world_after(&[], Rules::default(), 1, false)?;
    let leader = world.leader().unwrap();
    let options = DeployOptions { speculative: true, ..DeployOptions::default() };
    let request =
        Request::PlanRevision { caller: world.caller(leader), task: SITE.into(), source: Source::Files, options };
    world.request(
        leader,
        request,
        Box::new(|world, result| {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("while its plan was starting"), "{error}");
            world.stats.count("plans stopped");
        }),
    );
    world.apply_step(Gets(leader.host + 1, 2));
    world.wait_until_stable()?;
    assert_eq!(world.stats.get("plans stopped"), 1);
    Ok(())
}

impl World {
    fn apply_step(&mut self, step: Step) {
        self.trace(|| format!("the operator: {step:?}"));
        if let Stops(agent) | Dies(agent) | IsRemoved(agent) = step {
            self.hosts[agent - 1].down_until = NEVER;
        }
        let leader = self.leader();
        let epoch = leader.and_then(|it| self.process(it)?.lease).map(|lease| lease.epoch());
        match step {
            Gets(agent, files) => {
                while self.hosts.len() < agent {
                    self.hosts.push(Host::new(self.hosts.len(), &mut self.rng));
                }
                self.write_files(agent - 1, SiteFiles::of(files));
                self.reload(agent - 1);
                self.hosts[agent - 1].down_until = 0;
                self.start(agent - 1);
            }
            Edits(agent, module) => self.write_files(agent - 1, SiteFiles { module, ..self.hosts[agent - 1].site }),
            ChecksOut(agent, files) => self.write_files(agent - 1, SiteFiles::of(files)),
            StartsBeforeCommit(agent, loaded, on_disk) => {
                self.apply_step(Gets(agent, loaded));
                self.apply_step(ChecksOut(agent, on_disk));
            }
            Runs => {
                self.send_request(
                    leader.unwrap(),
                    Request::Run { caller: self.caller(leader.unwrap()), task: SITE.into() },
                );
            }
            Stops(agent) => {
                self.with_coordinator(self.life_of(agent - 1).unwrap(), quorate_core::coordinator::Coordinator::stop);
            }
            Dies(agent) => self.kill(agent - 1, false),
            IsRemoved(agent) => {
                self.kill(agent - 1, true);
                self.hosts[agent - 1].is_replaced = true;
                self.force_leave(agent - 1, self.hosts[agent - 1].disk.durable.instance);
            }
            LosesVote(agent) => self.force_leave(agent - 1, self.hosts[agent - 1].disk.durable.instance),
            RegainsVote(_) => {}
            Saves => self.save_snapshot(leader.unwrap(), epoch.unwrap()),
            LosesAll => {
                self.lose_cluster(leader.unwrap());
                (0..self.hosts.len()).for_each(|host| self.start(host));
            }
            Rebuilds(files) => {
                self.apply_step(LosesAll);
                (1..=3).for_each(|agent| self.apply_step(ChecksOut(agent, files)));
            }
            Restores => self.begin_restore(leader.unwrap(), epoch.unwrap()),
            Resumes => self.resume(leader.unwrap()),
            TakesFiles => self.submit(leader.unwrap(), Source::Files),
            TakesSnapshot => {
                self.send_request(
                    leader.unwrap(),
                    Request::ChangeHolds { task: SITE.into(), changes: vec![HoldChange::Dismiss] },
                );
            }
            Deletes => {
                self.send_request(
                    leader.unwrap(),
                    Request::Delete { caller: self.caller(leader.unwrap()), task: SITE.into() },
                );
            }
            Deploys => self.deploy(leader.unwrap(), SENT),
            RollsBack => self.submit(leader.unwrap(), Source::Rollback(None)),
        }
    }

    /// Waits until the lowest voter is the leader and knows which members are down, if there is a quorum. Then waits
    /// for reports and runs.
    pub(super) fn wait_until_stable(&mut self) -> Result<(), Violation> {
        self.wait_until_stable_within(40 * SECOND)
    }

    pub(super) fn wait_until_stable_within(&mut self, limit: SimTime) -> Result<(), Violation> {
        let mut has_waited = false;
        for _ in 0..limit / (200 * MS) {
            self.run_until(self.now + 200 * MS)?;
            let is_stopping = self.hosts.iter().any(|host| host.process.is_some() && host.down_until == NEVER);
            if !is_stopping && (self.hosts.iter().filter(|it| it.process.is_some()).count() < 2 || self.is_stable()) {
                if std::mem::replace(&mut has_waited, true) {
                    return Ok(());
                }
                self.run_until(self.now + 2 * SECOND)?;
            }
        }
        Err(Violation { invariant: "healing", text: "the cluster does not come to rest".to_owned(), at: self.now })
    }

    fn is_stable(&self) -> bool {
        use quorate_core::cluster::member::MemberState::{Alive, Down, Left};
        let Some(process) = self.leader().and_then(|leader| self.hosts[leader.host].process.as_ref()) else {
            return false;
        };
        let view = process.cluster.view();
        let is_known = |host: &Host| match (view.members.iter().find(|it| it.id == host.id), &host.process) {
            (member, Some(_)) => member.is_some_and(|it| it.state == Alive && (!it.voter || it.id >= view.observer)),
            (member, None) => {
                member.is_none_or(|it| matches!(it.state, Down | Left) && !(it.voter && host.is_replaced))
            }
        };
        self.children.is_empty() && process.snapshot.is_some() && self.hosts.iter().all(is_known)
    }
}
