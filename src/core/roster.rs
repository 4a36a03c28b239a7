//! The list of tasks: those of the configuration files, and changes made at run time. Pure.
//!
//! The files of the leader define their tasks, and a reload changes them. Changes through the API are stored in one
//! replicated record per task: created tasks, deleted tasks, enabled flags. [`Roster`] combines both and returns the
//! records to write.
//!
//! # Rules
//!
//! - A task that was created through the API exists until it is deleted.
//! - An enabled flag that was set at run time applies until the file has another value than at that time.
//! - A task of the files that was deleted at run time stays deleted on every agent, until a reloaded file defines it
//!   differently than that agent's file did before.
//! - If the files define a task with the name of one that was created through the API, the files have priority. The
//!   exception is a task that was created in place of a deleted task of the files; it stays.
//! - The files of agents can differ. Those of the leader apply; [`Roster::differences`] names the differences, and
//!   nothing is merged.
//!
//! # Not here
//!
//! Replication of records (`coordinator`), running tasks (`task`).

mod record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::task::{TaskName, TaskSpec};
pub use record::{Changed, Hash, Origin, Record, Schedule, hash, is_hash_of};

/// One record to write; `None` deletes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Name of the task.
    pub task: TaskName,
    /// The record to write.
    pub record: Option<Record>,
}

impl Write {
    /// The same write with the name of its author.
    #[must_use]
    pub fn noting(mut self, what: &str, by: &str, at: i64) -> Self {
        if let Some(record) = &mut self.record {
            record.changed = Some(Changed { what: what.to_owned(), by: by.to_owned(), at });
        }
        self
    }
}

/// A change that is not possible. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RosterError {
    /// The text is that of CTS.
    #[error("task with name {0} already exists")]
    Exists(TaskName),
    /// The text is that of CTS.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
}

/// The result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// Tasks that are new.
    pub added: Vec<TaskName>,
    /// Tasks that are defined differently now.
    pub changed: Vec<TaskName>,
    /// Tasks that are gone.
    pub removed: Vec<TaskName>,
    /// In the files, but deleted at run time: they stay deleted.
    pub still_deleted: Vec<TaskName>,
}

impl Difference {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.changed.is_empty() && self.removed.is_empty()
    }
}

/// How a task of an agent's files differs from what the leader's files say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Differs {
    /// Defined differently.
    Changed,
    /// Only in this agent's files.
    OnlyHere,
    /// Not in this agent's files.
    MissingHere,
}

impl Differs {
    /// A text for people.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Changed => "defined differently",
            Self::OnlyHere => "only in this agent's files",
            Self::MissingHere => "not in this agent's files",
        }
    }
}

/// The last change of each task at run time. Copies share the texts.
pub type LastChanges = BTreeMap<TaskName, Arc<Changed>>;

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct Roster {
    files: Vec<TaskSpec>,
    /// The place of each name in `files`.
    places: BTreeMap<TaskName, usize>,
    records: BTreeMap<TaskName, Record>,
    last_changes: LastChanges,
    /// The name of each record, after the same name in lower case.
    names: BTreeSet<(String, TaskName)>,
    /// The place of the next task of the API.
    next_order: u64,
    version: u64,
}

impl Roster {
    /// From this agent's files and the current records.
    pub fn new(files: Vec<TaskSpec>, records: BTreeMap<TaskName, Record>) -> Self {
        let mut roster = Self::default();
        roster.set_files(files);
        roster.set_records(records);
        roster
    }

    /// This agent's files.
    pub fn files(&self) -> &[TaskSpec] {
        &self.files
    }

    /// The records, as far as known here.
    pub fn records(&self) -> &BTreeMap<TaskName, Record> {
        &self.records
    }

    /// The last change of each task at run time.
    pub fn last_changes(&self) -> &LastChanges {
        &self.last_changes
    }

    /// Replaces the known records.
    pub fn set_records(&mut self, records: BTreeMap<TaskName, Record>) {
        self.last_changes = last_changes(&records);
        self.names = records.keys().map(|name| (name.to_ascii_lowercase(), name.clone())).collect();
        self.next_order = records.values().filter_map(Record::order).max().map_or(0, |newest| newest + 1);
        self.records = records;
        self.version += 1;
    }

    /// All tasks, with the enabled flags that apply: those of the files in their order, then those of the API by age.
    pub fn tasks(&self) -> Vec<TaskSpec> {
        self.defined_tasks().into_iter().map(with_enabled_flag).collect()
    }

    /// One of [`Self::tasks`].
    pub fn task(&self, name: &str) -> Option<TaskSpec> {
        self.find(name).map(with_enabled_flag)
    }

    /// Whether there is a task of this name.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Whether this agent or the files of another have a task of this name.
    pub fn is_known(&self, name: &str) -> bool {
        self.has(name) || self.records.get(name).is_some_and(|record| !record.deleted)
    }

    /// A task of this agent's files.
    pub fn file(&self, name: &str) -> Option<&TaskSpec> {
        self.places.get(name).map(|place| &self.files[*place])
    }

    /// A task as it is defined, with its record.
    fn find(&self, name: &str) -> Option<(&TaskSpec, Option<&Record>)> {
        let record = self.records.get(name);
        let file = self.file(name).filter(|_| !record.is_some_and(Record::hides));
        match (file, record.map(|record| &record.origin)) {
            (Some(spec), _) => Some((spec, record)),
            (None, Some(Origin::Api { spec, .. })) => Some((spec, record)),
            (None, _) => None,
        }
    }

    /// Grows with every change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Every task as it is defined, with its record.
    fn defined_tasks(&self) -> Vec<(&TaskSpec, Option<&Record>)> {
        let files = self.files.iter().map(|spec| (spec, self.records.get(&spec.name)));
        let mut defined_tasks: Vec<_> = files.filter(|(_, record)| !record.is_some_and(Record::hides)).collect();
        let names: BTreeSet<&str> = defined_tasks.iter().map(|(spec, _)| spec.name.as_str()).collect();
        let mut made = Vec::new();
        for (name, record) in &self.records {
            if let Origin::Api { order, spec, .. } = &record.origin
                && !names.contains(name.as_str())
            {
                made.push((*order, (&**spec, Some(record))));
            }
        }
        made.sort_by(|a, b| (a.0, &a.1.0.name).cmp(&(b.0, &b.1.0.name)));
        defined_tasks.extend(made.into_iter().map(|(_, task)| task));
        defined_tasks
    }

    /// This agent leads now. Returns the records that must be written so that they agree with its files. Records of
    /// tasks in other agents' files stay. `at`: seconds since 1970.
    pub fn adopt(&mut self, at: i64) -> Vec<Write> {
        let mut writes = Vec::new();
        for spec in self.files.clone() {
            let record = match self.records.get(&spec.name) {
                Some(record) if record.hides() => continue,
                Some(record) => record.followed_by(&spec, at),
                None => Record::of_files(&spec, at),
            };
            self.put(&spec.name, Some(record), &mut writes);
        }
        writes
    }

    /// Takes over new files while this agent leads. Returns the differences and the records to write. `at`: seconds since
    /// 1970.
    pub fn reload(&mut self, files: Vec<TaskSpec>, at: i64) -> (Difference, Vec<Write>) {
        let before: BTreeMap<TaskName, TaskSpec> =
            self.tasks().into_iter().map(|spec| (spec.name.clone(), spec)).collect();
        let mut writes = Vec::new();
        for spec in &files {
            let record = self.records.get(&spec.name);
            let before = self.file(&spec.name);
            // A deleted task comes back if an operator has changed its definition in the file.
            let changed = before.is_none_or(|before| hash(before) != hash(spec));
            let record = match record {
                Some(record) if record.hides() && !changed => continue,
                Some(record) if !record.hides() => record.followed_by(spec, at),
                _ => Record::of_files(spec, at),
            };
            self.put(&spec.name, Some(record), &mut writes);
        }
        let named: BTreeSet<&str> = files.iter().map(|spec| spec.name.as_str()).collect();
        let own: BTreeSet<TaskName> = self.files.iter().map(|spec| spec.name.clone()).collect();
        for name in own.iter().filter(|name| !named.contains(name.as_str())) {
            if self.records.get(name).is_some_and(|record| matches!(record.origin, Origin::Files { .. })) {
                self.put(name, None, &mut writes);
            }
        }
        self.set_files(files);
        let mut difference = Difference::default();
        let after = self.tasks();
        for spec in &after {
            match before.get(&spec.name) {
                None => difference.added.push(spec.name.clone()),
                Some(old) if old != spec => difference.changed.push(spec.name.clone()),
                Some(_) => {}
            }
        }
        let gone = before.keys().filter(|name| !self.has(name));
        difference.removed = gone.cloned().collect();
        difference.still_deleted = self.deleted();
        (difference, writes)
    }

    /// Tasks of this agent's files that were deleted at run time.
    pub fn deleted(&self) -> Vec<TaskName> {
        let deleted = |spec: &&TaskSpec| self.records.get(&spec.name).is_some_and(|record| record.deleted);
        self.files.iter().filter(deleted).map(|spec| spec.name.clone()).collect()
    }

    /// Takes over new files while another agent leads. They apply when this agent leads.
    pub fn set_files(&mut self, files: Vec<TaskSpec>) {
        self.places = files.iter().enumerate().rev().map(|(place, spec)| (spec.name.clone(), place)).collect();
        self.files = files;
        self.version += 1;
    }

    /// Creates a task at run time. Nothing changes before [`Roster::apply`]. `at`: seconds since 1970.
    pub fn create(&self, spec: TaskSpec, at: i64) -> Result<Write, RosterError> {
        let name = spec.name.clone();
        let lower = name.to_ascii_lowercase();
        let similar = self.names.range((lower.clone(), TaskName::default())..).take_while(|(other, _)| *other == lower);
        let mut known = self.files.iter().map(|spec| &spec.name).chain(similar.map(|(_, other)| other));
        if known.any(|other| other.eq_ignore_ascii_case(&name) && self.has(other)) {
            return Err(RosterError::Exists(name));
        }
        let shadow = self.file(&name).map(hash);
        let schedule = Schedule::of(&spec, at);
        let origin = Origin::Api { order: self.next_order, spec: Box::new(spec), shadow };
        let record =
            Record { origin, enabled: None, enabled_at: None, schedule, deleted: false, changed: None, module: None };
        Ok(Write { task: name, record: Some(record) })
    }

    /// Deletes a task at run time.
    pub fn delete(&self, name: &str) -> Result<Write, RosterError> {
        if !self.has(name) {
            return Err(RosterError::Unknown(name.into()));
        }
        let file = self.file(name);
        // Without a file that would bring it back, nothing needs to be remembered.
        let record = file.map(|spec| Record { deleted: true, schedule: None, ..Record::of_files(spec, 0) });
        Ok(Write { task: name.into(), record })
    }

    /// Sets the enabled flag at run time; `at`: seconds since 1970.
    pub fn set_enabled(&self, name: &str, enabled: bool, at: i64) -> Result<Write, RosterError> {
        let unknown = || RosterError::Unknown(name.into());
        if !self.has(name) {
            return Err(unknown());
        }
        let file = self.file(name);
        let record = self.records.get(name).cloned();
        let record = record.or_else(|| file.map(|spec| Record::of_files(spec, at))).ok_or_else(unknown)?;
        Ok(Write { task: name.into(), record: Some(Record { enabled: Some(enabled), enabled_at: Some(at), ..record }) })
    }

    /// Applies a write in memory.
    pub fn apply(&mut self, write: Write) {
        self.version += 1;
        match write.record.as_ref().and_then(|record| record.changed.clone()) {
            Some(changed) => self.last_changes.insert(write.task.clone(), Arc::new(changed)),
            None => self.last_changes.remove(write.task.as_str()),
        };
        let name = (write.task.to_ascii_lowercase(), write.task.clone());
        if let Some(record) = write.record {
            self.next_order = self.next_order.max(record.order().map_or(0, |order| order + 1));
            self.names.insert(name);
            self.records.insert(write.task, record);
        } else {
            self.names.remove(&name);
            self.records.remove(&write.task);
        }
    }

    /// The differences between this agent's files and the leader's, from the records.
    pub fn differences(&self) -> BTreeMap<TaskName, Differs> {
        let mut differences = BTreeMap::new();
        for spec in &self.files {
            match self.records.get(&spec.name).map(|record| &record.origin) {
                Some(Origin::Files { hash: known, .. }) if is_hash_of(known, spec) => {}
                Some(Origin::Api { shadow: Some(known), .. }) if is_hash_of(known, spec) => {}
                Some(_) => drop(differences.insert(spec.name.clone(), Differs::Changed)),
                None => drop(differences.insert(spec.name.clone(), Differs::OnlyHere)),
            }
        }
        for (name, record) in &self.records {
            let of_files = matches!(record.origin, Origin::Files { .. });
            if of_files && self.file(name).is_none() {
                differences.insert(name.clone(), Differs::MissingHere);
            }
        }
        differences
    }

    /// Writes a record if it differs from the known one.
    fn put(&mut self, name: &str, record: Option<Record>, writes: &mut Vec<Write>) {
        if self.records.get(name) == record.as_ref() {
            return;
        }
        let write = Write { task: name.into(), record };
        self.apply(write.clone());
        writes.push(write);
    }
}

/// A task with the enabled flag that applies.
fn with_enabled_flag((spec, record): (&TaskSpec, Option<&Record>)) -> TaskSpec {
    let enabled = record.map_or(spec.enabled, |record| record.enabled_of(spec));
    TaskSpec { enabled, ..spec.clone() }
}

fn last_changes(records: &BTreeMap<TaskName, Record>) -> LastChanges {
    records.iter().filter_map(|(task, record)| Some((task.clone(), Arc::new(record.changed.clone()?)))).collect()
}
