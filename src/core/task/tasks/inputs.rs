//! Takes the members and the answers of the sources, and triggers the tasks that they concern.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tasks;
use crate::definition::fingerprint::digest;
use crate::definition::spec::Condition;
use crate::definition::{Answer, Data, Query, TaskSpec};
use crate::rollout::wait::Waits;
use crate::task::members::MemberInput;
use crate::task::slot::Moment;
use crate::task::sources::{buffer_for_related_answers, trigger_for_change};
use crate::task::{Inputs, Trigger, members};

impl Tasks {
    /// Sets the present members, at the latest before a lease begins. If they have changed, tasks with the condition
    /// `members` run. Other tasks that use the members get the newest ones at their next start.
    pub fn handle_members(&mut self, members: &[MemberInput], at: Moment) {
        let before = self.sources.members.replace(members::render(members));
        if before == self.sources.members {
            return;
        }
        self.sources.members_digest = digest(&self.sources.members);
        for id in self.slots.ids() {
            if !self.slots[id].definition.takes_members() {
                continue;
            }
            let slot = &mut self.slots[id];
            if before.is_some() {
                self.sources.count_change(slot.name());
            }
            let watches =
                matches!(slot.definition.spec.condition, Condition::Members { .. }) && slot.definition.enabled;
            if watches && before.is_some() && self.scheduler.leads() {
                slot.ask(Trigger::Members, slot.definition.spec.buffer, at);
            }
        }
        self.slots.request_review();
    }

    /// Handles a complete new answer. If it differs from the one before, the tasks run whose condition it concerns.
    /// Other tasks that use it get it at their next start. A first answer only lets tasks start that wait for it.
    pub fn handle_data(&mut self, query: &Query, data: &Arc<Data>, at: Moment) {
        if self.sources.data.get(query).is_some_and(|known| known.data == *data) {
            return;
        }
        self.slots.tried().collect::<Vec<_>>().into_iter().for_each(|id| self.slots.touch(id));
        let answer = Answer::new(Arc::clone(data), self.sources.data.get(query));
        let before = self.sources.data.insert(query.clone(), answer).map(|it| it.data);
        self.sources.waits.note_answer(query, before.as_deref(), data, at.mono);
        for id in self.slots.users(query) {
            self.slots.touch(id);
            let order = &mut self.sources.order;
            let task = self.slots[id].name();
            order.note_answer(task);
            // A task in a chain is triggered by what is chosen for it.
            if order.answer(task, query).is_some() {
                continue;
            }
            let Some(before) = &before else { continue };
            let slot = &mut self.slots[id];
            self.sources.count_change(slot.name());
            if slot.definition.enabled
                && self.scheduler.leads()
                && let Some(trigger) = trigger_for_change(&slot.definition.spec.condition, query, before, data)
            {
                slot.ask(
                    trigger,
                    slot.definition.spec.buffer.or_else(|| buffer_for_related_answers(&slot.definition.spec)),
                    at,
                );
            }
        }
        self.choose_inputs(true, at);
        self.slots.request_review();
    }

    /// Sets the queries that fail at the moment, and why, for people. Their last answers stay valid.
    pub fn handle_faults(&mut self, faults: BTreeMap<Query, crate::definition::Fault>) {
        let before = std::mem::replace(&mut self.sources.faults, faults);
        for query in before.keys().chain(self.sources.faults.keys()) {
            for id in self.slots.users(query) {
                self.slots.touch(id);
                self.sources.order.note_answer(self.slots[id].name());
            }
        }
        self.slots.request_review();
    }

    /// Forgets all answers. Their watches have ended, so the answers would become outdated without notice.
    pub fn forget_data(&mut self) {
        self.sources.data.clear();
        self.sources.faults.clear();
        self.sources.waits = Waits::default();
        self.slots.touch_all();
    }

    /// All queries to Consul that the tasks need, each once. Also those of disabled tasks, so that they can start at
    /// once.
    pub fn queries(&self) -> BTreeSet<Query> {
        let tried = self.slots.tried().flat_map(|id| self.slots[id].next_queries().into_owned());
        self.slots.queries().cloned().chain(tried).collect()
    }

    /// Whether the answer to this query is held back, because its source may hide data.
    pub fn is_hidden(&self, query: &Query) -> bool {
        self.sources.faults.get(query).is_some_and(|fault| fault.is_hidden)
    }

    /// The newest inputs of a task with this definition, as far as they are known.
    pub fn inputs_for(&self, spec: &TaskSpec) -> Inputs {
        self.sources.inputs_for(spec)
    }
}
