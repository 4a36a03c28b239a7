//! Loads drafts and other files by reloading HAProxy. The journal lets the next call undo an interrupted reload.

use std::collections::BTreeSet;

use super::check;
use super::clock::{Deadline, unix_seconds};
use super::master::Master;
use super::store::Store;
use crate::error::Error;
use crate::plan::catalog;
use crate::plan::findings::{self, Findings};
use crate::plan::other_files::OtherFiles;
use crate::plan::responses::down_servers;
use crate::plan::search::{self, Candidate, Reloads, Verdict};
use crate::plan::service::Draft;

pub(crate) struct Loader<'a, 's, 'd> {
    pub(crate) master: &'a Master<'a>,
    pub(crate) store: &'a mut Store<'s>,
    pub(crate) files: &'a OtherFiles,
    pub(crate) drafts: Vec<&'a mut Draft<'d>>,
    /// The backends that have a generated file, also those of other tasks.
    pub(crate) generated: &'a mut BTreeSet<String>,
    /// The process ID of the current worker.
    pub(crate) worker: u64,
    pub(crate) deadline: Deadline,
    /// The rest of the call's time is for the last reload and the pools.
    pub(crate) search_deadline: Deadline,
}

impl Loader<'_, '_, '_> {
    /// Loads as many of the drafts as HAProxy accepts, and returns the process ID of its worker. Afterward, the journal has
    /// a reason for each of the other drafts, and the record for each rejected file.
    pub(crate) fn load(mut self, is_requested: bool) -> Result<u64, Error> {
        let Store { directory, journal, record, .. } = &mut *self.store;
        let check = &|text: &str| check::run(text, directory, self.deadline);
        let now = unix_seconds();
        record.refresh(self.files, Some(self.worker));
        let findings = findings::of_drafts(&self.drafts.iter().map(|draft| &**draft).collect::<Vec<_>>(), check);
        let mut due = Vec::new();
        for (index, (draft, found)) in self.drafts.iter().zip(&findings).enumerate() {
            if is_requested || catalog::is_due(draft, found, journal, record, self.files, now) {
                let template = draft.template;
                due.push(Candidate {
                    index,
                    template: &template.name,
                    alone_at: journal.alone_at(draft),
                    scope: found.scope(),
                });
            }
        }
        let needs_reload = record.needs_reload(self.files, is_requested) || !journal.stale.is_empty();
        let trust = record.trust(self.files, is_requested, now);
        if needs_reload || !due.is_empty() {
            let malformed = record.syntax_faults(self.files, check);
            let verdicts = if malformed.is_empty() {
                search::run(due, trust, needs_reload, &mut self)?
            } else {
                record.reject(self.files, malformed, self.worker, now);
                due.iter().map(|draft| (draft.index, Verdict::Blocked)).collect()
            };
            self.record_verdicts(&verdicts, &findings)?;
        }
        let Store { journal, record, .. } = &mut *self.store;
        let drafts = self.drafts.iter().map(|draft| &draft.backend.name).zip(&findings);
        record.set_contexts(drafts, self.files, |backend| journal.reason(backend).is_some());
        self.store.save_record()?;
        Ok(self.worker)
    }

    fn record_verdicts(&mut self, verdicts: &[(usize, Verdict)], findings: &[Findings]) -> Result<(), Error> {
        let Store { journal, record, .. } = &mut *self.store;
        let now = unix_seconds();
        for &(index, verdict) in verdicts {
            let draft = &self.drafts[index];
            match verdict {
                Verdict::Rejected => journal.reject(draft, findings[index].explain_rejection(draft), now),
                Verdict::Untried => journal.postpone(draft, now),
                Verdict::Blocked => journal.reject(draft, record.explain_blocked(&draft.backend.name), now),
            }
        }
        if verdicts.is_empty() { Ok(()) } else { self.store.save_journal() }
    }

    fn reload_with(&mut self, batch: &[usize]) -> Result<bool, Error> {
        let rows = self.master.on_worker(|worker| worker.state_rows(""))?;
        // The state of a backend whose text changes could keep a server down after its check is removed.
        let journal = &self.store.journal;
        let is_unchanged = |backend: &str| {
            self.generated.contains(backend)
                && !journal.staged.contains_key(backend)
                && !journal.stale.contains(backend)
        };
        self.store.save_state(&down_servers(&rows, is_unchanged))?;
        for index in batch {
            self.store.save_draft(self.drafts[*index])?;
        }
        let rejection = self.master.reload()?;
        let Store { directory, journal, record, .. } = &mut *self.store;
        if let Some(messages) = rejection {
            if batch.is_empty() {
                record.reject(self.files, record.blame(self.files, &messages), self.worker, unix_seconds());
            }
            return Ok(false);
        }
        let running;
        (self.worker, running) = self.master.on_worker(|worker| Ok((worker.process, worker.backends()?)))?;
        record.accept(self.files, self.worker);
        journal.stale.clear();
        for draft in batch.iter().map(|index| &self.drafts[*index]) {
            if running.contains(&draft.backend.name) {
                journal.accept(&draft.backend.name);
                self.generated.insert(draft.backend.name.clone());
            } else {
                let (path, directory) = (draft.backend.path.display(), directory.display());
                journal.reject(
                    draft,
                    format!("HAProxy did not load {path}. Start it with `-f {directory}`"),
                    unix_seconds(),
                );
            }
        }
        Ok(true)
    }
}

impl Reloads for Loader<'_, '_, '_> {
    type Error = Error;

    /// If HAProxy rejects the drafts, this restores their files.
    fn reload(&mut self, batch: &[usize]) -> Result<bool, Error> {
        self.store.stage(batch.iter().map(|index| &*self.drafts[*index]))?;
        let result = self.reload_with(batch);
        if result.is_err() {
            let journal = &mut self.store.journal;
            journal.stale.extend(journal.staged.keys().cloned());
        }
        self.store.restore()?;
        result
    }

    fn is_late(&self) -> bool {
        self.search_deadline.has_passed()
    }
}
