//! Shows, approves and rejects waiting plans.
//!
//! A majority stores a decision before it is acknowledged. An approval is stored like a requested run
//! ([`super::requested_runs`]): if this leader does not apply the plan, the next one does.

use quorate_proto::message::Entry;
use tracing::info;
use uuid::Uuid;

use super::Loop;
use super::requested_runs;
use super::writer::Reply;
use crate::agent::request::{ChangeError, InputsView};
use crate::clock;
use crate::peer::caller::Caller;
use crate::run::plans::{self, Decision, PlanDetail, PlanView};
use crate::task::TaskError;

impl Loop {
    /// Answers with the plan of a task and its text, without blocking this loop.
    pub(super) fn show_plan(&self, task: &str, reply: Reply<PlanDetail>) {
        if self.leadership.epoch().is_none() {
            return drop(reply.send(Err(ChangeError::NotLeading)));
        }
        if !self.sources.roster.has(task) {
            return drop(reply.send(Err(ChangeError::Unknown(task.to_owned()))));
        }
        let (replica, task) = (self.cluster.replica.clone(), task.to_owned());
        tokio::spawn(async move {
            drop(reply.send(match plans::read(&replica, &task).await {
                Ok(Some((record, decision))) => {
                    let shown = record.shown(decision);
                    Ok(PlanDetail { shown, text: record.text, changes: record.changes })
                }
                Ok(None) => Err(none(&task)),
                Err(why) => Err(ChangeError::Failed(why.to_string())),
            }));
        });
    }

    /// The inputs of a run that would start now.
    pub(super) fn inputs_now(&self, task: &str) -> Result<InputsView, ChangeError> {
        self.leadership.epoch().ok_or(ChangeError::NotLeading)?;
        let spec = self.sources.roster.task(task).ok_or_else(|| ChangeError::Unknown(task.to_owned()))?;
        let inputs = self.tasks.inputs_for(&spec);
        let missing = spec.queries().into_iter().filter(|query| !inputs.data.contains_key(query));
        Ok(InputsView { missing: missing.map(|query| query.to_string()).collect(), inputs: inputs.document(&spec) })
    }

    /// Approves or rejects the waiting plan. `plan` is its id, so that nobody decides about a plan that they have not
    /// read.
    pub(super) fn decide(&mut self, task: &str, plan: Uuid, approved: bool, by: &Caller, reply: Reply<PlanView>) {
        match self.decided(task, plan, approved, by) {
            Err(error) => drop(reply.send(Err(error))),
            Ok((entries, shown)) => {
                let Some(epoch) = self.leadership.epoch() else {
                    return drop(reply.send(Err(ChangeError::NotLeading)));
                };
                self.recording.writer.write_and_answer(epoch, entries, reply, shown);
            }
        }
        self.publish();
    }

    /// Applies the change in memory and returns the entries to write.
    fn decided(
        &mut self,
        task: &str,
        plan: Uuid,
        approved: bool,
        by: &Caller,
    ) -> Result<(Vec<Entry>, PlanView), ChangeError> {
        self.leadership.may_change()?;
        if !self.sources.roster.has(task) {
            return Err(ChangeError::Unknown(task.to_owned()));
        }
        let shown = self.runs.runner.plans.of(task).ok_or_else(|| none(task))?;
        may_decide(task, &shown, plan)?;
        let by = by.kept();
        let decision = Decision { plan, approved, by: by.clone(), at: clock::wall().timestamp() };
        let mut entries = vec![plans::decide(task, &decision)];
        if approved {
            // A run that is under way or due makes a new plan, so this plan cannot be approved then.
            self.tasks.check_idle(task).map_err(|error| busy(task, error))?;
            let ticket = self.tasks.trigger_by(task, Some(by.clone()), clock::now(), clock::wall())?;
            self.runs.requested.add(task, ticket);
            entries.push(requested_runs::entry(task, ticket, &by));
        }
        info!(task, %plan, by, "{}", if approved { "the plan is approved" } else { "the plan is rejected" });
        let decided = PlanView { decision: Some(decision), ..PlanView::clone(&shown) };
        self.runs.runner.plans.set(task, Some(decided.clone()));
        Ok((entries, decided))
    }
}

/// The error for a task that may already be making a new plan.
fn busy(task: &str, error: TaskError) -> ChangeError {
    match error {
        TaskError::Active(_) => ChangeError::Conflict(format!(
            "task '{task}' has a current or waiting run, which may make a new plan: check again (quorate task plan \
             {task})"
        )),
        other => other.into(),
    }
}

fn none(task: &str) -> ChangeError {
    ChangeError::Conflict(format!("no plan of task '{task}' waits for approval"))
}

/// Checks that this is the newest plan and that it is not decided yet.
fn may_decide(task: &str, shown: &PlanView, plan: Uuid) -> Result<(), ChangeError> {
    if shown.id != plan {
        return Err(ChangeError::Conflict(format!(
            "the plan {plan} of task '{task}' is not the newest: {} replaced it. Read that one first (quorate task \
             plan {task})",
            shown.id
        )));
    }
    match &shown.decision {
        None => Ok(()),
        Some(decision) if decision.approved => {
            let by = &decision.by;
            Err(ChangeError::Conflict(format!("the plan {plan} of task '{task}' is approved already, by {by}")))
        }
        Some(decision) => Err(ChangeError::Conflict(format!(
            "the plan {plan} of task '{task}' was rejected by {}: `quorate task run {task}` makes a new one",
            decision.by
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_plan_that_waits_can_be_decided() {
        let waits = plans::sample(1).shown(None);
        let decided = |approved| {
            let decision = Decision { plan: waits.id, approved, by: "token b".to_owned(), at: 9 };
            PlanView { decision: Some(decision), ..waits.clone() }
        };
        let refused = |shown: &PlanView, plan| may_decide("web", shown, plan).unwrap_err().to_string();
        assert_eq!(may_decide("web", &waits, waits.id), Ok(()));
        assert!(refused(&waits, Uuid::from_u128(2)).contains("is not the newest"));
        assert!(refused(&decided(true), waits.id).contains("approved already, by token b"));
        assert!(refused(&decided(false), waits.id).contains("was rejected by token b"));
    }
}
