//! The changed resources of the current attempts, until they are reported to the leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::mask::Mask;
use crate::task::resource_changes::{ResourceChange, ResourceChanges};
use crate::task::{Outcome, Purpose, RunId, Start};
use crate::terraform::resource_changes::Collector;

/// A [`Collector`] for each current run of a module.
#[derive(Debug, Default)]
pub(crate) struct Collectors(Mutex<BTreeMap<RunId, Collector>>);

impl Collectors {
    /// Gives something to the collector of a run.
    pub(super) fn with(&self, run: RunId, give: impl FnOnce(&mut Collector)) {
        give(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(run).or_default());
    }

    /// The changes of an attempt that has ended, without secrets in their addresses. `None`: unknown.
    pub(super) fn take(&self, start: &Start, outcome: &Outcome, mask: &Mask) -> Option<ResourceChanges> {
        let collector = self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&start.run)?;
        let changes = match outcome {
            Outcome::Drifted(_) => collector.drifted(),
            Outcome::Planned(_) => collector.planned()?,
            _ if matches!(start.purpose, Purpose::Apply | Purpose::Destroy) => {
                collector.applied(*outcome == Outcome::Success)?
            }
            _ => return None,
        };
        let mut changes = ResourceChanges::of(changes);
        for ResourceChange { address, previous_address, .. } in &mut changes.named {
            for text in previous_address.iter_mut().chain([address]) {
                *text = mask.hide_text(text);
            }
        }
        Some(changes)
    }
}
