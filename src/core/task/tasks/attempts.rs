//! What the coordinator reports about an attempt, up to its end.

use std::sync::Arc;

use chrono::{DateTime, Local};
use quorate_proto::MemberId;

use super::Tasks;
use super::ending::Ending;
use crate::definition::{Fingerprint, MODULE_HASH};
use crate::revision::RevisionId;
use crate::task::resource_changes::ResourceChanges;
use crate::task::slot::{Approval, Moment};
use crate::task::slots::SlotId;
use crate::task::{ChangedKind, Level, Outcome, RunId, TaskName};

impl Tasks {
    /// Notes the executor, exit code and fingerprint of an attempt that was in the journal and has ended. Call this before
    /// [`Tasks::handle_run_finished`]; without it an interrupted run counts as never begun.
    pub fn note_end(
        &mut self,
        run: RunId,
        executor: MemberId,
        exit_code: Option<i32>,
        fingerprint: Option<Fingerprint>,
        wall: DateTime<Local>,
    ) {
        let Some(id) = self.started(run) else { return };
        let slot = &mut self.slots[id];
        let before = slot.history.fingerprint_of_newest_success();
        let module = slot.definition.spec.module();
        let Some(here) = &mut slot.run else { return };
        here.attempt.executor = Some(executor);
        here.attempt.exit_code = exit_code;
        here.attempt.ended = Some(wall);
        here.attempt.basis.fingerprint = fingerprint;
        if let (Some(changed), Some(module), Some(before), Some(now)) = (&here.changed, module, before, fingerprint)
            && before[..MODULE_HASH] != now[..MODULE_HASH]
            && !changed.names.iter().any(|change| change.kind == ChangedKind::Module)
        {
            here.changed = Some(Arc::new(changed.and_module(module)));
        }
    }

    /// Records the number of the revision that the present attempt of a run uses, for the event of that run.
    pub fn note_revision_number(&mut self, run: RunId, number: Option<u64>) {
        if let Some(here) = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_mut()) {
            here.attempt.revision_number = number;
        }
    }

    /// The present attempt of a run uses this revision. `None`: it has a draft.
    pub fn note_revision(&mut self, run: RunId, revision: Option<RevisionId>) {
        let Some(slot) = self.slots.of_run(run).map(|id| &mut self.slots[id]) else { return };
        let is_same = revision.is_some() && slot.history.newest().is_some_and(|before| before.revision == revision);
        let Some(here) = &mut slot.run else { return };
        here.attempt.revision = revision;
        if is_same && let Some(changed) = &mut here.changed {
            *changed = Arc::new(changed.without_revision(&slot.definition.spec));
        }
    }

    /// Adds the resources that the present attempt of a run has changed, or has found drifted. Call this before its end.
    pub fn note_resources(&mut self, run: RunId, changes: ResourceChanges) {
        if let Some(here) = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_mut()) {
            here.resources = Some(here.resources.take().unwrap_or_default().and(changes));
        }
    }

    /// Notes that the present attempt of a run has used up an approved plan. Call this before its end.
    pub fn note_approval_used(&mut self, run: RunId) {
        if let Some(here) = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_mut()) {
            here.approval = Approval::Used;
        }
    }

    /// Ends an attempt whose process is over or could not be started. Call it once for each [`Output::Start`](crate::task::Output::Start).
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, at: Moment) {
        self.release_capacity(run, &outcome);
        let Some(id) = self.started(run) else {
            let text = "the end of a run that is not active was reported".to_owned();
            return self.outbox.log(Level::Warn, &TaskName::default(), Some(run), text);
        };
        self.end_rollout(id, &outcome);
        self.ending(id, run, at).handle(outcome);
        if self.slots[id].definition.removed {
            // A removed task keeps no events, but a request may wait for the end of its run.
            self.outbox.report_served(&mut self.slots.remove(id));
        }
        self.slots.request_review();
    }

    /// Borrows what the decision about the end of this attempt needs.
    pub(super) fn ending(&mut self, id: SlotId, run: RunId, at: Moment) -> Ending<'_> {
        let is_held = self.holds.blocking(self.slots[id].name()).is_some();
        let Self { slots, lease, assigner, rng, outbox, .. } = self;
        Ending { slot: &mut slots[id], is_held, run, at, lease: *lease, assigner: assigner.as_ref(), rng, outbox }
    }
}
