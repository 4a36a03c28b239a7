//! The configuration files of a running agent: reads them again, and compares a follower's with the leader's.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use super::peer_handle::PeerHandle;
use super::requests::Answerer;
use crate::access::Caller;
use crate::agent::request::{ChangeError, ReloadReport, ReplyTo};
use crate::agent::settings::{Reload, Reloaded};
use crate::cluster::View;
use crate::coordinator::{Answer, Coordinator};
use crate::peer::api_request::ApiRequest;
use crate::peer::control::Control;
use crate::peer::replica::Replica;
use crate::records::TASK;
use crate::roster::Roster;
use crate::task::TaskSpec;

/// Timeout for reporting differences to the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Path on which an agent tells the leader how its files differ. Only over the control connection.
pub const DIFFERENCES_PATH: &str = "/v1/cluster/files";

/// The caller of a reload. A signal has none.
pub(super) type ReloadReply = Option<ReplyTo<ReloadReport>>;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(super) struct Files {
    /// `None`: this agent has no files.
    reload: Option<Arc<dyn Reload>>,
    /// A witness has no tasks, so it has nothing to compare.
    is_witness: bool,
    replica: Replica,
    control: Control,
    views: watch::Receiver<Arc<View>>,
}

impl Files {
    pub(super) fn new(reload: Option<Arc<dyn Reload>>, peer: &PeerHandle, is_witness: bool) -> Self {
        let (replica, control, views) = (peer.replica.clone(), peer.control.clone(), peer.views.clone());
        Self { reload, is_witness, replica, control, views }
    }

    /// Reads the files on another thread.
    pub(super) fn load(&self) -> impl Future<Output = Result<Reloaded, String>> + use<> {
        let reload = self.reload.clone();
        async move {
            let reload = reload.ok_or("this agent has no configuration files to reload")?;
            tokio::task::spawn_blocking(move || reload.load()).await.unwrap_or_else(|error| Err(error.to_string()))
        }
    }

    /// The files were read. Returns their tasks for the coordinator, and what to do with its answer.
    pub(super) fn reloaded(
        &self,
        loaded: Result<Reloaded, String>,
        reply: ReloadReply,
        roster: &Roster,
    ) -> Option<(Vec<TaskSpec>, Answerer)> {
        let Reloaded { tasks, needs_restart } = match loaded {
            Ok(loaded) => loaded,
            Err(report) => {
                refuse(reply, report);
                return None;
            }
        };
        for setting in &needs_restart {
            warn!(setting, "this change of the configuration needs a restart of the agent");
        }
        let report = ReloadReport { needs_restart, ..ReloadReport::default() };
        if self.is_witness {
            info!("configuration reloaded; a witness has no tasks");
            send(reply, Ok(report));
            return None;
        }
        let (this, mut roster) = (self.clone(), roster.clone());
        roster.set_files(tasks.clone());
        let answerer = move |result| match result {
            Ok(Answer::Reloaded(difference)) => send(reply, Ok(ReloadReport { leading: true, difference, ..report })),
            Ok(_) => {
                info!("configuration reloaded; the tasks come from the leader's files");
                tokio::spawn(this.compare(roster, reply, report));
            }
            Err(ChangeError::Invalid(why)) => refuse(reply, why),
            Err(error) => send(reply, Err(error)),
        };
        Some((tasks, Box::new(answerer)))
    }

    /// A follower compares its files with the leader's regularly, because either may have changed.
    pub(super) fn check(&self, coordinator: &Coordinator) {
        if coordinator.tenure().lease().is_none() && self.views.borrow().leader.is_some() && !self.is_witness {
            tokio::spawn(self.clone().compare(coordinator.roster().clone(), None, ReloadReport::default()));
        }
    }

    /// Compares this agent's files with those of the leader. Tells the leader, and the caller that asked for a reload.
    async fn compare(self, mut roster: Roster, reply: ReloadReply, report: ReloadReport) {
        match self.replica.values(&[TASK.register]).await {
            Ok(values) => roster.set_records(TASK.all(&values)),
            Err(why) => {
                // The leader's tasks are unknown here. The next comparison reports the differences.
                debug!(reason = %why, "the configuration files could not be compared with the leader's");
                return send(reply, Err(ChangeError::Failed(format!("the configuration is read again, but {why}"))));
            }
        }
        let differs = roster.differences();
        let body = serde_json::to_vec(&differs).unwrap_or_default();
        send(reply, Ok(ReloadReport { differs, ..report }));
        let view = self.views.borrow().clone();
        let me = &view.observer;
        let Some(leader) = view.members.iter().find(|member| member.leader && member.id != *me) else { return };
        let request = ApiRequest {
            method: "PUT".to_owned(),
            target: format!("{DIFFERENCES_PATH}?agent={me}"),
            body,
            request_id: String::new(),
            caller: Caller::member(me),
        };
        // If the report is lost, the next comparison repeats it.
        drop(self.control.ask(leader.gossip_addr, request, REPORT_TIMEOUT).await);
    }
}

fn refuse(reply: ReloadReply, report: String) {
    error!("the configuration cannot be read, nothing changed:");
    for line in report.lines().filter(|line| !line.trim().is_empty()) {
        error!("{line}");
    }
    send(reply, Err(ChangeError::Invalid(report)));
}

fn send(reply: ReloadReply, result: Result<ReloadReport, ChangeError>) {
    if let Some(reply) = reply {
        // The client may have left.
        drop(reply.send(result));
    }
}
