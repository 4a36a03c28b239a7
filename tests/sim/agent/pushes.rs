//! A module whose Terraform backend refuses writes for a while, as leaders change. A colleague may edit the state then.
//! A long apply saves an intermediate state first.
//!
//! - "overwrite": no push brings back a resource that the colleague removed from the state, unless its apply created it.
//! - "no operator": without that edit, the task is not held once the backend is back, and applies the next change.
//! - "unsaved": the state has every other resource, unless a hold or warning names the run that created it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_core::coordinator::{OneOffResult, Request};
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::hold::{Hold, HoldChange, Reason};
use quorate_core::state::{ResourceId, StateFile};
use quorate_core::task::manual::{ManualResult, ManualRun};
use quorate_core::task::{Outcome, RunId, StartAttempt};
use quorate_core::workspace::apply_reports::ApplyReports;
use quorate_core::workspace::unsaved::{self, PushDecision, PushResult, UnsavedOrigin};
use quorate_core::workspace::{BackendAccess, Location};

use super::health::Defect;
use super::host::Callback;
use super::scenario::{CALM_FROM, MODULE, MS, SECOND};
use super::terraform::State;
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// Covers the longest delay between two pushes, for each of several files.
const LIMIT: SimTime = 90 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Pushes {
    /// The backend's state, or nothing before the first write.
    stored: Vec<u8>,
    refuses_writes: bool,
    /// The unsaved state of each run.
    files: BTreeMap<RunId, (UnsavedOrigin, Vec<u8>)>,
    /// Every existing resource, with the run that created it.
    created: BTreeMap<u64, RunId>,
    removed: Option<u64>,
}

impl Pushes {
    fn state(&self) -> State {
        if self.stored.is_empty() { State::default() } else { State::decode(&self.stored) }
    }
}

impl World {
    pub(super) fn play_pushes(&mut self) -> Result<(), Violation> {
        self.after(SECOND, Self::change_consul);
        self.after(2 * SECOND, Self::inject_fault);
        let outage_from = self.rng.range(0, 6 * SECOND);
        self.run_until(outage_from)?;
        self.pushes.refuses_writes = true;
        let outage = self.rng.range(SECOND, 10 * SECOND);
        self.run_until(self.now + outage)?;
        let mut state = self.pushes.state();
        let is_settled = |id: &u64| !self.pushes.files.contains_key(&self.pushes.created[id]);
        if state.resources.first().is_some_and(is_settled) && self.rng.percent(30) {
            (self.pushes.removed, state.serial) = (state.resources.pop_first(), state.serial + 1);
            self.pushes.stored = state.encode(MODULE);
            self.stats.count("edits by a colleague");
        }
        self.pushes.refuses_writes = false;
        self.run_until(self.now.max(CALM_FROM))?;
        self.change_source();
        let is_applied = self.becomes(LIMIT, |world| world.has_applied(MODULE))?;
        self.run_until(self.now + 5 * SECOND)?;

        let holds = self.leader().map_or_default(|leader| self.published_holds(leader));
        let (Pushes { created, removed, .. }, stored) = (&self.pushes, self.pushes.state().resources);
        self.expect("overwrite", removed.is_none_or(|it| !stored.contains(&it)), || format!("{removed:?} is back"))?;
        let is_free = is_applied && holds.iter().all(|hold| !hold.blocks);
        self.expect("no operator", is_free || removed.is_some(), || format!("applied: {is_applied}, {holds:?}"))?;
        let is_known = |id: &u64, run: &RunId| {
            stored.contains(id) || *removed == Some(*id) || holds.iter().any(|hold| hold.run == Some(*run))
        };
        let lost = created.iter().find(|(id, run)| !is_known(id, run));
        self.expect("unsaved", lost.is_none(), || format!("nothing tells of {lost:?}"))
    }

    /// Executes an apply or a push. Each takes effect in one step, since the other scenarios interrupt applies.
    pub(super) fn run_with_backend(&mut self, life: ProcessId, start: &StartAttempt) {
        let start = start.clone();
        if let Some(ManualRun::PushUnsaved { run, agent }) = &start.manual {
            let is_reachable = self.running().iter().any(|it| self.hosts[it.host].id == *agent);
            let (result, run) = (is_reachable.then(|| self.push_file(life, &start, *run)).flatten(), start.run);
            return match result
                .map(|result| (result == PushResult::Saved, OneOffResult::Manual(ManualResult::Unsaved(result))))
            {
                Some((true, result)) => {
                    self.record_version(
                        life,
                        &start,
                        Box::new(move |world, ()| world.end_with_result(life, run, result)),
                    );
                }
                Some((false, result)) => self.end_with_result(life, run, result),
                None => self.end_attempt(life, run, Outcome::Failure("the push failed".to_owned())),
            };
        }
        self.record_version(life, &start.clone(), Box::new(move |world, ()| world.apply_with_backend(life, &start)));
    }

    fn apply_with_backend(&mut self, life: ProcessId, start: &StartAttempt) {
        let run = start.run;
        if !self.has_authority(life, run) {
            return self.end_attempt(life, run, Outcome::Interrupted("no lease".to_owned()));
        }
        self.check_spawn(life, start);
        self.resources.begin(start);
        let (mut state, resource) = (self.pushes.state(), self.number());
        state.resources.insert(resource);
        self.pushes.created.insert(resource, run);
        if self.pushes.refuses_writes {
            let (base, mut reports) = (StateFile::read(&self.pushes.stored).version(), ApplyReports::default());
            let mut created = vec![resource];
            // The backend failed only after this apply's first write.
            if self.pushes.files.is_empty() && self.rng.percent(50) {
                state.serial += 1;
                self.pushes.stored = state.encode(MODULE);
                created.push(self.number());
            }
            for id in created {
                state.resources.insert(id);
                self.pushes.created.insert(id, run);
                reports.record_creation(ResourceId::new(
                    Some(&format!("module.{MODULE}")),
                    "t",
                    &format!("r{id}"),
                    None,
                ));
            }
            state.serial += 3;
            let origin = UnsavedOrigin { task: MODULE.into(), run, base, reports: Some(reports) };
            self.pushes.files.insert(run, (origin, state.encode(MODULE)));
            return self.report_file(life, run);
        }
        state.serial += 1;
        self.pushes.stored = state.encode(MODULE);
        self.stats.count("states stored");
        self.resources.finish(start);
        self.checks.note_success(start, false);
        self.record_version(life, start, Box::new(move |world, ()| world.end_attempt(life, run, Outcome::Success)));
    }

    /// Records the backend's current version, and then continues. Without a leader, the attempt is interrupted.
    fn record_version(&mut self, life: ProcessId, start: &StartAttempt, then: Callback<()>) {
        let location = Location::Backend { kind: "consul".to_owned(), key: BTreeMap::new() };
        let access = BackendAccess { location, address: String::new(), url: None };
        let (run, mut record) = (start.run, start.workspace.as_deref().cloned().unwrap_or_default());
        record.record_used(&access);
        record.record_contents(&access, &StateFile::read(&self.pushes.stored), false);
        let workspace = serde_json::to_vec(&record).unwrap();
        let call = Call::StoreWorkspace { from: self.executor_process(life), run, workspace };
        let on_reply = move |world: &mut Self, reply| match reply {
            Some(Reply::Done) => then(world, ()),
            _ => world.end_attempt(life, run, Outcome::Interrupted("the version is not stored".to_owned())),
        };
        self.call_for_run(life, run, call, Box::new(on_reply));
    }

    /// Places the hold, and fails the attempt. If its agent dies first, the next one on that machine finds the file.
    fn report_file(&mut self, life: ProcessId, run: RunId) {
        let hold =
            Hold::new(MODULE, Reason::UnsavedState, "not saved".to_owned()).with_run(run, &self.hosts[life.host].id);
        self.deliver_hold(life, hold, Rc::default());
    }

    fn deliver_hold(&mut self, life: ProcessId, hold: Hold, is_done: Rc<Cell<bool>>) {
        if is_done.get() {
            return;
        }
        if let Some(leader) = self.leader().filter(|_| self.life_of(life.host).is_some()) {
            let (run, is_done, changes) = (hold.run.unwrap(), is_done.clone(), vec![HoldChange::Place(hold.clone())]);
            let then = move |world: &mut Self, result: Result<_, _>| {
                if result.is_ok() && !is_done.replace(true) {
                    let failure = Outcome::Failure("the state is not saved".to_owned());
                    world.deliver_after(life, 0, move |world| world.end_attempt(life, run, failure));
                }
            };
            self.request(leader, Request::ChangeHolds { task: MODULE.into(), changes }, Box::new(then));
        }
        self.after(500 * MS, move |world| world.deliver_hold(life, hold, is_done));
    }

    /// Returns `None` if the push fails.
    fn push_file(&mut self, life: ProcessId, start: &StartAttempt, run: RunId) -> Option<PushResult> {
        let (origin, content) = self.pushes.files[&run].clone();
        let decision = match self.scenario.defect {
            Some(Defect::PushIsUnchecked) => PushDecision::Push(content),
            _ => unsaved::decide(start.workspace.as_deref()?, &origin, &content, &self.pushes.stored),
        };
        match decision {
            PushDecision::Push(_) if self.pushes.refuses_writes || !self.has_authority(life, start.run) => None,
            PushDecision::Push(content) => {
                self.stats.count("states pushed");
                let is_intermediate = StateFile::read(&self.pushes.stored).version() != origin.base;
                self.stats.add("pushes over an intermediate state", is_intermediate.into());
                self.pushes.stored = content;
                Some(PushResult::Saved)
            }
            PushDecision::Finish(result) => Some(result),
        }
    }
}
