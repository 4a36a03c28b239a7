//! Connects the coordinator with the parts that read files for its decisions about revisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::{Epoch, codec};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::coordinator::{AllRevisions, Coordinator};
use crate::delegation::calls::{Call, Reply};
use crate::peer::replica::Replica;
use crate::records::{REVISION, TASK};
use crate::revision::Finding;
use crate::run::revisions::{Drafter, StateWriters};
use crate::run::runner::Runner;
use crate::terraform::Binary;

/// What was found under an epoch, and the reply that waits until the coordinator knows it.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) epoch: Epoch,
    pub(super) findings: Vec<Finding>,
    pub(super) reply: Option<(oneshot::Sender<Reply>, Reply)>,
}

/// See the module.
pub(super) struct Revisions {
    drafter: Arc<Drafter>,
    replica: Replica,
    /// Agents that do not replicate registers cannot agree on a revision.
    is_on: bool,
    /// Held during a survey.
    surveying: Arc<Mutex<StateWriters>>,
    runner: Arc<Runner>,
    finder: mpsc::UnboundedSender<Found>,
    pub(super) found: mpsc::UnboundedReceiver<Found>,
}

impl Revisions {
    pub(super) fn new(drafter: Arc<Drafter>, replica: Replica, runner: Arc<Runner>, is_on: bool) -> Self {
        let (finder, found) = mpsc::unbounded_channel();
        Self { drafter, replica, is_on, surveying: Arc::default(), runner, finder, found }
    }

    /// Answers a run that asks for its revision, or for the content of it.
    pub(super) fn answer(&self, coordinator: &Coordinator, call: &Call, reply: oneshot::Sender<Reply>) {
        let (Call::Revision { from, run, .. } | Call::RevisionContent { from, run, .. }) = call else { return };
        let run = *run;
        let (epoch, kind, facts) = match coordinator.revision_facts(from, run) {
            Ok(Some(known)) if self.is_on => known,
            Ok(_) => return drop(reply.send(Reply::Done)),
            Err(refusal) => return drop(reply.send(refusal)),
        };
        let (drafter, finder) = (self.drafter.clone(), self.finder.clone());
        if let Call::RevisionContent { id, .. } = *call {
            tokio::spawn(async move {
                let content = drafter.content(&facts.spec.name, id).await;
                drop(
                    reply
                        .send(content.map_or_else(Reply::Refused, |it| Reply::Revision(None, codec::encode(&it).ok()))),
                );
            });
            return;
        }
        let takes_edits = matches!(call, Call::Revision { takes_edits: true, .. });
        tokio::spawn(async move {
            let ordered = drafter.order((run, epoch, kind), takes_edits, facts).await;
            let (answer, findings) = ordered.unwrap_or_else(|why| (Reply::Refused(why), Vec::new()));
            drop(finder.send(Found { epoch, findings, reply: Some((reply, answer)) }));
        });
    }

    /// Compares this agent's copies with the revisions. The leader also looks for the revisions that tasks lack. `is_due`:
    /// the leadership or the files are new, so this does not wait for the next call.
    pub(super) fn survey(&self, coordinator: &Coordinator, is_due: bool) {
        if !self.is_on || !is_due && self.surveying.try_lock().is_err() {
            return;
        }
        let leading = coordinator.revisions().ok_or_else(|| Box::new(coordinator.roster().clone()));
        let (drafter, replica, finder) = (self.drafter.clone(), self.replica.committed(), self.finder.clone());
        let (surveying, binary) = (self.surveying.clone(), self.runner.terraform.found());
        tokio::spawn(async move {
            let mut writers = surveying.lock().await;
            let (epoch, missing) = match leading {
                Ok(AllRevisions { epoch, tasks, stored, missing }) => {
                    drafter.copies.note(tasks, stored);
                    (Some(epoch), missing)
                }
                Err(mut roster) => {
                    let Ok(values) = replica.values(&[TASK.register, REVISION.register]).await else { return };
                    roster.set_records(TASK.all(&values));
                    let stored = REVISION.all(&values).into_iter().map(|(task, it)| (task, it.into())).collect();
                    drafter.copies.note(roster.tasks().into_iter().map(Arc::new).collect(), Arc::new(stored));
                    (None, BTreeMap::new())
                }
            };
            let surveyor = drafter.clone();
            drop(tokio::task::spawn_blocking(move || surveyor.survey(epoch)).await);
            if let Some(epoch) = epoch.filter(|_| !missing.is_empty()) {
                drop(finder.send(Found { epoch, findings: drafter.adopt(&missing).await, reply: None }));
            }
            if let Some(Binary { kind, version, .. }) = binary {
                let found = (Some(format!("{kind} {version}")), writers.newer_than(&version, &replica).await);
                drafter.survey.send_modify(|survey| (survey.terraform, survey.too_old_for) = found);
            }
        });
    }
}
