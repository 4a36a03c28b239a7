//! Simulates an executor's messages. The real `DelegatedRuns` tracks its authority.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_core::delegation::calls::{Call, Reply, RunEnd, RunQuery};
use quorate_core::delegation::exits::Receipt;
use quorate_core::delegation::{
    AssignmentDecision, DelegatedRuns, DelegationRules, DelegationTiming, LeaderResponse, RunDecision,
};
use quorate_core::task::CancelReason;
use quorate_core::task::{Outcome, RunId, StartAttempt};
use quorate_proto::MemberId;

use super::host::Callback;
use super::scenario::{MS, SECOND};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

/// The call timeout.
const TIMEOUT: SimTime = 1_500 * MS;

type PendingCall = Rc<Cell<Option<Callback<Option<Reply>>>>>;

pub(super) struct Executor {
    pub(super) runs: DelegatedRuns,
    /// What the executor reports about each run, until the leader has its result.
    queries: BTreeMap<RunId, RunQuery>,
    is_stopping: bool,
}

impl Executor {
    pub(super) fn new(timing: DelegationTiming) -> Self {
        Self {
            runs: DelegatedRuns::new(DelegationRules::default(), timing.adoption_window),
            queries: BTreeMap::new(),
            is_stopping: false,
        }
    }

    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        for run in self.queries.keys() {
            self.runs.stop(*run);
        }
    }
}

impl World {
    /// Runs `serve` on another process. `then` receives the response, or `None` on timeout.
    fn exchange<T: 'static>(
        &mut self,
        from: ProcessId,
        to: Option<ProcessId>,
        serve: Callback<Callback<T>>,
        then: Callback<Option<T>>,
    ) {
        let then = Rc::new(Cell::new(Some(then)));
        let on_timeout = then.clone();
        self.deliver_after(from, TIMEOUT, move |world| {
            if let Some(then) = on_timeout.take() {
                then(world, None);
            }
        });
        let Some(to) = to else { return };
        let answer = move |world: &mut Self, answer| {
            world.send(to.host, from, move |world| {
                if let Some(then) = then.take() {
                    then(world, Some(answer));
                }
            });
        };
        self.send(from.host, to, move |world| serve(world, Box::new(answer)));
    }

    pub(super) fn call_leader(
        &mut self,
        life: ProcessId,
        leader: Option<ProcessId>,
        call: Call,
        then: Callback<Option<Reply>>,
    ) {
        self.exchange(life, leader, Box::new(move |world, answer| world.call(leader.unwrap(), call, answer)), then);
    }

    /// Returns the process that handles a run's calls.
    pub(super) fn leader_of(&mut self, life: ProcessId, run: RunId) -> Option<ProcessId> {
        if self.process(life)?.attempts[&run].is_delegated { self.known_leader(life) } else { Some(life) }
    }

    pub(super) fn call_for_run(&mut self, life: ProcessId, run: RunId, call: Call, then: Callback<Option<Reply>>) {
        match self.leader_of(life, run) {
            Some(leader) if leader == life => self.call(life, call, Box::new(|world, reply| then(world, Some(reply)))),
            leader => self.call_leader(life, leader, call, then),
        }
    }

    pub(super) fn known_leader(&mut self, life: ProcessId) -> Option<ProcessId> {
        let leader = self.process(life)?.cluster.view().leader.clone()?;
        self.life_of_member(&leader)
    }

    pub(super) fn assign(&mut self, leader: ProcessId, start: StartAttempt, member: &MemberId) {
        let (run, attempt, to) = (start.run, start.attempt, self.life_of_member(member));
        let task = start.task.clone();
        let serve = move |world: &mut Self, answer: Callback<bool>| {
            let is_accepted = world.accept_assignment(to.unwrap(), leader, &start);
            answer(world, is_accepted);
        };
        let then = move |world: &mut Self, is_accepted| {
            if is_accepted != Some(true) {
                world.waits.refused.insert(task);
                world.with_coordinator(leader, |it, time| {
                    it.handle_assign_failed(run, attempt, "refused".to_owned(), time);
                });
            }
        };
        self.exchange(leader, to, Box::new(serve), Box::new(then));
    }

    fn accept_assignment(&mut self, life: ProcessId, leader: ProcessId, start: &StartAttempt) -> bool {
        let (started_at_micros, requested_at) =
            (start.start_time(self.time(leader.host).wall).as_microsecond(), self.time(life.host).now);
        let executor = &mut self.process(life).unwrap().executor;
        let StartAttempt { run, attempt, epoch, .. } = *start;
        if executor.is_stopping
            || executor.runs.handle_assignment(&start.run_name, run, attempt, epoch) != AssignmentDecision::New
        {
            return false;
        }
        let query = RunQuery {
            run,
            task: start.run_name.clone(),
            epoch,
            trigger: start.trigger.as_str().to_owned(),
            started_at_micros,
            attempt,
            grace: start.spec.grace,
            has_started: false,
            tickets: start.tickets.clone(),
            progress: None,
        };
        executor.queries.insert(run, query);
        self.stats.count("runs delegated");
        let Some(begin) = self.prepare(life, start, true) else { return true };
        let then = move |world: &mut Self, reply| match leader_response(reply) {
            Some(answer) => {
                let now = world.time(life.host).now;
                world.process(life).unwrap().executor.runs.handle_response(
                    &answer,
                    &[(run, attempt)],
                    requested_at,
                    now,
                );
                world.spawn(life, run);
            }
            None => world.end_attempt(life, run, Outcome::Interrupted("the leader has not let it begin".to_owned())),
        };
        self.call_leader(life, Some(leader), begin, Box::new(then));
        true
    }

    pub(super) fn cancel_on_member(&mut self, leader: ProcessId, member: &MemberId, run: RunId, by: CancelReason) {
        let to = self.life_of_member(member);
        let serve = move |world: &mut Self, answer: Callback<()>| {
            world.cancel(to.unwrap(), run, by);
            answer(world, ());
        };
        let then = move |world: &mut Self, answer: Option<()>| {
            if answer.is_none() {
                world.with_coordinator(leader, |coordinator, time| coordinator.handle_cancel_unanswered(run, time));
            }
        };
        self.exchange(leader, to, Box::new(serve), Box::new(then));
    }

    /// Polls the leader for the runs that may continue.
    pub(super) fn poll_leader(&mut self, life: ProcessId) {
        let (from, requested_at, leader) =
            (self.executor_process(life), self.time(life.host).now, self.known_leader(life));
        let Executor { runs, queries, is_stopping } = &self.process(life).unwrap().executor;
        let queries = queries.iter().filter(|(run, _)| !runs.is_stopped(**run)).map(|(run, query)| RunQuery {
            epoch: runs.epoch(*run).unwrap_or_default(),
            has_started: runs.lease(*run).is_some(),
            ..query.clone()
        });
        let queries: Vec<RunQuery> = queries.collect();
        let started_attempts: Vec<_> =
            queries.iter().filter(|it| it.has_started).map(|it| (it.run, it.attempt)).collect();
        let call = Call::Poll { from, labels: Vec::new(), capacity: if *is_stopping { 0 } else { 2 }, runs: queries };
        let then = move |world: &mut Self, reply| {
            let (now, Some(answer)) = (world.time(life.host).now, leader_response(reply)) else { return };
            let runs = &mut world.process(life).unwrap().executor.runs;
            runs.handle_leader(answer.epoch);
            let verdicts = runs.handle_response(&answer, &started_attempts, requested_at, now);
            for (stopped, _) in verdicts.into_iter().filter(|(_, verdict)| *verdict == RunDecision::Stop) {
                world.update_exits(life, |exits| exits.detach(|run| run == stopped));
            }
        };
        self.call_leader(life, leader, call, Box::new(then));
        self.deliver_after(life, 150 * MS, move |world| world.poll_leader(life));
    }

    /// Reports a run's result until a leader has it, or none needs it. `stopped_at` is when the run stopped being
    /// confirmed.
    pub(super) fn report_end(
        &mut self,
        life: ProcessId,
        run: RunId,
        attempt: u32,
        end: RunEnd,
        stopped_at: Option<SimTime>,
    ) {
        let process = self.process(life).unwrap();
        if process.exit_reports.exits.runs_with_pending_delivery().contains(&run)
            && !process.executor.runs.is_stopped(run)
        {
            return self
                .deliver_after(life, 50 * MS, move |world| world.report_end(life, run, attempt, end, stopped_at));
        }
        let call = Call::Ended { from: self.executor_process(life), run, attempt, end: end.clone() };
        let then = move |world: &mut Self, reply| {
            let now = world.now;
            let executor = &mut world.process(life).unwrap().executor;
            let stopped_at = executor.runs.is_stopped(run).then(|| stopped_at.unwrap_or(now));
            let is_done = match reply {
                Some(Reply::Done) => true,
                Some(Reply::Rejected(_)) => stopped_at.is_some() || executor.runs.lease(run).is_none(),
                _ => stopped_at.is_some_and(|at| now >= at + 5 * SECOND),
            };
            if is_done {
                executor.queries.remove(&run);
                executor.runs.remove(run);
                let receipt = if reply == Some(Reply::Done) { Receipt::Stored } else { Receipt::Missing(None) };
                world.update_exits(life, |exits| exits.end(run, attempt, receipt));
            } else {
                world.deliver_after(life, 50 * MS, move |world| world.report_end(life, run, attempt, end, stopped_at));
            }
        };
        let leader = self.known_leader(life);
        let pending: PendingCall = Rc::new(Cell::new(Some(Box::new(then))));
        self.abandon_on_leader_change(life, leader, pending.clone());
        let answer = move |world: &mut Self, reply| {
            if let Some(then) = pending.take() {
                then(world, reply);
            }
        };
        self.call_leader(life, leader, call, Box::new(answer));
    }

    /// Abandons a call once another agent becomes the leader, as `DelegatedLeases::send_call` does.
    fn abandon_on_leader_change(&mut self, life: ProcessId, callee: Option<ProcessId>, pending: PendingCall) {
        self.deliver_after(life, 20 * MS, move |world| {
            let Some(then) = pending.take() else { return };
            if world.known_leader(life).is_some_and(|leader| Some(leader) != callee) {
                return then(world, None);
            }
            pending.set(Some(then));
            world.abandon_on_leader_change(life, callee, pending);
        });
    }
}

fn leader_response(reply: Option<Reply>) -> Option<LeaderResponse> {
    let Reply::Grant { epoch, lease_remaining, adoption_window, runs, undecided } = reply? else { return None };
    Some(LeaderResponse { epoch, lease_remaining, adoption_window, runs, undecided })
}
