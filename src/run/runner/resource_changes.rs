//! The changed resources of one attempt, until they are reported to the leader.

use parking_lot::Mutex;
use quorate_core::resource_changes::{ResourceChange, ResourceChanges};
use quorate_core::task::{Outcome, RunKind};
use quorate_terraform::resource_changes::Collector;

use super::mask::Mask;

/// The resources that an attempt has changed so far. Empty until Terraform reports on resources.
#[derive(Debug, Default)]
pub(super) struct ChangedResources(Mutex<Option<Collector>>);

impl ChangedResources {
    /// Calls `update` with the collector, creating it if needed.
    pub(super) fn with_collector(&self, update: impl FnOnce(&mut Collector)) {
        update(self.0.lock().get_or_insert_default());
    }

    /// Returns the changes of the plan that the attempt has read as JSON, if any.
    pub(super) fn planned(&self) -> Option<Vec<ResourceChange>> {
        self.0.lock().clone()?.planned()
    }

    /// Takes a finished attempt's changes, with secrets redacted from their addresses. Returns `None` if they are
    /// unknown.
    pub(super) fn take(&self, kind: RunKind, outcome: &Outcome, mask: &Mask) -> Option<ResourceChanges> {
        let collector = self.0.lock().take()?;
        let changes = match outcome {
            Outcome::Drifted(_) | Outcome::Planned(_) => collector.planned()?,
            _ if matches!(kind, RunKind::Apply | RunKind::FirstApply | RunKind::Destroy) => {
                collector.applied(*outcome == Outcome::Success)?
            }
            _ => return None,
        };
        let mut changes = ResourceChanges::from_changes(changes);
        for ResourceChange { address, previous_address, .. } in &mut changes.changes {
            for text in previous_address.iter_mut().chain([address]) {
                *text = mask.redact_text(text);
            }
        }
        Some(changes)
    }
}
