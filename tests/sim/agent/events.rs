//! Compares the leaders' task events with what they committed and published.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::view::MemberChange;
use quorate_core::coordinator::{EventReplay, Snapshot, TaskEvent, TaskEventKind};
use quorate_core::records::{RUN, Values, history};
use quorate_core::rules::{Rule, Rules};
use quorate_core::task::report::{RunEvent, RunResult};
use quorate_core::task::{RunId, TaskName, Trigger};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::scenario::GUARDED;
use super::world::{ProcessId, World};

/// What one leader has reported.
#[derive(Debug, Default)]
pub(super) struct ReportedEvents {
    epoch: Epoch,
    /// The registers that the leader loaded, plus the writes committed since.
    pub(super) committed: Values,
    /// The runs that have started but not finished.
    active_runs: BTreeMap<RunId, TaskName>,
    finished_runs: BTreeSet<RunId>,
    /// Each task's hold count and plan.
    holds: BTreeMap<TaskName, usize>,
    plans: BTreeMap<TaskName, (RunId, Option<bool>)>,
    /// The members that are not alive.
    pub(super) absent_members: BTreeMap<MemberId, MemberState>,
    /// Whether the leader published tasks since the last comparison with this record.
    pub(super) has_published: bool,
}

impl ReportedEvents {
    pub(super) fn record_committed(&mut self, entries: Vec<Entry>) {
        for Entry { key, value } in entries {
            match value {
                Some(value) => self.committed.insert(key, value),
                None => self.committed.remove(&key),
            };
        }
    }

    pub(super) fn record_member_change(&mut self, MemberChange { id, state, .. }: MemberChange) {
        match state.filter(|state| *state != MemberState::Alive) {
            Some(state) => self.absent_members.insert(id, state),
            None => self.absent_members.remove(&id),
        };
    }

    fn is_in_history(&self, task: &TaskName, run: RunId) -> bool {
        let keys = history::REGISTERS.iter().map(|register| register.key(task));
        let values = keys.filter_map(|key| self.committed.get(&key).map(|value| (key, value.clone()))).collect();
        let stored = history::all(&values).remove(task);
        stored.is_some_and(|stored| stored.events.iter().any(|event| event.id == run))
    }

    /// A successful repeat leaves no event in the history, so only the journal has its end.
    fn is_end_committed(&self, task: &TaskName, event: &RunEvent) -> bool {
        let may_be_repeat = event.has_trigger(Trigger::Drift) && event.result == RunResult::Success;
        self.is_in_history(task, event.id)
            || may_be_repeat
                && RUN.get(&self.committed, task).is_some_and(|entry| entry.run == event.id && entry.finished)
    }

    /// Whether a run reports a revision that the next leader would also find. Only JSON journal entries have a revision
    /// field.
    fn journal_has_revision(&self, task: &TaskName, reported_revision: Option<u64>) -> bool {
        let is_json = self.committed[&RUN.register.key(task)].starts_with(b"{\"");
        reported_revision.is_some()
            && (!is_json || RUN.get(&self.committed, task).unwrap().revision == reported_revision)
    }

    /// Checks and records an event. A permanent task is never deleted. A deletion may remove a task's
    /// records in the same write.
    fn add(&mut self, TaskEvent { task, kind }: TaskEvent, is_permanent: bool) -> Result<(), String> {
        match kind {
            TaskEventKind::Started(run) => {
                let is_journaled = RUN.get(&self.committed, &task).is_some_and(|entry| entry.run == run.id);
                // Only this task is canceled, which may happen before its run is in the journal.
                if is_permanent && task != GUARDED && !is_journaled && !self.is_in_history(&task, run.id) {
                    return Err(format!("the start of {} of {task} is told before its commit", run.id));
                }
                if is_permanent
                    && task != GUARDED
                    && is_journaled
                    && !self.journal_has_revision(&task, run.revision_number)
                {
                    return Err(format!("{} of {task} does not show the revision that the journal has", run.id));
                }
                if self.finished_runs.contains(&run.id) || self.active_runs.insert(run.id, task).is_some() {
                    return Err(format!("{} starts again", run.id));
                }
            }
            TaskEventKind::Cancelled(run) if !self.active_runs.contains_key(&run.id) => {
                return Err(format!("{} is cancelled while it does not run", run.id));
            }
            TaskEventKind::Ended { event, .. } => {
                if is_permanent && !event.has_trigger(Trigger::DriftCheck) && !self.is_end_committed(&task, &event) {
                    return Err(format!("the end of {} of {task} is told before its commit", event.id));
                }
                let has_started = self.active_runs.remove(&event.id).is_some();
                if is_permanent && !has_started && event.epoch == self.epoch.0 && event.agent.is_some() {
                    return Err(format!("{} of {task} ends without a start", event.id));
                }
                if !self.finished_runs.insert(event.id) {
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
            TaskEventKind::PlanRemoved(_) => self.plans.retain(|plan_task, _| *plan_task != task),
            TaskEventKind::Cancelled(_)
            | TaskEventKind::Drift(_)
            | TaskEventKind::Behind(..)
            | TaskEventKind::InSync => {}
        }
        Ok(())
    }

    /// Checks that replaying the events so far yields the tasks that the API shows.
    fn compare(&self, snapshot: &Snapshot) -> Result<(), String> {
        let is_shown = |run: RunId| snapshot.tasks.iter().any(|task| task.run.as_ref().is_some_and(|it| it.id == run));
        if let Some((run, task)) = self.active_runs.iter().find(|(run, _)| !is_shown(**run)) {
            return Err(format!("{run} of {task} is over, and its end is not told"));
        }
        for task in snapshot.tasks.iter().filter(|task| !task.deleted) {
            if let Some(event) =
                task.events.iter().find(|it| it.epoch == self.epoch.0 && !self.finished_runs.contains(&it.id))
            {
                return Err(format!("the end of {} of {} is shown, and not told", event.id, task.name));
            }
            let plan =
                snapshot.plans.get(&task.name).map(|plan| (plan.id, plan.decision.as_ref().map(|it| it.approved)));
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
    pub(super) fn check_recap(&mut self, life: ProcessId, recap: EventReplay) {
        let reported = &mut self.process(life).unwrap().reported;

        *reported = ReportedEvents {
            epoch: recap.epoch,
            committed: std::mem::take(&mut reported.committed),
            has_published: true,
            ..ReportedEvents::default()
        };
        recap.absent_members.into_iter().for_each(|change| reported.record_member_change(change));
        for event in recap.holds_and_plans {
            self.check_event(life, event);
        }
    }

    pub(super) fn check_event(&mut self, life: ProcessId, event: TaskEvent) {
        self.stats.count("events");
        self.pools.record_event(&event);
        let is_permanent = self.scenario.is_permanent_task(&event.task);
        let result = self.process(life).unwrap().reported.add(event, is_permanent);
        self.fail_on_event_error(result);
    }

    /// Checks the events once the coordinator's outputs are drained.
    pub(super) fn check_reported_events(&mut self, life: ProcessId) {
        let process = self.process(life).unwrap();
        if let (true, Some(snapshot)) = (std::mem::take(&mut process.reported.has_published), &process.snapshot) {
            let result = process.reported.compare(snapshot);
            self.fail_on_event_error(result);
        }
    }

    fn fail_on_event_error(&mut self, result: Result<(), String>) {
        // With any other rule disabled, this check would fail first and mask whether that rule's checker works.
        let applies = [Rules::default(), Rules::without(Rule::PublishAfterCommit), Rules::without(Rule::LateSuccess)]
            .contains(&self.rules);
        if let (true, Err(text)) = (applies, result) {
            self.fail("events", text);
        }
    }
}
