//! Interrupted runs of former leaders: when they are certainly over, the journal says so, and they become events of their
//! tasks. Until then, and unless the task runs again, only a run may write the task's Terraform state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::{BootNonce, Epoch, MemberId, codec};
use tracing::info;
use uuid::Uuid;

use super::Loop;
use crate::clock;
use crate::delegation::{Inherited, Rules};
use crate::journal::{self, Begun, EndedProcesses, Entered, InputsHash, Journal, Unfinished};
use crate::peer::at_rest::Unreadable;
use crate::peer::replica::Replica;
use crate::task::report::{CutShort, RunEvent};
use crate::task::{RunId, Trigger};

/// Limit of remembered processes that have ended.
const ENDED_MAX: usize = 64;

/// An interrupted run of a former leader.
#[derive(Debug)]
pub(super) struct Interrupted {
    pub(super) entered: Entered,
    /// The process of the executor, if another member executes the run for the leader.
    placed: Option<BootNonce>,
    begun: Option<Begun>,
    /// The run is certainly over at this time of `Now::mono`.
    pub(super) until: Duration,
}

impl Interrupted {
    /// The run as the rules of `delegation` see it, if another member executes it.
    fn inherited(&self) -> Option<Inherited> {
        let (run, executor) = (Uuid::from_bytes(self.entered.run), self.entered.agent.clone());
        self.placed.map(|boot| Inherited { run, executor, boot, until: self.until })
    }
}

impl Interrupted {
    /// The event of the run, if its start is known.
    fn event(&self) -> Option<RunEvent> {
        let begun = self.begun.as_ref()?;
        Some(RunEvent {
            id: Uuid::from_bytes(self.entered.run),
            success: false,
            start_time: DateTime::from_timestamp_micros(begun.at)?.with_timezone(&Local),
            end_time: clock::wall(),
            error: Some("its leader was lost before the run was over".to_owned()),
            epoch: self.entered.epoch.0,
            trigger: begun.trigger.clone(),
            cut_short: Some(CutShort::Interrupted),
            asked_by: None,
            changed: None,
            agent: Some(self.entered.agent.clone()),
            exit_code: None,
        })
    }
}

/// A new leader's view of the runs of former leaders.
#[derive(Default)]
pub(super) struct FormerRuns {
    /// Runs whose end is not in the journal, by task.
    pub(super) interrupted: BTreeMap<String, Interrupted>,
    /// Runs that continue on a member, and are being written to the journal for this leader.
    pub(super) adopting: BTreeSet<Uuid>,
    /// Processes that have ended with all their runs; the newest reports.
    pub(super) ended: EndedProcesses,
    /// The inputs of the newest delegated runs at the take-over, by task.
    pub(super) inputs: BTreeMap<String, InputsHash>,
}

/// Reads [`FormerRuns::inputs`].
pub(super) async fn stored_inputs(replica: &Replica) -> Result<BTreeMap<String, InputsHash>, Unreadable> {
    let read = |(key, value): (String, Vec<u8>)| {
        Some((key.strip_prefix(journal::INPUTS_PREFIX)?.to_owned(), codec::decode_frame(&value).ok()?))
    };
    Ok(replica.list(journal::INPUTS_PREFIX).await?.into_iter().filter_map(read).collect())
}

impl FormerRuns {
    /// A guardian reports that nothing is left of the runs of a process.
    pub(super) fn note_ended(&mut self, id: &MemberId, boot: BootNonce) {
        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_first();
        }
        self.ended.insert((id.clone(), boot));
    }

    /// Whether this task waits for exactly this run of a member, and the run may still be alive.
    pub(super) fn waits_for(&self, task: &str, run: Uuid, agent: &MemberId, boot: BootNonce) -> bool {
        let inherited = self.interrupted.get(task).and_then(Interrupted::inherited);
        inherited.is_some_and(|it| it.may_be_adopted(Rules::default(), run, agent, boot, clock::now().mono))
    }

    /// Whether the interrupted run of this task is certainly over.
    pub(super) fn is_over(&self, task: &str) -> bool {
        self.interrupted.get(task).is_none_or(|it| it.until <= clock::now().mono)
    }

    /// Removes the runs that are certainly over.
    fn remove_ended(&mut self) -> BTreeMap<String, Interrupted> {
        let now = clock::now().mono;
        let (over, open) = std::mem::take(&mut self.interrupted).into_iter().partition(|(_, it)| it.until <= now);
        self.interrupted = open;
        over
    }
}

impl Loop {
    /// Takes over the journal of former leaders. `unfinished`: runs that may still be alive.
    pub(super) fn note_interrupted(&mut self, journal: &Journal, unfinished: &[Unfinished], epoch: Epoch) {
        let now = clock::now().mono;
        let entries = journal.runs.iter().filter_map(|(key, value)| {
            let entered = codec::decode_frame::<Entered>(value).ok()?;
            Some((key.strip_prefix("run/")?.to_owned(), entered))
        });
        // A run whose end is in the journal may have no event, because its next attempt never started.
        let cut_off = |entered: &Entered| (!entered.finished || entered.interrupted) && entered.epoch < epoch;
        let open = entries.filter(|(_, entered)| cut_off(entered)).map(|(task, entered)| {
            let wait = unfinished.iter().find(|it| it.task == task).map_or(Duration::ZERO, |it| it.wait);
            let placed = journal.placed(&task, &entered).map(|placed| placed.boot);
            let begun = journal.begun(&task, &entered);
            (task, Interrupted { entered, placed, begun, until: now + wait })
        });
        self.runs.former.interrupted = open.collect();
        for (task, Interrupted { entered, .. }) in
            self.runs.former.interrupted.iter().filter(|(_, it)| !it.entered.finished)
        {
            let run = RunId(uuid::Uuid::from_bytes(entered.run));
            self.runs.runner.observers.traces.interrupted(task, run, &entered.agent, epoch);
        }
    }

    /// An agent reports, late, that no run that it started under this epoch is alive. Tasks that waited for that
    /// continue.
    pub(super) fn runs_released(&mut self, epoch: Epoch, by: &MemberId) {
        let is_over = |it: &Interrupted| it.placed.is_none() && it.entered.epoch == epoch && it.entered.agent == *by;
        self.end_wait(by, is_over);
    }

    /// A guardian reports that nothing is left of the runs that this process executed.
    pub(super) fn placed_over(&mut self, by: &MemberId, boot: BootNonce) {
        self.end_wait(by, |it| it.placed == Some(boot) && it.entered.agent == *by);
    }

    fn end_wait(&mut self, by: &MemberId, is_over: impl Fn(&Interrupted) -> bool) {
        let now = clock::now();
        let mut over = Vec::new();
        for (task, it) in &mut self.runs.former.interrupted {
            if is_over(it) && it.until > now.mono {
                it.until = now.mono;
                over.push((task.clone(), it.entered.epoch));
            }
        }
        for (task, epoch) in over {
            info!(task, %epoch, member = %by, "the interrupted run has ended, as its agent reports");
            self.tasks.handle_unfinished_over(&task, now, clock::wall());
        }
    }

    /// The task runs again, so its interrupted run is over.
    pub(super) fn settle_interrupted(&mut self, task: &str) {
        if let Some(it) = self.runs.former.interrupted.remove(task) {
            self.note_cut_off(task, &it);
        }
    }

    fn note_cut_off(&mut self, task: &str, it: &Interrupted) {
        let (Some(epoch), Some(event)) = (self.leadership.epoch(), it.event()) else { return };
        let (run, why) = (RunId(event.id), event.error.clone().unwrap_or_default());
        // A run that changes nothing causes no event. Of these runs only drift checks have a log, which gets its end
        // too.
        let is_look =
            event.trigger == Trigger::DriftCheck.as_str() && !it.entered.finished && self.sources.roster.has(task);
        let only_looked = it.begun.as_ref().is_some_and(|begun| begun.only_looks);
        if only_looked && is_look || !only_looked && self.tasks.note_cut_off(task, event) {
            self.runs.runner.observers.logs.cut_off(epoch, task, run, &format!("interrupted: {why}"));
        }
    }

    /// Writes to the journal which interrupted runs are over by now. Tasks that have started again are no longer among
    /// them ([`Loop::drain`]). These entries are sent before the journal entry of any later run.
    pub(super) async fn close_interrupted(&mut self) {
        if self.runs.former.interrupted.is_empty() {
            return;
        }
        // Before the records are read, this agent does not know which tasks exist. It would then delete the entry of an
        // existing task.
        let Some(epoch) = self.leadership.epoch() else { return };
        for (task, it) in self.runs.former.remove_ended() {
            self.note_cut_off(&task, &it);
            let Interrupted { entered, begun, .. } = it;
            if entered.finished {
                continue;
            }
            let interrupted = !begun.is_some_and(|begun| begun.only_looks);
            let closed = Entered { finished: true, interrupted, ..entered };
            let entries = if self.sources.roster.has(&task) {
                closed.entry(&task).into_iter().collect()
            } else {
                journal::forget(&task)
            };
            // If this is refused or lost, the next leader finds the run again.
            drop(self.cluster.propose(epoch, entries).await);
        }
    }
}
