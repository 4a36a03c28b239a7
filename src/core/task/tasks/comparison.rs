//! Gathers what triggers a task, and has it compared with what the task has applied.

use super::Tasks;
use crate::definition::spec::Condition;
use crate::definition::{Query, TaskSpec};
use crate::rules::Rule;
use crate::task::applied::{Answers, Basis, Triggers};
use crate::task::slot::{Moment, Slot};
use crate::task::slots::SlotId;
use crate::task::sync::Timestamp;
use crate::task::{Desired, Difference, RevisionKey};

impl Tasks {
    /// Sets the revision that a task should apply. This starts no run.
    pub fn set_revision(&mut self, task: &str, key: RevisionKey) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.definition.revision != Some(key)) {
            self.slots[id].definition.revision = Some(key);
            self.slots.request_review();
        }
    }

    /// Sets the revision of a task's last success, if that names none.
    pub fn assume_applied_revision(&mut self, task: &str, key: RevisionKey) {
        if self.rules.keep(Rule::CompareRevision)
            && let Some(id) = self.slots.named(task)
            && let Some(applied) = &mut self.slots[id].history.last_success_mut().desired
        {
            applied.revision.get_or_insert(key);
        }
    }

    /// Finds out whether a task is in sync, and otherwise since when it is behind.
    pub(super) fn compare(&mut self, id: SlotId, at: Moment) {
        if !self.scheduler.leads() || self.slots[id].definition.removed {
            return;
        }
        self.slots.review(id, |slot| slot.note_missed_tick(at.wall));
        let slot = &self.slots[id];
        let triggers = Triggers {
            desired: self.desired(slot, &slot.definition.spec),
            runs_only_on_schedule: slot.definition.spec.runs_only_on_schedule(),
            demand: self.demand(slot),
        };
        let has_new_earlier_success = self.sources.order.is_owed(slot.name());
        let recognised = self.recognise_applied_answers(slot, triggers.desired);
        self.slots.review(id, |slot| {
            if recognised.is_some() {
                slot.history.last_success_mut().answers = recognised;
            }
            if let Some(run) = &mut slot.run {
                let basis = &mut run.attempt.basis;
                if has_new_earlier_success || triggers.changed_since(basis.desired).is_some() {
                    basis.outdated_since.get_or_insert(Timestamp::of(at.wall));
                } else {
                    basis.outdated_since = None;
                }
            }
            slot.compare(&triggers, at.wall);
        });
    }

    /// What an attempt with this definition applies if it starts now.
    pub(super) fn basis(&self, slot: &Slot, spec: &TaskSpec, at: Moment) -> Basis {
        let takes_instances = spec.queries().iter().any(Query::lists_instances);
        Basis {
            desired: Some(self.desired(slot, spec)),
            instances: takes_instances.then(|| self.sources.instances(spec)),
            answers: Some(self.answers_with_instances(spec)),
            taken_at: Some(at.mono),
            ..Basis::default()
        }
    }

    /// The state that a task with this definition should have now.
    fn desired(&self, slot: &Slot, spec: &TaskSpec) -> Desired {
        let mut desired = Desired { tick: slot.history.kept().sync.tick, ..Desired::default() };
        if self.rules.keep(Rule::CompareRevision) {
            desired.revision = slot.definition.revision;
        }
        if self.sources.lacks(slot).is_none() {
            desired.watched = Some(if self.rules.keep(Rule::CompareInputs) { self.sources.digest(spec) } else { 0 });
        }
        if !matches!(spec.condition, Condition::Schedule { .. }) {
            desired.chain_instances = self.sources.order.shared_instances_digest(&spec.name);
        }
        desired
    }

    /// What asks for a run of a task, whatever its desired state is.
    fn demand(&self, slot: &Slot) -> Option<Difference> {
        if slot.must_correct_drift() {
            Some(Difference::Drift)
        } else if self.sources.order.must_run(slot.name()) {
            Some(Difference::Chain)
        } else if slot.has_confirmed_plan() {
            Some(Difference::ConfirmedPlan)
        } else {
            None
        }
    }

    /// The instances of a former leader's success, if they are not known yet and the hashes show that they are the present ones.
    fn recognise_applied_answers(&self, slot: &Slot, now: Desired) -> Option<Answers> {
        let success = &slot.history.kept().last_success;
        if success.answers.is_some() || now.watched.is_none() {
            return None;
        }
        let then = success.desired?;
        let spec = &slot.definition.spec;
        let watched = spec.condition.queries();
        let watches_all =
            slot.definition.queries.iter().all(|query| !query.lists_instances() || watched.contains(query));
        let is_same = then.watched == now.watched && then.revision == now.revision;
        (watches_all && is_same).then(|| self.answers_with_instances(spec))
    }

    fn answers_with_instances(&self, spec: &TaskSpec) -> Answers {
        let answers = self.sources.inputs_for(spec).data.into_iter();
        answers.filter(|(query, _)| query.lists_instances()).map(|(_, data)| data).collect()
    }
}
