//! An operator who saves a snapshot, and later restores it into the same cluster while runs are active, or into a new
//! one.
//!
//! Invariants: a restore is atomic, an acknowledged restore takes effect, and nothing starts until the operator
//! resumes. Earlier runs do not continue, and never overlap with later ones. No scheduled run repeats (`checks`), no
//! run is skipped because of the snapshot, and warnings about lost applies are retained.

use std::collections::BTreeSet;

use quorate_core::cluster::leadership::restore::{DONE_KEY, PENDING_KEY, Restore, STAGED_PREFIX, staged_key};
use quorate_core::commit::ProposeError;
use quorate_core::coordinator::{Request, RunMode};
use quorate_core::hold::{Hold, HoldChange};
use quorate_core::records::{Pause, RECOVERED, Values};
use quorate_core::restore::{self, RestoreBuilder};
use quorate_core::rules::Rules;
use quorate_core::task::report::RunEvent;
use quorate_core::task::{RunId, StartAttempt, TaskName};
use quorate_proto::message::Entry;
use quorate_proto::{ClusterId, Epoch, codec};

use super::scenario::{API_TASKS, CALM_FROM, MODULE, MS, SECOND, Scenario, command, on_schedule};
use super::world::{ProcessId, World};
use crate::leadership::facts::Violation;

/// The number of registers per write. A small batch lets faults occur between writes.
const BATCH: usize = 6;

#[derive(Debug, Default)]
pub(super) struct Restores {
    /// The snapshot, with the epoch of its leader.
    snapshot: Option<(Epoch, Values)>,
    /// The cluster whose machines are all lost.
    pub(super) lost_cluster: Option<ClusterId>,
    /// The restores whose decision was proposed, with their registers.
    proposed: Vec<(Restore, Values)>,
    /// The latest restore that was acknowledged, and the latest that a leader has found complete.
    acknowledged: Option<Restore>,
    completed: Option<u64>,
    is_paused: bool,
    /// The latest lost apply whose warning a leader acknowledged.
    warned_run: Option<RunId>,
    /// The tasks that have started a run since the last restore.
    started: BTreeSet<TaskName>,
}

impl Restores {
    /// Whether a new cluster is waiting for its restore.
    pub(super) fn is_pending(&self) -> bool {
        self.lost_cluster.is_some() && self.completed.is_none()
    }
}

impl World {
    pub(super) fn operate_snapshots(&mut self) {
        self.after_random(2 * SECOND, Self::operate_snapshots);
        let Some(life) = self.leader() else { return };
        let process = self.process(life).unwrap();
        let (epoch, Some(snapshot)) = (process.lease.unwrap().epoch(), process.snapshot.clone()) else { return };
        let mut holds = snapshot.tasks.iter().flat_map(|task| &task.holds);
        if let Some(run) = self.restores.warned_run.filter(|run| holds.all(|hold| hold.run != Some(*run))) {
            return self.fail("restored holds", format!("the mark of {run} is gone"));
        }
        if self.restores.is_pending() {
            self.begin_restore(life, epoch);
        } else if snapshot.pause.is_some() {
            self.resume(life);
        } else if self.is_calm() {
        } else if self.restores.snapshot.is_none() || self.rng.percent(30) {
            self.save_snapshot(life, epoch);
        } else if self.scenario.name == Scenario::DISASTER.name && self.restores.lost_cluster.is_none() {
            self.lose_cluster(life);
        } else {
            self.deliver_after(life, 0, move |world| world.warn_of_lost_apply(life));
            self.begin_restore(life, epoch);
        }
    }

    pub(super) fn save_snapshot(&mut self, life: ProcessId, epoch: Epoch) {
        let save = move |world: &mut Self, mut values: Values| {
            values.retain(|key, _| restore::is_saved(key));
            if world.leader() == Some(life) && world.process(life).unwrap().lease.unwrap().epoch() == epoch {
                world.restores.snapshot = Some((epoch, values));
            }
        };
        self.read(life, String::new(), Box::new(save));
    }

    pub(super) fn resume(&mut self, life: ProcessId) {
        self.restores.is_paused = false;
        self.send_request(life, Request::Resume { caller: self.caller(life) });
    }

    /// Replaces all machines. They keep their configuration files, and bootstrap a paused cluster.
    pub(super) fn lose_cluster(&mut self, leader: ProcessId) {
        self.stats.count("clusters lost");
        self.restores.lost_cluster = self.process(leader).unwrap().cluster.view().cluster;
        self.site.reset(self.now);
        for host in 0..self.hosts.len() {
            self.kill(host, true);
            self.hosts[host].is_replaced = true;
        }
        self.children.clear();
        self.orphans.clear();
    }

    fn warn_of_lost_apply(&mut self, life: ProcessId) {
        let run = RunId::from_u128(self.number().into());
        let changes = vec![HoldChange::Place(Hold::lost_apply(MODULE, run, &"n1"))];
        let then = move |world: &mut Self, result: Result<_, _>| {
            world.restores.warned_run = result.ok().map(|_| run).or(world.restores.warned_run);
        };
        self.request(life, Request::ChangeHolds { task: MODULE.into(), changes }, Box::new(then));
    }

    /// Starts a restore, as `agent::backup::restores` does.
    pub(super) fn begin_restore(&mut self, life: ProcessId, epoch: Epoch) {
        let (staged, restore) = self.prepare_restore(life, epoch);
        self.stage(life, epoch, staged, restore);
    }

    /// Returns the writes that stage the snapshot, and the decision with the registers that it restores.
    fn prepare_restore(&mut self, life: ProcessId, epoch: Epoch) -> (Vec<Entry>, (Restore, Values)) {
        let (id, (saved_epoch, values), now) = (self.number(), self.restores.snapshot.clone().unwrap(), self.wall());
        let cluster = self.process(life).unwrap().cluster.view().cluster.unwrap();
        let mut selection = RestoreBuilder::new(
            cluster,
            self.restores.lost_cluster.filter(|_| self.restores.is_pending()).unwrap_or(cluster),
            saved_epoch,
        );
        let selected =
            values.into_iter().filter_map(|(key, value)| Some((key.clone(), selection.select(&key, value)?)));
        let mut values: Values = selected.collect();
        let first = restore::first_epoch(saved_epoch, epoch.next(), now.as_millisecond().try_into().unwrap()).unwrap();
        let additions =
            selection.extra_entries(&Pause::new("operator".to_owned(), "restored".to_owned(), now, None), first);
        values.extend(additions.into_iter().map(|entry| (entry.key, entry.value.unwrap())));
        let decision = selection.build(id, values.len() as u64, first, None);
        let staged = values.iter().map(|(key, value)| Entry::new(staged_key(id, key), Some(value.clone()))).collect();
        (staged, (decision, values))
    }

    fn stage(&mut self, life: ProcessId, epoch: Epoch, mut staged: Vec<Entry>, restore: (Restore, Values)) {
        if staged.is_empty() {
            return self.decide_restore(life, epoch, restore);
        }
        let remaining = staged.split_off(BATCH.min(staged.len()));
        let then = move |world: &mut Self, outcome: Result<(), ProposeError>| {
            let delay = world.rng.range(0, 60 * MS);
            if outcome.is_ok() {
                world.deliver_after(life, delay, move |world| world.stage(life, epoch, remaining, restore));
            }
        };
        self.propose(life, epoch, staged, Box::new(then));
    }

    fn decide_restore(&mut self, life: ProcessId, epoch: Epoch, restore: (Restore, Values)) {
        // The leader accepts one restore at a time.
        if self.now >= CALM_FROM && !self.restores.is_pending()
            || self.process(life).unwrap().cluster.registers().get(PENDING_KEY).is_some_and(|it| it.1.is_some())
        {
            return;
        }
        let (decision, entry) = (restore.0.clone(), Entry::new(PENDING_KEY, codec::encode(&restore.0).ok()));
        self.trace(|| format!("n{} decides the restore {}", life.host + 1, decision.id));
        self.restores.proposed.push(restore);
        let then = move |world: &mut Self, outcome: Result<(), ProposeError>| {
            world.restores.acknowledged = outcome.ok().map(|()| decision).or(world.restores.acknowledged.take());
        };
        self.propose(life, epoch, vec![entry], Box::new(then));
    }

    /// Checks the registers that a new leader loaded against the restores so far.
    pub(super) fn check_restored(&mut self, life: ProcessId, epoch: Epoch, values: &Values) {
        let done = values.get(DONE_KEY).map(|value| codec::decode_frame::<Restore>(value).unwrap().id);
        let Restores { proposed, acknowledged, completed, .. } = &self.restores;
        if self.leader() != Some(life) {
            return;
        }
        if let Some(lost) = acknowledged.as_ref().filter(|it| done < Some(it.id) || epoch < it.epoch) {
            return self.fail("restore", format!("epoch {epoch} begins with the restore {done:?}, not with {lost:?}"));
        }
        let Some((restore, expected)) = proposed.iter().find(|(it, _)| done == Some(it.id) && done != *completed)
        else {
            return;
        };
        let is_bookkeeping =
            |key: &str| key.starts_with(STAGED_PREFIX) || key == DONE_KEY || RECOVERED.matches_key(key);
        let is_restored =
            |key: &&String| !is_bookkeeping(key) && !restore.retained_keys.iter().any(|prefix| key.starts_with(prefix));
        let mut keys = values.keys().chain(expected.keys()).filter(is_restored);
        if let Some(key) = keys.find(|key| values.get(*key) != expected.get(*key)) {
            return self.fail("restore", format!("after the restore {}, {key} is not as in the snapshot", restore.id));
        }
        (self.restores.completed, self.restores.is_paused) = (done, true);
        self.restores.started.clear();
        self.stats.count("restores");
        self.site.reset(self.now);
        self.checks.reset_after_restore(self.now);
        self.after_random(SECOND, move |world| world.cancel_leftovers(life));
    }

    /// Cancels remaining runs from before the restore, including those of tasks deleted since the snapshot.
    fn cancel_leftovers(&mut self, life: ProcessId) {
        for task in API_TASKS {
            self.checks.exempt_from_sync(task);
            self.send_request(
                life,
                Request::Cancel { caller: self.caller(life), task: task.into(), run: None, force: false },
            );
        }
    }

    /// Checks a leader's adoption of a previous leader's run.
    pub(super) fn check_adoption(&mut self, life: ProcessId, run: RunId) {
        let restored = self.process(life).unwrap().cluster.view().restore_epoch;
        if self.children.values().any(|child| child.start.run == run && child.start.epoch < restored) {
            self.fail("restore", format!("{run} goes on after a restore"));
        }
    }

    /// Checks the restore invariants when the current leader starts an attempt.
    pub(super) fn check_restore_pause(&mut self, start: &StartAttempt) {
        if self.restores.completed.is_some()
            && self.restores.started.insert(start.task.clone())
            && start.skip_if_fingerprint.is_some()
        {
            self.fail("restored skip", format!("the first run of {} after a restore may be skipped", start.task));
        }
        if self.restores.is_paused && start.kind.applies() {
            self.fail("restore", format!("{} of {} starts before the operator resumes", start.run, start.task));
        }
    }
}

#[test]
fn a_restore_does_not_repeat_a_scheduled_run_of_a_task_that_was_deleted_while_it_was_staged() -> Result<(), Violation> {
    const TASK: &str = API_TASKS[0];
    let snapshot = |world: &World| world.hosts[world.leader()?.host].process.as_ref()?.snapshot.clone();
    let report = |world: &World| snapshot(world)?.tasks.get(TASK).cloned();
    let has_succeeded = |world: &World| report(world).is_some_and(|it| it.events.iter().any(RunEvent::is_success));
    for has_failover in [false, true] {
        let mut world = World::new(Scenario::STORIES, Rules::default(), 1, false);
        (0..world.hosts.len()).for_each(|host| world.start(host));
        world.wait_until_stable()?;
        let leader = world.leader().unwrap();
        let epoch = world.process(leader).unwrap().lease.unwrap().epoch();
        let spec = command(TASK, on_schedule("5,20 * * * * * *")).into();
        world.send_request(leader, Request::Create { caller: world.caller(leader), spec, run: RunMode::Later });
        world.wait_for(|world| report(world).is_some())?;
        world.save_snapshot(leader, epoch);
        world.wait_for(|world| world.restores.snapshot.is_some())?;

        // The deletion also removes the run's journal entry.
        let (staged, restore) = world.prepare_restore(leader, epoch);
        assert_eq!(world.stats.get("ticks"), 0);
        world.wait_for(has_succeeded)?;
        world.send_request(leader, Request::Delete { caller: world.caller(leader), task: TASK.into() });
        world.wait_for(|world| report(world).is_none())?;
        world.stage(leader, epoch, staged, restore);
        world.wait_for(|world| world.restores.completed.is_some())?;
        world.wait_until_stable()?;
        if has_failover {
            world.kill(world.leader().unwrap().host, true);
            world.wait_for(|world| snapshot(world).is_some())?;
        }

        world.resume(world.leader().unwrap());
        world.wait_for(has_succeeded)?;
        assert!(world.now > 20 * SECOND, "the task ran before its next scheduled time");
    }
    Ok(())
}
