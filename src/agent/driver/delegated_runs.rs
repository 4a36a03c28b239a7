//! Delegated runs in the agent's loop: the available executors, and the runs of former leaders that continue.

use chrono::{Local, TimeZone};
use quorate_proto::{BootNonce, Epoch, MemberId};
use tracing::info;
use uuid::Uuid;

use super::interrupted::Interrupted;
use super::{Internal, Loop, Runs};
use crate::clock;
use crate::journal::Entered;
use crate::peer::gossip::command::ProposeError;
use crate::run::delegation::{AdoptionRequest, Decision, DelegationEvent, ExecutorProcess, RunQuery};
use crate::run::runner::DelegatedRun;
use crate::task::{AdoptedRun, RunId, Start, Trigger};

/// Runs of a former leader that a member executes, each with the wait that it replaces. `outcome`: whether the journal
/// has them under this leader.
#[derive(Debug)]
pub(super) struct PendingAdoption {
    from: ExecutorProcess,
    runs: Vec<(AdoptionRequest, Interrupted)>,
    epoch: Epoch,
    outcome: Result<(), ProposeError>,
}

impl Runs {
    /// Starts a run on another member. A separate task waits for its end.
    pub(super) fn start_delegated(&mut self, start: Start, executor: MemberId) {
        self.current.set_delegated(start.run);
        let (runner, run, task) = (self.runner.clone(), start.run, start.task.clone());
        self.current.wait_for(run, task, async move { runner.carry_out_at(&start, &executor).await });
    }

    /// The reason why no run of a task may start on this agent: a run for or by another agent is not over.
    pub(super) fn runs_elsewhere(&self, task: &str) -> Option<String> {
        if self.runner.leader.has_task(task) {
            return Some("a run of the task on another member is not over".to_owned());
        }
        let run = self.current.executor.leases.of_task(task)?;
        Some(format!("the run {run} of the task, which a former leader delegated to this agent, is not over"))
    }
}

impl Loop {
    /// Handles an event of the leader's side of delegation.
    pub(super) async fn handle_delegation_event(&mut self, told: DelegationEvent) {
        let (now, wall) = (clock::now(), clock::wall());
        match told {
            DelegationEvent::Members => self.tasks.handle_executors(self.runs.runner.leader.members(), now, wall),
            DelegationEvent::Refused { task, member, why } => self.tasks.handle_refusal(&task, &member, why, now, wall),
            DelegationEvent::Adopt(from, asked) => self.begin_adoptions(from, asked).await,
        }
        self.publish();
    }

    /// A guardian reports that nothing is left of the runs of a process.
    pub(super) fn process_ended(&mut self, id: &MemberId, boot: BootNonce) {
        self.runs.former.note_ended(id, boot);
        self.runs.runner.leader.process_ended(id, boot);
        // This must come before the ends of the runs are reported, because their tasks then run elsewhere at once. A
        // new process of that member may already be here.
        self.tasks.handle_executors(self.runs.runner.leader.members(), clock::now(), clock::wall());
        self.placed_over(id, boot);
    }

    /// A member reports runs of a former leader (`delegation`, D7). Those for which tasks wait are written to the
    /// journal together.
    async fn begin_adoptions(&mut self, from: ExecutorProcess, asked: Vec<AdoptionRequest>) {
        // Dropping the requests means that they are not decided.
        let Ok(epoch) = self.leadership.may_run() else { return };
        let (mut entries, mut adopted) = (Vec::new(), Vec::new());
        for AdoptionRequest { run, reply } in asked {
            let (task, id) = (run.task.clone(), Uuid::from_bytes(run.run));
            if self.runs.former.adopting.contains(&id) {
                continue;
            }
            let is_waited_for =
                self.runs.former.waits_for(&task, id, &from.id, from.boot) && self.sources.roster.has(&task);
            let Some(it) = is_waited_for.then(|| self.runs.former.interrupted.remove(&task)).flatten() else {
                drop(reply.send(Decision::Stops));
                continue;
            };
            self.tasks.hold_for_adoption(&task, &from.id);
            self.runs.former.adopting.insert(id);
            let entered = Entered { epoch, ..it.entered.clone() };
            entries.extend(self.runs.runner.leader.entries(&task, &entered, from.boot));
            adopted.push((AdoptionRequest { run, reply }, it));
        }
        if adopted.is_empty() {
            return;
        }
        let outcome = self.cluster.propose(epoch, entries).await;
        let internal = self.internal.clone();
        tokio::spawn(async move {
            let outcome = outcome.await;
            drop(internal.send(Internal::Adopted(PendingAdoption { from, runs: adopted, epoch, outcome })));
        });
    }

    /// The journal has the runs, or the leadership is over.
    pub(super) fn adopted(&mut self, adopting: PendingAdoption) {
        let PendingAdoption { from, runs, epoch, outcome } = adopting;
        for (AdoptionRequest { run, reply }, mut it) in runs {
            self.runs.former.adopting.remove(&Uuid::from_bytes(run.run));
            if !self.leadership.has_read_for(epoch) {
                // The next leader finds the run in the journal.
                continue;
            }
            if outcome.is_err() || self.leadership.epoch().is_none() {
                self.wait_again(&run.task, it);
                continue;
            }
            it.entered.epoch = epoch;
            drop(reply.send(self.adopt(&run, &from, epoch, it)));
        }
        self.publish();
    }

    /// The journal has the run under this epoch.
    fn adopt(&mut self, it: &RunQuery, from: &ExecutorProcess, epoch: Epoch, mut before: Interrupted) -> Decision {
        let (run, now) = (RunId(Uuid::from_bytes(it.run)), clock::now());
        if self.runs.former.ended.contains(&(from.id.clone(), from.boot)) {
            // The guardian of that process has reported its end meanwhile.
            before.until = now.mono;
            self.wait_again(&it.task, before);
            return Decision::Stops;
        }
        let stored = self.runs.former.inputs.get(&it.task);
        let adopted = AdoptedRun {
            task: it.task.clone(),
            run,
            executor: from.id.clone(),
            trigger: Trigger::parse(&it.trigger).unwrap_or(Trigger::TakeOver),
            began: Local.timestamp_micros(it.began).single().unwrap_or_else(clock::wall),
            attempt: it.attempt,
            tickets: it.tickets.clone(),
            inputs: stored
                .filter(|stored| (stored.run, stored.attempt) == (it.run, it.attempt))
                .map(|stored| stored.hash),
        };
        // Until this question is answered, the run has no authority of this leader, so the earlier wait is still
        // correct.
        let Some(over) = self.runs.runner.leader.adopt(it, from) else {
            self.wait_again(&it.task, before);
            return Decision::Later;
        };
        if !self.tasks.adopt(adopted, epoch, now, clock::wall()) {
            self.runs.runner.leader.not_adopted(run.0);
            self.wait_again(&it.task, before);
            return Decision::Stops;
        }
        info!(task = it.task, %run, member = %from.id, %epoch, "the run of the former leader continues");
        self.runs.current.begin(run, it.grace);
        self.runs.current.set_delegated(run);
        self.runs.runner.observers.logs.begin(&it.task, run);
        let delegated = DelegatedRun { task: it.task.clone(), run, epoch, executor: from.id.clone(), grace: it.grace };
        let (runner, begun) = (self.runs.runner.clone(), now.mono);
        self.runs.current.wait_for(run, it.task.clone(), async move { runner.follow_at(delegated, over, begun).await });
        Decision::GoesOn
    }

    /// A run of a former leader is not taken over: its task waits until the run is certainly over.
    fn wait_again(&mut self, task: &str, it: Interrupted) {
        self.tasks.hold_until(task, &it.entered.agent, it.until, clock::now(), clock::wall());
        self.runs.former.interrupted.insert(task.to_owned(), it);
    }
}
