//! The real choice of a task's revision while files are edited, copies go stale, leaders change and machines are replaced.
//!
//! A revision moves only to files that an operator has edited on the leader, or has given to every agent. It moves back
//! only by an edit on the leader, and such an edit is never lost while that agent leads.

use std::collections::BTreeSet;

use quorate_core::revision::{Baseline, Definition, Digest, Leader, Origin, OwnCopy, Package, Part, Revision};

use crate::leadership::rng::Rng;

const TASK: &str = "net";
const AGENTS: usize = 3;

/// How a leader decides whether a run takes its own files.
type Decide = fn(&mut World) -> bool;

struct World {
    /// The number of the module's content on each agent; `None`: it has no files.
    files: [Option<u64>; AGENTS],
    /// The data directory of each agent.
    instances: [u64; AGENTS],
    leader: usize,
    epoch: u64,
    baseline: Baseline,
    revision: Revision,
    /// The content of the revision, and all that it has had.
    applied: u64,
    history: BTreeSet<u64>,
    /// The files were edited on the leader since it began to lead or last ran the task.
    is_edited: bool,
    /// The files of the leader were those of the revision, or were edited, during this leadership.
    is_current: bool,
}

fn definition() -> Definition {
    Definition { module: "/modules/net".to_owned(), ..Definition::default() }
}

fn draft(content: u64, origin: Origin) -> Revision {
    let path = Some(definition().module);
    let package = Package { digest: Digest::of(&content), is_stored: true, path, ..Package::default() };
    Revision { definition: definition(), packages: [(TASK.to_owned(), package)].into(), origin, ..Revision::default() }
}

impl World {
    fn new() -> Self {
        let origin = Origin { agent: "0".to_owned(), instance: "0".to_owned(), ..Origin::default() };
        let mut world = Self {
            files: [Some(0); AGENTS],
            instances: [0, 1, 2],
            leader: 0,
            epoch: 0,
            baseline: Baseline::default(),
            revision: draft(0, origin).after(None),
            applied: 0,
            history: [0].into(),
            is_edited: false,
            is_current: false,
        };
        world.elect(0);
        world
    }

    fn copy(&self, agent: usize) -> OwnCopy {
        let files = self.files[agent].map(|content| (TASK.to_owned(), Digest::of(&content)));
        OwnCopy { definition: definition(), files: files.into_iter().collect(), ..OwnCopy::default() }
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..AGENTS).filter(|agent| *agent != self.leader)
    }

    fn leader(&self) -> Leader {
        let others = self.others().map(|agent| agent.to_string()).collect();
        Leader { instance: self.instances[self.leader].to_string(), epoch: self.epoch, others }
    }

    fn elect(&mut self, agent: usize) {
        (self.leader, self.epoch, self.is_edited) = (agent, self.epoch + 1, false);
        self.is_current = self.files[agent] == Some(self.applied);
        let (copy, leader) = (self.copy(agent), self.leader());
        self.baseline = Baseline::default();
        self.baseline.observe(&copy, Some(&self.revision), &leader);
    }

    fn edit(&mut self, agent: usize, content: u64) {
        // Files that appear on a machine are no edit.
        self.is_edited |= agent == self.leader && self.files[agent].is_some_and(|before| before != content);
        self.files[agent] = Some(content);
    }

    fn by_baseline(&mut self) -> bool {
        let (copy, leader) = (self.copy(self.leader), self.leader());
        let others: Vec<_> = self.others().map(|agent| Some(self.copy(agent))).collect();
        let taken = self.baseline.choose(&copy, &self.revision, &leader, false).with(&others);
        taken.contains(&Part::Files(TASK.to_owned()))
    }

    /// Returns whether the revision has moved.
    fn run(&mut self, decide: Decide) -> Result<bool, String> {
        let (is_taken, is_edited) = (decide(self), std::mem::take(&mut self.is_edited));
        let Some(own) = self.files[self.leader].filter(|own| *own != self.applied) else {
            self.is_current |= self.files[self.leader].is_some();
            return Ok(false);
        };
        if !is_taken {
            return if is_edited && self.is_current { Err(format!("the edit {own} is lost")) } else { Ok(false) };
        }
        let is_rolled_out = self.files.iter().all(|files| *files == Some(own)) && !self.history.contains(&own);
        if !is_edited && !is_rolled_out {
            return Err(format!("agent {} moves the revision from {} to {own}", self.leader, self.applied));
        }
        let Leader { instance, epoch, .. } = self.leader();
        let origin = Origin { agent: self.leader.to_string(), instance, epoch, ..Origin::default() };
        self.revision = draft(own, origin).after(Some(&self.revision));
        (self.applied, self.is_current) = (own, true);
        self.history.insert(own);
        Ok(true)
    }
}

/// Returns how often the revision has moved.
fn live(seed: u64, decide: Decide) -> Result<u64, String> {
    let (mut world, mut rng, mut moves) = (World::new(), Rng::new(seed), 0);
    for step in 1..40 {
        let agent = rng.index(AGENTS);
        match rng.index(8) {
            0 | 1 => world.elect(agent),
            2 => world.edit(agent, step),
            3 => world.edit(agent, rng.range(0, step)),
            4 => (0..AGENTS).for_each(|agent| world.edit(agent, step)),
            5 if agent != world.leader => {
                world.instances[agent] = 100 + step;
                world.files[agent] = rng.percent(50).then_some(0);
            }
            _ => moves += u64::from(world.run(decide).map_err(|why| format!("seed {seed}, step {step}: {why}"))?),
        }
    }
    Ok(moves)
}

#[test]
fn only_an_operator_moves_a_revision() {
    let moves: u64 = (0..3_000).map(|seed| live(seed, World::by_baseline).unwrap()).sum();
    assert!(moves > 3_000, "the revision moved only {moves} times");
}

#[test]
fn a_leader_that_always_or_never_takes_its_own_files_is_noticed() {
    let noticed = |decide: Decide, words| (0..50).any(|seed| live(seed, decide).is_err_and(|why| why.contains(words)));
    assert!(noticed(|_| true, "moves the revision"));
    assert!(noticed(|_| false, "is lost"));
}
