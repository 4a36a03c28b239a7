//! Gives a stopped HAProxy its new and changed backends, because it may need one of them to start.
//!
//! No reload can judge them, so `haproxy -c` does.

use std::collections::BTreeMap;
use std::path::Path;

use super::check;
use super::clock::{Deadline, unix_seconds};
use super::store::Store;
use crate::error::Error;
use crate::plan::catalog;
use crate::plan::findings;
use crate::plan::other_files::OtherFiles;
use crate::plan::service::Draft;

pub(crate) struct Start<'a, 's> {
    pub(crate) store: &'a mut Store<'s>,
    pub(crate) files: &'a OtherFiles,
    pub(crate) is_requested: bool,
    pub(crate) deadline: Deadline,
}

impl Start<'_, '_> {
    /// Returns the drafts that it saved, and adds a reason for each of the others to `skipped`.
    pub(crate) fn prepare<'d>(
        mut self,
        drafts: Vec<Draft<'d>>,
        skipped: &mut BTreeMap<String, String>,
    ) -> Result<Vec<Draft<'d>>, Error> {
        let mut drafts = self.select(drafts, skipped);
        if drafts.is_empty() {
            return Ok(drafts);
        }
        // A backend that passes alone may not fit the other files, as a TCP backend does not fit an HTTP frontend. This user
        // can tell only if they pass now.
        let could_start = self.fault_in_all_files().is_none();
        // HAProxy may be starting right now, or have another socket.
        self.store.journal.stale.extend(drafts.iter().map(|draft| draft.backend.name.clone()));
        self.store.stage(drafts.iter())?;
        drafts.iter_mut().try_for_each(|draft| self.store.save_draft(draft))?;
        if could_start && let Some(messages) = self.fault_in_all_files() {
            let hints = findings::hints(findings::alerts(&messages, ""));
            let reason = format!("with the other files, `haproxy -c` finds: {hints}");
            skipped.extend(drafts.drain(..).map(|draft| (draft.backend.name, reason.clone())));
        } else {
            self.store.journal.staged.clear();
        }
        self.store.restore()?;
        Ok(drafts)
    }

    /// Returns the drafts that pass alone.
    fn select<'d>(&mut self, drafts: Vec<Draft<'d>>, skipped: &mut BTreeMap<String, String>) -> Vec<Draft<'d>> {
        let Store { directory, journal, record, .. } = &mut *self.store;
        record.refresh(self.files, None);
        let proxies = self.files.proxies();
        let check = |text: &str| check::run(text, directory, self.deadline);
        let findings = findings::of_drafts(&drafts.iter().collect::<Vec<_>>(), &check);
        let mut selected = Vec::new();
        for (draft, found) in drafts.into_iter().zip(&findings) {
            let name = &draft.backend.name;
            let is_due =
                self.is_requested || catalog::is_due(&draft, found, journal, record, self.files, unix_seconds());
            let rejection = if is_due { None } else { journal.reason(name) };
            match catalog::reason_to_skip(found, proxies.get(name).copied(), rejection) {
                Some(reason) => skipped.extend([(draft.backend.name, reason)]),
                None => selected.push(draft),
            }
        }
        selected
    }

    fn fault_in_all_files(&self) -> Option<String> {
        let directory = self.store.directory;
        let others = self.files.readable_paths().map(Path::new).filter(|path| !path.starts_with(directory));
        check::fault_in(&others.chain([directory]).collect::<Vec<_>>(), self.deadline)
    }
}
