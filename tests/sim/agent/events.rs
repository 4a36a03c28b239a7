//! Compares the leaders' task events with what they committed and published.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::view::MemberChange;
use quorate_core::coordinator::{Recap, Snapshot, TaskEvent, TaskEventKind};
use quorate_core::records::{RUN, Values, history};
use quorate_core::rules::{Rule, Rules};
use quorate_core::task::{RunId, TaskName, Trigger};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::scenario::GUARDED;
use super::world::{Life, World};

/// What one leader has reported.
#[derive(Debug, Default)]
pub(super) struct Told {
    epoch: Epoch,
    /// The registers that the leader loaded, plus the writes committed since.
    pub(super) committed: Values,
    /// The runs that have started but not finished.
    open: BTreeMap<RunId, TaskName>,
    ended: BTreeSet<RunId>,
    /// Each task's hold count and plan.
    holds: BTreeMap<TaskName, usize>,
    plans: BTreeMap<TaskName, (RunId, Option<bool>)>,
    /// The members that are not alive.
    pub(super) absent: BTreeMap<MemberId, MemberState>,
    /// Whether the leader published tasks since the last comparison with this record.
    pub(super) has_published: bool,
}

impl Told {
    pub(super) fn note_committed(&mut self, entries: Vec<Entry>) {
        for Entry { key, value } in entries {
            match value {
                Some(value) => self.committed.insert(key, value),
                None => self.committed.remove(&key),
            };
        }
    }

    pub(super) fn note_member(&mut self, MemberChange { id, state, .. }: MemberChange) {
        match state.filter(|state| *state != MemberState::Alive) {
            Some(state) => self.absent.insert(id, state),
            None => self.absent.remove(&id),
        };
    }

    fn is_in_history(&self, task: &TaskName, run: RunId) -> bool {
        let keys = history::REGISTERS.iter().map(|register| register.key(task));
        let values = keys.filter_map(|key| self.committed.get(&key).map(|value| (key, value.clone()))).collect();
        let stored = history::all(&values).remove(task);
        stored.is_some_and(|stored| stored.events.iter().any(|event| event.id == run))
    }

    /// Whether a run reports a revision that the next leader would also find. Only JSON journal entries have a revision
    /// field.
    fn journal_has_revision(&self, task: &TaskName, shown: Option<u64>) -> bool {
        let is_json = self.committed[&RUN.register.key(task)].starts_with(b"{\"");
        shown.is_some() && (!is_json || RUN.get(&self.committed, task).unwrap().revision == shown)
    }

    /// Checks and records an event. A permanent task is never deleted. A deletion may remove a task's
    /// records in the same write.
    fn add(&mut self, TaskEvent { task, kind: what }: TaskEvent, stays: bool) -> Result<(), String> {
        match what {
            TaskEventKind::Started(run) => {
                let is_entered = RUN.get(&self.committed, &task).is_some_and(|entered| entered.run == run.id);
                // Only this task is canceled, which may happen before its run is in the journal.
                if stays && task != GUARDED && !is_entered && !self.is_in_history(&task, run.id) {
                    return Err(format!("the start of {} of {task} is told before its commit", run.id));
                }
                if stays && task != GUARDED && is_entered && !self.journal_has_revision(&task, run.revision_number) {
                    return Err(format!("{} of {task} does not show the revision that the journal has", run.id));
                }
                if self.ended.contains(&run.id) || self.open.insert(run.id, task).is_some() {
                    return Err(format!("{} starts again", run.id));
                }
            }
            TaskEventKind::Cancelled(run) if !self.open.contains_key(&run.id) => {
                return Err(format!("{} is cancelled while it does not run", run.id));
            }
            TaskEventKind::Ended { event, .. } => {
                if stays && !event.has_trigger(Trigger::DriftCheck) && !self.is_in_history(&task, event.id) {
                    return Err(format!("the end of {} of {task} is told before its commit", event.id));
                }
                let has_started = self.open.remove(&event.id).is_some();
                if stays && !has_started && event.epoch == self.epoch.0 && event.agent.is_some() {
                    return Err(format!("{} of {task} ends without a start", event.id));
                }
                if !self.ended.insert(event.id) {
                    return Err(format!("{} ends again", event.id));
                }
            }
            TaskEventKind::Held(_) => *self.holds.entry(task).or_default() += 1,
            TaskEventKind::Released(_) => {
                let holds = self.holds.entry(task).or_default();
                *holds = holds.checked_sub(1).ok_or("a hold is released that was not told")?;
            }
            TaskEventKind::Plan(plan) => {
                self.plans.extend([(task, (plan.id, plan.decision.as_ref().map(|it| it.approved)))]);
            }
            TaskEventKind::PlanGone(_) => self.plans.retain(|of, _| *of != task),
            TaskEventKind::Cancelled(_)
            | TaskEventKind::Drift(_)
            | TaskEventKind::Behind(_)
            | TaskEventKind::InSync => {}
        }
        Ok(())
    }

    /// Checks that replaying the events so far yields the tasks that the API shows.
    fn compare(&self, shown: &Snapshot) -> Result<(), String> {
        let is_shown = |run: RunId| shown.tasks.iter().any(|task| task.run.as_ref().is_some_and(|it| it.id == run));
        if let Some((run, task)) = self.open.iter().find(|(run, _)| !is_shown(**run)) {
            return Err(format!("{run} of {task} is over, and its end is not told"));
        }
        for task in shown.tasks.iter().filter(|task| !task.deleted) {
            if let Some(event) = task.events.iter().find(|it| it.epoch == self.epoch.0 && !self.ended.contains(&it.id))
            {
                return Err(format!("the end of {} of {} is shown, and not told", event.id, task.name));
            }
            let plan = shown.plans.get(&task.name).map(|plan| (plan.id, plan.decision.as_ref().map(|it| it.approved)));
            let told = (self.holds.get(&task.name).copied().unwrap_or_default(), self.plans.get(&task.name).copied());
            if told != (task.holds.len(), plan) {
                return Err(format!(
                    "{} has the holds {:?} and the plan {plan:?}, not {told:?}",
                    task.name, task.holds
                ));
            }
        }
        Ok(())
    }
}

impl World {
    pub(super) fn check_recap(&mut self, life: Life, recap: Recap) {
        let told = &mut self.process(life).unwrap().told;

        *told = Told {
            epoch: recap.epoch,
            committed: std::mem::take(&mut told.committed),
            has_published: true,
            ..Told::default()
        };
        recap.absent_members.into_iter().for_each(|change| told.note_member(change));
        for event in recap.holds_and_plans {
            self.check_event(life, event);
        }
    }

    pub(super) fn check_event(&mut self, life: Life, event: TaskEvent) {
        self.stats.count("events");
        self.pools.note_event(&event);
        let stays = self.scenario.keeps(&event.task);
        let result = self.process(life).unwrap().told.add(event, stays);
        self.judge_events(result);
    }

    /// Checks the events once the coordinator's outputs are drained.
    pub(super) fn check_told(&mut self, life: Life) {
        let process = self.process(life).unwrap();
        if let (true, Some(shown)) = (std::mem::take(&mut process.told.has_published), &process.shown) {
            let result = process.told.compare(shown);
            self.judge_events(result);
        }
    }

    fn judge_events(&mut self, result: Result<(), String>) {
        // With any other rule disabled, this check would fail first and mask whether that rule's checker works.
        let applies = [Rules::default(), Rules::without(Rule::TellCommitted), Rules::without(Rule::LateSuccess)]
            .contains(&self.rules);
        if let (true, Err(text)) = (applies, result) {
            self.fail("events", text);
        }
    }
}
