//! Checks at a low rate whether this agent could do the work: sources, Vault and Terraform, as far as its tasks need them.
//!
//! Leader and followers make the same checks, so that their results can be compared. The leader collects them for the
//! coordinator, which decides who leads.

mod needs;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::MemberId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout};
use tracing::{info, warn};

use self::needs::{Needs, NeedsFinder};
use super::execution::Execution;
use super::peer_handle::PeerHandle;
use super::sources::by_source;
use crate::agent::member_health::MemberHealthService;
use crate::agent::settings::Settings;
use crate::cluster::Lease;
use crate::cluster::settings::LeadershipMode;
use crate::coordinator::{Ability, LastSeen};
use crate::peer::replica::Replica;
use crate::records::SEEN;
use crate::report::health::{Dependency, Finding, Findings};
use crate::roster::Roster;
use crate::run::runner::{Runner, Standby};
use crate::source::{Registry, vault};

/// The interval of the checks, and their timeout. `coordinator::ability` relies on it: all agents notice an outage
/// within this time of each other.
const PERIOD: Duration = Duration::from_secs(5);
/// The interval at which the leader asks for the results.
const REPORT_PERIOD: Duration = Duration::from_secs(2);
/// The interval of attempts to download Terraform.
const DOWNLOAD_PERIOD: Duration = Duration::from_mins(5);

/// The checks of this agent. They end with it.
pub(super) struct Probes {
    roster: watch::Sender<Option<Roster>>,
    pub(super) findings: watch::Receiver<Findings>,
    /// The reports of the voters, while this agent leads.
    pub(super) abilities: mpsc::Receiver<BTreeMap<MemberId, Ability>>,
}

impl Probes {
    /// `members`: `None` for an agent that has no rival or never leads, and so checks nothing.
    pub(super) fn start(
        settings: &Settings,
        peer: &PeerHandle,
        execution: &Execution,
        registry: &Arc<Registry>,
        members: Option<Arc<MemberHealthService>>,
    ) -> Self {
        let (roster, rosters) = watch::channel(None);
        let (found, findings) = watch::channel(Findings { delegates: execution.is_shared, ..Findings::default() });
        let (reports, abilities) = mpsc::channel(1);
        if let Some(members) = members {
            let (runner, replica) = (execution.runner.clone(), peer.replica.clone());
            let executor = execution.is_shared.then(|| settings.runs.executor.clone());
            if settings.cluster.mode == LeadershipMode::Quorum && !settings.runs.terraform.is_cold_standby {
                // Several agents of one machine may have the same `working_dir`.
                let dir = settings.runs.working_dir.join(format!(".standby-{}", settings.id));
                let contents = execution.revisions.contents.clone();
                let standby = Standby { runner: runner.clone(), contents, dir, executor: executor.clone() };
                tokio::spawn(standby.run(found.clone()));
            }
            let (sender, needs) = watch::channel(Arc::default());
            let finder = NeedsFinder { runner: runner.clone(), replica: replica.clone(), executor };
            tokio::spawn(finder.run(rosters, sender, found.clone()));
            for of in Dependency::SOURCES {
                let probe = SourceProbe { of, registry: registry.clone(), replica: replica.clone() };
                tokio::spawn(repeat(probe, needs.clone(), found.clone()));
            }
            let of_vault = VaultProbe { runner: runner.clone(), probe: vault::Probe::default() };
            tokio::spawn(repeat(of_vault, needs.clone(), found.clone()));
            tokio::spawn(repeat(TerraformProbe { runner, working: None, downloaded: None }, needs, found));
            tokio::spawn(collect(members, peer.lease.subscribe(), reports));
        }
        Self { roster, findings, abilities }
    }

    /// The tasks may have changed. Call this regularly.
    pub(super) fn follow(&self, roster: &Roster) {
        if !self.roster.is_closed() {
            self.roster.send_replace(Some(roster.clone()));
        }
    }
}

/// The check of one dependency.
trait Probe {
    fn of(&self) -> Dependency;

    /// The error is for people.
    fn check(&mut self, needs: &Arc<Needs>) -> impl Future<Output = Result<(), String>> + Send;
}

async fn repeat<P: Probe>(mut probe: P, mut needs: watch::Receiver<Arc<Needs>>, found: watch::Sender<Findings>) {
    let of = probe.of();
    while needs.wait_for(|needs| needs.has(of)).await.is_ok() {
        let (next, present) = (Instant::now() + PERIOD, needs.borrow_and_update().clone());
        let finding = probe.check(&present).await.map_or_else(Finding::Failed, |()| Finding::Passed);
        found.send_if_modified(|findings| {
            let Some(known) = findings.all.get_mut(&of).filter(|known| **known != finding) else { return false };
            let check = of.as_str();
            match (&*known, &finding) {
                (Finding::Failed(_), Finding::Failed(_)) => {}
                (_, Finding::Failed(why)) => warn!(check, "this agent could not do the work of its tasks: {why}"),
                (Finding::Failed(_), _) => info!(check, "this agent can use {} again", of.name()),
                _ => {}
            }
            *known = finding;
            true
        });
        tokio::select! {
            () = sleep_until(next) => {}
            _ = needs.changed() => {}
        }
    }
}

/// Passes the reports of the voters on, while this agent leads.
async fn collect(
    members: Arc<MemberHealthService>,
    mut lease: watch::Receiver<Option<Lease>>,
    reports: mpsc::Sender<BTreeMap<MemberId, Ability>>,
) {
    let mut period = tokio::time::interval(REPORT_PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let leads = lease.wait_for(Option::is_some).await.is_ok();
        if !leads || reports.send(members.abilities().await).await.is_err() {
            return;
        }
    }
}

async fn within<T, E: ToString>(
    limit: Duration,
    of: Dependency,
    check: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(limit, check).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("{} does not answer within {} seconds", of.name(), limit.as_secs())),
    }
}

/// Checks all sources of one kind.
struct SourceProbe {
    of: Dependency,
    registry: Arc<Registry>,
    replica: Replica,
}

impl Probe for SourceProbe {
    fn of(&self) -> Dependency {
        self.of
    }

    async fn check(&mut self, needs: &Arc<Needs>) -> Result<(), String> {
        for (id, queries) in by_source(needs.queries.clone()) {
            if Dependency::of(&id) == self.of {
                let seen = Box::pin(async {
                    let stored = self.replica.values(&[SEEN.register]).await.unwrap_or_default();
                    LastSeen::new(SEEN.all(&stored)).by_query()
                });
                let source = self.registry.get(&id).map_err(|fault| fault.text)?;
                source.probe(&queries, seen).await.map_err(|fault| fault.text)?;
            }
        }
        Ok(())
    }
}

struct VaultProbe {
    runner: Arc<Runner>,
    probe: vault::Probe,
}

impl Probe for VaultProbe {
    fn of(&self) -> Dependency {
        Dependency::Vault
    }

    async fn check(&mut self, needs: &Arc<Needs>) -> Result<(), String> {
        let client = self.runner.environment.fill_in.vault()?;
        within(PERIOD, self.of(), self.probe.check(&client, &needs.secrets)).await
    }
}

/// The program is started again only when its file has changed.
struct TerraformProbe {
    runner: Arc<Runner>,
    working: Option<(PathBuf, FileStamp)>,
    downloaded: Option<Instant>,
}

/// The inode of a file, and the time of its last change.
type FileStamp = (u64, i64, i64);

async fn stamp(path: &Path) -> Option<FileStamp> {
    let path = path.to_owned();
    let file = tokio::task::spawn_blocking(move || std::fs::metadata(path)).await.ok()?.ok()?;
    Some((file.ino(), file.ctime(), file.ctime_nsec()))
}

impl Probe for TerraformProbe {
    fn of(&self) -> Dependency {
        Dependency::Terraform
    }

    async fn check(&mut self, _: &Arc<Needs>) -> Result<(), String> {
        if let Some((path, known)) = &self.working
            && stamp(path).await == Some(*known)
        {
            return Ok(());
        }
        self.working = None;
        let may_download = self.downloaded.is_none_or(|at| at.elapsed() >= DOWNLOAD_PERIOD);
        if may_download {
            self.downloaded = Some(Instant::now());
        }
        let path = self.runner.terraform.check(&self.runner.environment.own, may_download).await?;
        self.working = stamp(&path).await.map(|stamp| (path, stamp));
        Ok(())
    }
}
