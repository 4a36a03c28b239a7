//! Applies that fail to save their Terraform state, agents that recover it from a local file, and an operator who
//! imports the rest.
//!
//! Invariant: the state has every existing resource, unless a hold or warning identified the run that created it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quorate_core::hold::{Hold, HoldChange};
use quorate_core::state::{
    StateCall, StateCaller, StateMetadata, StateRequest, StateResponse, Token, UnsavedStateRecord,
};
use quorate_core::task::{Outcome, RunId, StartAttempt};

use super::checks::CheckFailure;
use super::host::Callback;
use super::scenario::{MODULE, MS, SECOND};
use super::terraform::{REQUEST_TIMEOUT, State};
use super::world::{ProcessId, World};

#[derive(Debug, Default)]
pub(super) struct Unsaved {
    files: Vec<File>,
    /// Every existing resource, with the run that created it.
    pub(super) created_resources: BTreeMap<u64, RunId>,
    /// The runs that a hold or warning identified, and those that a dismissal may have covered.
    reported_runs: BTreeSet<RunId>,
    dismissed: BTreeSet<RunId>,
    pub(super) has_small_states: bool,
    /// Whether a stopped apply gives up on its write, as it does when it finds no leader.
    pub(super) is_partitioned: bool,
}

/// One `errored.tfstate`.
#[derive(Debug)]
struct File {
    host: usize,
    state: State,
    token: Token,
    is_reported: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Decided,
    Postponed,
    Unanswered,
}

impl Unsaved {
    pub(super) fn write_file(&mut self, host: usize, state: State, token: Token) {
        self.files.push(File { host, state, token, is_reported: false });
    }

    /// Records the hold changes sent to a leader.
    pub(super) fn record_hold_changes(&mut self, changes: &[HoldChange]) {
        for change in changes {
            match change {
                HoldChange::Place(hold) | HoldChange::Supersede { hold, .. } => self.reported_runs.extend(hold.run),
                HoldChange::Dismiss => self.dismissed.extend(&self.reported_runs),
                HoldChange::Release(_) | HoldChange::Saved { .. } | HoldChange::Withdraw { .. } => {}
            }
        }
    }

    /// Returns a machine's state files that have not been reported to a leader.
    fn find(&self, host: usize) -> Vec<usize> {
        (0..self.files.len()).filter(|file| self.files[*file].host == host && !self.files[*file].is_reported).collect()
    }
}

fn is_unanswered(answer: &StateResponse) -> bool {
    matches!(answer, StateResponse::NoLeader(_) | StateResponse::Unknown(_))
}

impl World {
    // The agent's side, as in `run::runner::state::unsaved` and `run::state::unsaved`.

    /// Starts an apply process, unless the Terraform state is known to be stale.
    pub(super) fn spawn_if_state_current(&mut self, life: ProcessId, start: &StartAttempt) {
        let (run, files) = (start.run, self.unsaved.find(life.host));
        let then = move |world: &mut Self, answer| match answer {
            StateResponse::Conflict(reason) | StateResponse::NoLeader(reason) | StateResponse::Unknown(reason) => {
                world.end_attempt(life, run, Outcome::Interrupted(reason));
            }
            _ => world.spawn_process(life, run),
        };
        self.deliver_and_settle(life, Token { epoch: start.epoch, run }, files, Box::new(then));
    }

    /// Delivers any unsaved state after an apply exits, then finishes the attempt.
    pub(super) fn recover_unsaved_state(&mut self, life: ProcessId, start: &StartAttempt, outcome: Outcome) {
        let token = Token { epoch: start.epoch, run: start.run };
        let files = self.unsaved.find(life.host);
        self.deliver_and_settle(
            life,
            token,
            files,
            Box::new(move |world, _| world.end_attempt(life, token.run, outcome)),
        );
    }

    /// Polls a new agent's disk for state files from the previous process's runs, until all those runs have exited.
    pub(super) fn deliver_leftover_states(&mut self, life: ProcessId) {
        for delay in [0, 3 * SECOND, 6 * SECOND] {
            self.deliver_after(life, delay, move |world| {
                for file in world.unsaved.find(life.host) {
                    world.upload_in_background(life, file, None);
                }
            });
        }
    }

    /// Delivers the files and settles the lock, retrying each call while no leader responds and the run has authority.
    fn deliver_and_settle(
        &mut self,
        life: ProcessId,
        token: Token,
        mut files: Vec<usize>,
        then: Callback<StateResponse>,
    ) {
        let Some(&file) = files.last() else { return self.settle_lock(life, token, then) };
        let next = move |world: &mut Self, delivery| {
            if delivery == Delivery::Unanswered && !world.has_authority(life, token.run) {
                for file in files {
                    world.update_exits(life, |exits| exits.begin_delivery(token.run));
                    world.upload_in_background(life, file, Some(token.run));
                }
                return then(world, StateResponse::Unknown("a state is not stored yet".to_owned()));
            }
            if delivery == Delivery::Postponed {
                world.upload_in_background(life, file, None);
            }
            files.pop_if(|_| delivery != Delivery::Unanswered);
            world.deliver_and_settle(life, token, files, then);
        };
        self.deliver_file(life, file, Box::new(next));
    }

    fn settle_lock(&mut self, life: ProcessId, token: Token, then: Callback<StateResponse>) {
        let next = move |world: &mut Self, answer| {
            if is_unanswered(&answer) && world.has_authority(life, token.run) {
                world.settle_lock(life, token, then);
            } else {
                then(world, answer);
            }
        };
        let caller = StateCaller::Run { token, agent: self.hosts[life.host].id.clone() };
        self.send_state_request(life, caller, StateRequest::RunExited, Box::new(next));
    }

    /// Delivers a file in the background. `withheld` is the run whose exit report waits for the first response.
    fn upload_in_background(&mut self, life: ProcessId, file: usize, mut withheld: Option<RunId>) {
        let next = move |world: &mut Self, delivery| {
            if let Some(run) = withheld.take_if(|_| delivery != Delivery::Unanswered) {
                world.update_exits(life, |exits| exits.end_delivery(run));
            }
            if delivery != Delivery::Decided {
                world.deliver_after(life, 500 * MS, move |world| world.upload_in_background(life, file, withheld));
            }
        };
        self.deliver_file(life, file, Box::new(next));
    }

    fn deliver_file(&mut self, life: ProcessId, file: usize, then: Callback<Delivery>) {
        let (File { state, token, .. }, agent) = (&self.unsaved.files[file], self.hosts[life.host].id.clone());
        let (content, caller) = (state.encode(MODULE), StateCaller::Agent(agent.clone()));
        let record =
            UnsavedStateRecord::new(&StateMetadata::parse(&content).unwrap(), *token, agent, file.to_string(), 0);
        let (recover_request, reporter) =
            (StateRequest::UploadUnsaved { record: record.clone(), content }, caller.clone());
        let next = move |world: &mut Self, answer| {
            let delivery = match answer {
                StateResponse::Done => {
                    world.stats.count("states rescued");
                    world.checks.resources.extend(&world.unsaved.files[file].state.resources);
                    world.unsaved.files[file].is_reported = true;
                    Delivery::Decided
                }
                StateResponse::Locked { .. } => Delivery::Postponed,
                StateResponse::Conflict(_) => Delivery::Decided,
                answer if is_unanswered(&answer) => return then(world, Delivery::Unanswered),
                answer => return world.fail("state", format!("a rescue is answered with {answer:?}")),
            };
            if world.unsaved.files[file].is_reported {
                return then(world, delivery);
            }
            let reported = move |world: &mut Self, answer| {
                let is_done = answer == StateResponse::Done;
                world.stats.add("states set aside", is_done.into());
                world.unsaved.files[file].is_reported |= is_done;
                then(world, if is_done { delivery } else { Delivery::Unanswered });
            };
            world.send_state_request(life, reporter, StateRequest::ReportUnsaved(record), Box::new(reported));
        };
        self.send_state_request(life, caller, recover_request, Box::new(next));
    }

    /// Sends one state request to the leader, with a timeout.
    fn send_state_request(
        &mut self,
        life: ProcessId,
        caller: StateCaller,
        request: StateRequest,
        then: Callback<StateResponse>,
    ) {
        let (then, text) = (Rc::new(Cell::new(Some(then))), format!("n{} {caller:?} {request:?}", life.host + 1));
        let answer = move |world: &mut Self, answer: StateResponse| {
            if let Some(then) = then.take() {
                world.trace(|| format!("{text}: {answer:?}"));
                then(world, answer);
            }
        };
        let time_out = answer.clone();
        self.deliver_after(life, REQUEST_TIMEOUT, move |world| {
            time_out(world, StateResponse::Unknown("no answer".to_owned()));
        });
        let Some(leader) = self.leader() else { return };
        let reply = move |world: &mut Self, result| world.send(leader.host, life, move |world| answer(world, result));
        let call = StateCall { task: MODULE.into(), caller, request };
        self.send(life.host, leader, move |world| world.serve_state(leader, call, Box::new(reply)));
    }

    // The operator.

    pub(super) fn published_holds(&mut self, life: ProcessId) -> Vec<Hold> {
        let snapshot = self.process(life).unwrap().snapshot.clone().unwrap_or_default();
        snapshot.tasks.iter().filter(|task| task.name == MODULE).flat_map(|task| task.holds.clone()).collect()
    }

    /// Imports the resources of the reported runs into the state, and dismisses the holds. Warnings are often left in
    /// place.
    pub(super) fn import_resources(&mut self) {
        self.after_random(1_500 * MS, Self::import_resources);
        let Some(life) = self.leader() else { return };
        let (holds, handles_warnings) = (self.published_holds(life), self.rng.percent(30));
        if !holds.iter().any(|hold| hold.blocks || handles_warnings) {
            return;
        }
        let is_reported = |run: &RunId| holds.iter().any(|hold| hold.run == Some(*run));
        let resources: Vec<u64> =
            self.unsaved.created_resources.iter().filter(|(_, run)| is_reported(run)).map(|(id, _)| *id).collect();
        let on_pulled = move |world: &mut Self, answer| {
            let mut state = match answer {
                StateResponse::Content { content, .. } => State::decode(&content),
                StateResponse::Nothing => State::default(),
                _ => return,
            };
            state.serial += 1;
            state.resources.extend(resources);
            let push = StateRequest::Push { content: state.encode(MODULE), force: false };
            let on_pushed = move |world: &mut Self, answer| {
                if answer == StateResponse::Done {
                    world.stats.count("imports");
                    world.checks.resources.extend(state.resources);
                    world.send_state_request(
                        life,
                        StateCaller::Operator,
                        StateRequest::DismissUnsaved,
                        Box::new(|_, _| {}),
                    );
                }
            };
            world.send_state_request(life, StateCaller::Operator, push, Box::new(on_pushed));
        };
        self.send_state_request(life, StateCaller::Operator, StateRequest::Get { version: None }, Box::new(on_pulled));
    }

    /// Checks the unsaved state invariant. `stored` lists the resources in the leader's state.
    pub(super) fn check_unsaved(&mut self, leader: ProcessId, stored: &BTreeSet<u64>) -> Result<(), CheckFailure> {
        let holds = self.published_holds(leader);
        let Unsaved { files, created_resources, dismissed, .. } = &self.unsaved;
        if let Some(file) = files.iter().find(|file| !file.is_reported) {
            return Err(("unsaved", format!("no leader knows of {file:?}")));
        }
        let is_reported = |run: &RunId| dismissed.contains(run) || holds.iter().any(|hold| hold.run == Some(*run));
        match created_resources.iter().find(|(resource, run)| !stored.contains(resource) && !is_reported(run)) {
            Some((resource, run)) => Err(("unsaved", format!("nothing tells of the resource {resource} of {run}"))),
            None => Ok(()),
        }
    }
}
