//! The attempts of a task since its last success, and the inputs of the newest one.

use std::sync::Arc;

use chrono::{DateTime, Local};

use super::applied::InstanceAnswers;
use super::input_changes::AttemptInputs;
use super::report::{RunEvent, RunResult};
use super::stale_runs::StaleRuns;
use super::{InputChanges, InputHashes, Inputs, SeenByQuery, Trigger};
use crate::definition::TaskSpec;

/// The instances of at most so many attempts are kept. After more, the task may have any instance.
const ATTEMPTS_MAX: usize = 16;

/// Everything that may have changed the resources of a task since its last success.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attempts {
    ended: Ended,
    /// A run was interrupted, or a former leader has promised one. It may have no event, so nothing says what it did.
    pub(super) needs_repeat: bool,
    /// A person may have edited the state. That does not put the task behind, but its next change or tick is not skipped. A
    /// take-over still is, because the person may not be done.
    pub(crate) includes_manual_edit: bool,
    /// Earlier runs that may have outlived the last success.
    pub(crate) stale: StaleRuns,
    /// The inputs of the newest attempt, which may be the success itself.
    pub(crate) newest: NewestInputs,
}

/// The attempts that have ended. Each may have made any part of its changes.
#[derive(Debug, Clone, Default, PartialEq)]
enum Ended {
    #[default]
    None,
    /// They had these instances. An attempt that has only made a plan adds none.
    Known { first: DateTime<Local>, answers: Vec<InstanceAnswers> },
    /// They may have had any instances.
    Unknown { first: DateTime<Local> },
}

impl Attempts {
    /// When the first of the ended attempts began.
    pub(super) fn first(&self) -> Option<DateTime<Local>> {
        match self.ended {
            Ended::None => None,
            Ended::Known { first, .. } | Ended::Unknown { first } => Some(first),
        }
    }

    /// Whether a run has come after the last success, so that only another success puts the task in sync.
    pub(super) fn include_a_run(&self) -> bool {
        self.have_unknown_effects() || self.first().is_some()
    }

    /// Whether a stale run may have undone the last success.
    pub(super) fn include_a_stale_run(&self) -> bool {
        self.stale.unrepaired.is_some()
    }

    /// Whether the device may have changes that no event shows, so that the next run must not be skipped.
    pub(super) fn have_unknown_effects(&self) -> bool {
        self.needs_repeat || self.include_a_stale_run()
    }

    /// The instances that each attempt got. `None` stands for unknown ones.
    pub(super) fn answers(&self) -> Vec<Option<&InstanceAnswers>> {
        let mut all = match &self.ended {
            Ended::None => Vec::new(),
            Ended::Known { answers, .. } => answers.iter().map(Some).collect(),
            Ended::Unknown { .. } => vec![None],
        };
        if self.have_unknown_effects() {
            all.push(None);
        }
        all
    }

    /// Finds the ended attempts among stored events, oldest first. Their instances are not stored.
    pub(super) fn restore<'a>(&mut self, events: impl Iterator<Item = &'a RunEvent>) {
        self.ended = Ended::None;
        for event in events {
            self.add_run(event, None);
        }
    }

    /// Adds a run that has ended, and that got these instances. A successful apply replaces all attempts before it.
    pub(super) fn add_run(&mut self, event: &RunEvent, answers: Option<InstanceAnswers>) {
        if !event.is_success() {
            return self.add_partial(event.start_time, answers);
        }
        if event.result == RunResult::Success {
            self.ended = Ended::None;
        }
        if event.result == RunResult::Planned || event.has_trigger(Trigger::Destroy) {
            self.add_unapplied(event.start_time);
        }
    }

    /// Adds an attempt that may have applied a part of these instances.
    pub(super) fn add_partial(&mut self, began: DateTime<Local>, attempted: Option<InstanceAnswers>) {
        self.add_unapplied(began);
        let Ended::Known { first, answers } = &mut self.ended else { return };
        match attempted {
            Some(attempted) if answers.contains(&attempted) => {}
            Some(attempted) if answers.len() < ATTEMPTS_MAX => answers.push(attempted),
            _ => self.ended = Ended::Unknown { first: *first },
        }
    }

    /// Adds an attempt that has applied none of its instances.
    fn add_unapplied(&mut self, began: DateTime<Local>) {
        if self.ended == Ended::None {
            self.ended = Ended::Known { first: began, answers: Vec::new() };
        }
    }
}

/// The inputs of a task's newest apply. Only its leader has them whole. The next one gets their names and hashes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NewestInputs {
    /// `None`: this leader has not started it.
    whole: Option<AttemptInputs>,
    /// Their [version](super::sources::Sources::version).
    version: u64,
    /// The inputs of the run before, for as long as a retry may be compared with them.
    of_run_before: Option<AttemptInputs>,
    /// Their hashes, from which the next leader tells people what has changed. They are set at the end of the run.
    pub(crate) hashes: Option<Arc<InputHashes>>,
    /// Their names, from which the next leader notices what Consul hides. They are set at the start of the attempt.
    pub(crate) seen: SeenByQuery,
}

impl NewestInputs {
    /// The inputs, if this leader has started the attempt.
    pub(crate) fn get(&self) -> Option<&Inputs> {
        self.whole.as_ref().map(|whole| &whole.inputs)
    }

    /// Whether the attempt is known to have had this definition and this version of its inputs.
    pub(super) fn are_current(&self, spec: &TaskSpec, version: u64) -> bool {
        self.whole.as_ref().is_some_and(|whole| *whole.spec == *spec) && self.version == version
    }

    /// Sets the inputs of an attempt that starts. Returns how they differ from those of the run before. `None`: unknown.
    pub(super) fn begin(&mut self, inputs: AttemptInputs, version: u64, attempt: u32) -> Option<InputChanges> {
        if attempt == 0 {
            self.of_run_before = self.whole.take();
        }
        let changes = match &self.of_run_before {
            Some(before) => Some(inputs.since(before)),
            None => self.hashes.as_ref().and_then(|before| inputs.since_hashes(before)),
        };
        self.whole = Some(inputs);
        self.version = version;
        changes
    }

    /// Drops the inputs of the run before, because no retry follows.
    pub(super) fn end_run(&mut self) {
        self.of_run_before = None;
    }

    /// Keeps only what is stored, because another leader may run the task with other inputs.
    pub(super) fn end_lease(&mut self) {
        self.whole = None;
        self.of_run_before = None;
    }
}
