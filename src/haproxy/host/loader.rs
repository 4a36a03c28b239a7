//! Loads drafts by reloading HAProxy. The journal lets the next call undo an interrupted reload.

use std::fs;
use std::path::{Path, PathBuf};

use super::check;
use super::clock::{Deadline, unix_seconds};
use super::files::{self, Lock};
use super::master::{Master, Worker};
use crate::error::Error;
use crate::plan::backend::Origin;
use crate::plan::ids::RunningIds;
use crate::plan::journal::Journal;
use crate::plan::search::{Candidate, Search};
use crate::plan::service::Draft;

const JOURNAL_FILE: &str = ".quorate-haproxy.json";

pub(crate) struct Loader<'a> {
    master: &'a Master<'a>,
    directory: &'a Path,
    deadline: Deadline,
    /// The rest of the call's time is for the last reload and the pools.
    search_deadline: Deadline,
    pub(crate) lock: Lock,
    pub(crate) journal: Journal,
}

impl<'a> Loader<'a> {
    /// Locks the directory, and restores the files that an interrupted call left.
    pub(crate) fn open(master: &'a Master<'a>, directory: &'a Path, deadline: Deadline) -> Result<Self, Error> {
        let lock = Lock::acquire(directory, deadline)?;
        let journal = Journal::parse(&files::read_or_empty(&directory.join(JOURNAL_FILE))?);
        let mut loader = Self { master, directory, deadline, search_deadline: deadline.halfway(), lock, journal };
        if !loader.journal.staged.is_empty() {
            loader.restore()?;
        }
        Ok(loader)
    }

    /// Loads as many of the drafts as HAProxy accepts. Afterward, the journal has a reason for each of the others.
    pub(crate) fn load(&mut self, drafts: &mut [&mut Draft<'_>]) -> Result<(), Error> {
        let candidates = drafts.iter().enumerate().map(|(index, draft)| {
            let template = draft.template;
            Candidate { index, template: &template.name, alone_at: self.journal.alone_at(draft) }
        });
        let mut search = Search::new(candidates.collect());
        while let Some(batch) = search.next_batch(self.search_deadline.has_passed()) {
            let indexes: Vec<_> = batch.iter().map(|candidate| candidate.index).collect();
            if !self.attempt(drafts, &indexes)? {
                search.split(batch);
            }
        }
        let untried: Vec<_> = search.into_untried().collect();
        for candidate in &untried {
            self.journal.postpone(drafts[candidate.index], unix_seconds());
        }
        if !untried.is_empty() {
            self.save_journal()?;
        }
        if !self.journal.stale.is_empty() {
            self.attempt(drafts, &[])?;
        }
        Ok(())
    }

    /// Reloads HAProxy with the drafts at these positions. If it rejects them, this restores the files.
    fn attempt(&mut self, drafts: &mut [&mut Draft<'_>], batch: &[usize]) -> Result<bool, Error> {
        for backend in batch.iter().map(|index| &drafts[*index].backend) {
            self.journal.staged.insert(backend.name.clone(), files::read_or_empty(&backend.path)?);
        }
        self.save_journal()?;
        let result = self.reload_with(drafts, batch);
        if result.is_err() {
            self.journal.stale.extend(self.journal.staged.keys().cloned());
        }
        self.restore()?;
        result
    }

    fn reload_with(&mut self, drafts: &mut [&mut Draft<'_>], batch: &[usize]) -> Result<bool, Error> {
        for index in batch {
            let Draft { backend, pool, .. } = &mut *drafts[*index];
            backend.saved.clear();
            backend.set_servers(pool, &RunningIds::new());
            self.lock.save(backend)?;
        }
        if !self.master.reload()? {
            if let [only] = batch {
                let reason = check::explain_rejection(drafts[*only], self.deadline);
                self.journal.reject(drafts[*only], reason, unix_seconds());
            }
            return Ok(false);
        }
        let running = self.master.on_worker(Worker::backends)?;
        self.journal.stale.clear();
        for draft in batch.iter().map(|index| &drafts[*index]) {
            if running.contains(&draft.backend.name) {
                self.journal.accept(&draft.backend.name);
            } else {
                let (path, directory) = (draft.backend.path.display(), self.directory.display());
                let reason = format!("HAProxy did not load {path}. Start it with `-f {directory}`");
                self.journal.reject(draft, reason, unix_seconds());
            }
        }
        Ok(true)
    }

    /// Gives the staged files their previous text.
    fn restore(&mut self) -> Result<(), Error> {
        for (backend, text) in std::mem::take(&mut self.journal.staged) {
            let path = self.path_of(&backend);
            // The operator may have deleted or replaced the file since an interrupted call.
            if Origin::of(&files::read_or_empty(&path)?) == Origin::Operator {
                continue;
            }
            if text.is_empty() {
                fs::remove_file(path).map_err(Error::File)?;
            } else {
                self.lock.replace(&path, &text)?;
            }
        }
        files::sync_directory(self.directory).map_err(Error::File)?;
        self.save_journal()
    }

    fn save_journal(&mut self) -> Result<(), Error> {
        self.lock.replace(&self.directory.join(JOURNAL_FILE), &self.journal.text(unix_seconds()))
    }

    fn path_of(&self, backend: &str) -> PathBuf {
        self.directory.join(format!("{backend}.cfg"))
    }
}
