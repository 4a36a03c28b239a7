//! Requested runs that were acknowledged: a majority stores them until they are over, so that the next leader starts
//! those that this one did not.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::message::Entry;

use super::Loop;
use super::writer::Reply;
use crate::agent::request::{ChangeError, Plan};
use crate::clock;
use crate::peer::at_rest::Unreadable;
use crate::peer::caller::Caller;
use crate::peer::replica::Replica;
use crate::run::history::REQUESTED_PREFIX;

/// The runs that callers requested, and the callers who wait for their ends.
#[derive(Default)]
pub(super) struct RequestedRuns {
    /// Acknowledged requests that are not fulfilled: the tickets of the module `task`, by task, including those of former
    /// leaders.
    open: BTreeMap<String, BTreeSet<u64>>,
    /// The callers that wait for the end of a run, by ticket.
    waiting: BTreeMap<u64, Reply<Option<Plan>>>,
    /// The callers whose run has ended, by task. They are answered when a majority has its event.
    ended: BTreeMap<String, Vec<EndedRequest>>,
}

/// The error of a run, if there is one, and the caller who waits for it.
type EndedRequest = (Option<String>, Reply<Option<Plan>>);

impl RequestedRuns {
    /// A majority stores this request until it is fulfilled.
    pub(super) fn add(&mut self, task: &str, ticket: u64) {
        self.open.entry(task.to_owned()).or_default().insert(ticket);
    }

    /// Answers this caller after the end of the run.
    pub(super) fn wait_for(&mut self, ticket: u64, reply: Reply<Option<Plan>>) {
        self.waiting.insert(ticket, reply);
    }

    /// The run with this ticket has ended, with all its attempts. Its caller is answered when a majority has the event.
    pub(super) fn run_ended(&mut self, ticket: u64, task: &str, error: Option<String>) {
        if let Some(tickets) = self.open.get_mut(task) {
            tickets.remove(&ticket);
        }
        if let Some(reply) = self.waiting.remove(&ticket) {
            self.ended.entry(task.to_owned()).or_default().push((error, reply));
        }
    }

    /// A majority has the events of this task, or this leader will not store them.
    pub(super) fn answer(&mut self, task: &str, is_kept: bool) {
        for (error, reply) in self.ended.remove(task).unwrap_or_default() {
            let answer = match error {
                _ if !is_kept => Err(ChangeError::Lost),
                Some(error) => Err(ChangeError::Failed(format!("Unable to run the task: {error}"))),
                None => Ok(None),
            };
            drop(reply.send(answer));
        }
    }

    /// Whether the run with these tickets fulfils all open requests of the task. `false`: the task had no request.
    pub(super) fn is_fulfilled_by(&self, task: &str, tickets: &[u64]) -> bool {
        self.open.get(task).is_some_and(|open| open.iter().all(|ticket| tickets.contains(ticket)))
    }

    /// Forgets the requests of this task if all are fulfilled. Returns whether there were any.
    pub(super) fn take_fulfilled(&mut self, task: &str) -> bool {
        let is_fulfilled = self.open.get(task).is_some_and(BTreeSet::is_empty);
        if is_fulfilled {
            self.open.remove(task);
        }
        is_fulfilled
    }

    /// Forgets the open requests. A new leader reads them again.
    pub(super) fn clear_open(&mut self) {
        self.open.clear();
    }

    /// The next leader starts the requested runs, but it does not know who waits for them.
    pub(super) fn leadership_lost(&mut self) {
        self.clear_open();
        let ended = std::mem::take(&mut self.ended).into_values().flatten().map(|(_, reply)| reply);
        for reply in std::mem::take(&mut self.waiting).into_values().chain(ended) {
            drop(reply.send(Err(ChangeError::Lost)));
        }
    }
}

/// Tasks with a requested run that is not over: the ticket, and who requested it, if that is known.
pub(super) async fn requested(replica: &Replica) -> Result<BTreeMap<String, (u64, Option<String>)>, Unreadable> {
    let found = replica.list(REQUESTED_PREFIX).await?.into_iter();
    let read = |(key, value): (String, Vec<u8>)| {
        let ticket = value.first_chunk().map_or(0, |ticket| u64::from_be_bytes(*ticket));
        Some((key.strip_prefix(REQUESTED_PREFIX)?.to_owned(), (ticket, requester(&value))))
    };
    Ok(found.filter_map(read).collect())
}

/// The value of the register: the ticket, and who requested the run.
fn promise(ticket: u64, by: &str) -> Vec<u8> {
    [&ticket.to_be_bytes(), by.as_bytes()].concat()
}

/// The register that stores a requested run.
pub(super) fn entry(task: &str, ticket: u64, by: &str) -> Entry {
    Entry::new(format!("{REQUESTED_PREFIX}{task}"), Some(promise(ticket, by)))
}

/// The caller that requested the run. Older versions stored only the ticket.
fn requester(value: &[u8]) -> Option<String> {
    let (_ticket, by) = value.split_first_chunk::<8>()?;
    std::str::from_utf8(by).ok().filter(|by| !by.is_empty()).map(str::to_owned)
}

impl Loop {
    /// Runs a task on request. Answers when a majority has stored the request.
    pub(super) fn run_task(&mut self, task: &str, by: &Caller, reply: Reply<()>) {
        let asked = self.leadership.may_change().and_then(|epoch| {
            let by = by.kept();
            let ticket = self.tasks.trigger_by(task, Some(by.clone()), clock::now(), clock::wall())?;
            Ok((epoch, ticket, by))
        });
        let (epoch, ticket, by) = match asked {
            Ok(asked) => asked,
            Err(error) => return drop(reply.send(Err(error))),
        };
        self.runs.requested.add(task, ticket);
        self.recording.writer.write_and_answer(epoch, vec![entry(task, ticket, &by)], reply, ());
    }

    /// A majority has the newest event of this task. The stored request is deleted, unless there is another one.
    pub(super) fn delete_fulfilled(&mut self, task: &str) {
        let Some(epoch) = self.leadership.epoch() else { return };
        if self.runs.requested.take_fulfilled(task) {
            self.recording.writer.write(epoch, vec![Entry::new(format!("{REQUESTED_PREFIX}{task}"), None)], None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requester_is_read_back_and_is_absent_in_older_records() {
        assert_eq!(requester(&promise(7, "token 1f2e")).as_deref(), Some("token 1f2e"));
        assert_eq!((requester(&7_u64.to_be_bytes()), requester(b"short"), requester(&[0xff; 12])), (None, None, None));
    }
}
