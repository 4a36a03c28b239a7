//! The directory of `@all`: its lock, and the hidden files that one call leaves for the next.

use std::fs;
use std::path::Path;

use super::clock::{Deadline, unix_seconds};
use super::files::{self, Lock};
use crate::error::Error;
use crate::plan::backend::Origin;
use crate::plan::ids::RunningIds;
use crate::plan::journal::Journal;
use crate::plan::other_files::Record;
use crate::plan::service::Draft;
use crate::plan::text::to_json;

const JOURNAL_FILE: &str = ".quorate-haproxy.json";
const RECORD_FILE: &str = ".quorate-haproxy-files.json";
/// HAProxy's `server-state-file`. It is empty except during a reload, because a later start must not read an old state.
const STATE_FILE: &str = ".state";

pub(crate) struct Store<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) lock: Lock,
    pub(crate) journal: Journal,
    pub(crate) record: Record,
    saved_record: Record,
}

impl<'a> Store<'a> {
    /// Locks the directory, and restores the files that an interrupted call left.
    pub(crate) fn open(directory: &'a Path, deadline: Deadline) -> Result<Self, Error> {
        let lock = Lock::acquire(directory, deadline)?;
        let read = |name| files::read_or_empty(&directory.join(name));
        let record = Record::parse(&read(RECORD_FILE)?);
        let journal = Journal::parse(&read(JOURNAL_FILE)?);
        let mut store = Self { directory, lock, journal, saved_record: record.clone(), record };
        if !store.journal.staged.is_empty() || !read(STATE_FILE)?.is_empty() {
            store.restore()?;
        }
        Ok(store)
    }

    /// Records the present text of these drafts' files, so that [`Self::restore`] or the next call can bring it back.
    pub(crate) fn stage<'d>(&mut self, drafts: impl Iterator<Item = &'d Draft<'d>>) -> Result<(), Error> {
        for Draft { backend, .. } in drafts {
            self.journal.staged.insert(backend.name.clone(), files::read_or_empty(&backend.path)?);
        }
        self.save_journal()
    }

    /// Writes the file of a staged draft.
    pub(crate) fn save_draft(&mut self, Draft { backend, pool, .. }: &mut Draft<'_>) -> Result<(), Error> {
        // An earlier attempt may have been undone.
        backend.saved.clear();
        backend.set_servers(pool, &RunningIds::new());
        self.lock.save(backend)
    }

    /// Empties the state file, and gives the staged files their previous text.
    pub(crate) fn restore(&mut self) -> Result<(), Error> {
        for (backend, text) in std::mem::take(&mut self.journal.staged) {
            let path = self.directory.join(format!("{backend}.cfg"));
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
        // This also makes the removals durable.
        self.save_state("")?;
        self.save_journal()
    }

    pub(crate) fn save_state(&mut self, text: &str) -> Result<(), Error> {
        self.lock.replace(&self.directory.join(STATE_FILE), text)
    }

    pub(crate) fn save_journal(&mut self) -> Result<(), Error> {
        self.lock.replace(&self.directory.join(JOURNAL_FILE), &self.journal.text(unix_seconds()))
    }

    /// Writes the record if it changed.
    pub(crate) fn save_record(&mut self) -> Result<(), Error> {
        if self.record != self.saved_record {
            self.lock.replace(&self.directory.join(RECORD_FILE), &to_json(&self.record))?;
            self.saved_record = self.record.clone();
        }
        Ok(())
    }
}
