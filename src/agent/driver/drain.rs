//! Drained members, which get no new runs. A majority stores them (`drained/<id>`), so a take-over does not forget
//! them.

use std::collections::BTreeSet;

use quorate_proto::MemberId;
use quorate_proto::message::Entry;
use tracing::info;

use super::Loop;
use super::writer::Reply;
use crate::agent::request::ChangeError;
use crate::agent::tasks_snapshot::ExecutorView;
use crate::clock;
use crate::peer::at_rest::Unreadable;
use crate::peer::caller::Caller;
use crate::peer::replica::Replica;
use crate::task::Assigner;

/// Register prefix of the members that are drained.
const PREFIX: &str = "drained/";

/// The drained members.
pub(super) async fn drained(replica: &Replica) -> Result<BTreeSet<MemberId>, Unreadable> {
    let found = replica.list(PREFIX).await?;
    Ok(found.iter().filter_map(|(key, _)| MemberId::new(key.strip_prefix(PREFIX)?).ok()).collect())
}

/// The members that execute runs, as the API shows them.
pub(super) fn shown(assigner: Option<&Assigner>) -> Vec<ExecutorView> {
    let Some(assigner) = assigner else { return Vec::new() };
    let mut shown: Vec<ExecutorView> = assigner
        .load()
        .map(|(id, candidate, running)| ExecutorView {
            id: id.clone(),
            labels: candidate.executor.labels.clone(),
            capacity: candidate.executor.capacity,
            running,
            drained: candidate.drained,
            here: true,
        })
        .collect();
    let away = assigner.drained().iter().filter(|id| !shown.iter().any(|it| it.id == **id));
    let away: Vec<ExecutorView> = away
        .map(|id| ExecutorView {
            id: id.clone(),
            labels: std::collections::BTreeMap::new(),
            capacity: 0,
            running: 0,
            drained: true,
            here: false,
        })
        .collect();
    shown.extend(away);
    shown.sort_by(|a, b| a.id.cmp(&b.id));
    shown
}

impl Loop {
    /// Drains a member, or ends that. Answers when a majority has stored it.
    pub(super) fn drain_member(&mut self, member: &MemberId, drained: bool, by: &Caller, reply: Reply<()>) {
        let epoch = match self.leadership.may_change() {
            Ok(epoch) => epoch,
            Err(error) => return drop(reply.send(Err(error))),
        };
        if self.tasks.assigner().is_none() {
            let text = "the leader alone executes runs here, so no member can be drained: set executors = \"members\" in the \
                        `cluster` block of all agents, or let the leader step down";
            return drop(reply.send(Err(ChangeError::Invalid(text.to_owned()))));
        }
        let known = self.cluster.views.borrow().members.iter().any(|it| it.id == *member);
        if drained && !known {
            let text = format!("there is no member {member}");
            return drop(reply.send(Err(ChangeError::Invalid(text))));
        }
        info!(%member, drained, %by, "the member {}", if drained { "takes no new runs" } else { "takes runs again" });
        self.tasks.drain(member, drained, clock::now(), clock::wall());
        let entry = Entry::new(format!("{PREFIX}{member}"), drained.then(|| by.kept().into_bytes()));
        self.recording.writer.write_and_answer(epoch, vec![entry], reply, ());
        self.publish();
    }
}
