//! Health checks for sources, Vault and Terraform. Each reports which tasks a failure affects.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::BlockedTasks;
use quorate_core::records::SEEN;
use quorate_core::task::seen;
use quorate_peer::replica::Replica;
use quorate_report::health::Dependency;
use quorate_run::runner::Runner;
use quorate_source::{ProbeFailure, Registry, vault};
use tokio::time::{Instant, timeout};

use super::needs::Requirements;
use super::{PERIOD, Probe, ProbeResult};
use crate::driver::sources::by_source;

/// Interval between attempts to download Terraform.
const DOWNLOAD_PERIOD: Duration = Duration::from_mins(5);

/// Checks all sources of one kind concurrently.
pub(super) struct SourceProbe {
    pub(super) dependency: Dependency,
    pub(super) registry: Arc<Registry>,
    pub(super) replica: Replica,
}

impl Probe for SourceProbe {
    fn dependency(&self) -> Dependency {
        self.dependency
    }

    async fn check(&mut self, needs: &Arc<Requirements>) -> ProbeResult {
        let all = needs.tasks.iter().flat_map(|task| task.queries.union(&task.keys)).cloned().collect_set();
        let Self { dependency: of, registry, replica } = &*self;
        let sources = by_source(all).into_iter().filter(|(id, _)| Dependency::for_source(id) == *of);
        let probes = sources.map(|(id, queries)| async move {
            let seen = Box::pin(async {
                let stored = replica.values(&[SEEN.register]).await.unwrap_or_default();
                seen::merge(SEEN.all(&stored).values())
            });
            match registry.get(&id) {
                Ok(source) => source.probe_each(&queries, seen).await,
                Err(fault) => Err(ProbeFailure { fault, queries }),
            }
        });
        let mut failure = None;
        let mut failed = BTreeSet::new();
        for result in join_all(probes).await {
            if let Err(ProbeFailure { fault, queries }) = result {
                failure.get_or_insert(fault.text);
                failed.extend(queries);
            }
        }
        let as_executor = needs.names(|task| !task.keys.is_disjoint(&failed));
        let mut blocked = BlockedTasks { as_executor, ..BlockedTasks::default() };
        for task in &needs.tasks {
            blocked.add_failed_queries(&task.spec, &task.queries.intersection(&failed).collect::<Vec<_>>());
        }
        ProbeResult { failure, blocked }
    }
}

/// Checks Vault, and the permissions of this agent's token.
pub(super) struct VaultProbe {
    runner: Arc<Runner>,
    probe: vault::Probe,
}

impl VaultProbe {
    pub(super) fn new(runner: Arc<Runner>) -> Self {
        Self { runner, probe: vault::Probe::default() }
    }

    /// Checks access to each secret. An `Err` affects every task that uses Vault.
    async fn check_secrets(&mut self, needs: &Requirements) -> Result<ProbeResult, String> {
        let client = self.runner.environment.resolver.vault().map_err(|error| error.to_string())?;
        let secrets = needs.tasks.iter().flat_map(|task| &task.secrets).cloned().collect_set();
        let Ok(response) = timeout(PERIOD, self.probe.denied(&client, &secrets)).await else {
            return Err(format!("Vault did not respond within {} seconds", PERIOD.as_secs()));
        };
        let denied = response.map_err(|error| error.to_string())?;
        let Some(why) = denied.values().next() else { return Ok(ProbeResult::default()) };
        let tasks = needs.names(|task| task.secrets.iter().any(|secret| denied.contains_key(secret)));
        Ok(ProbeResult::stops_runs(why.to_string(), tasks))
    }
}

impl Probe for VaultProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Vault
    }

    async fn check(&mut self, needs: &Arc<Requirements>) -> ProbeResult {
        self.check_secrets(needs).await.unwrap_or_else(|why| block_dependent_tasks(self.dependency(), why, needs))
    }
}

/// Checks Terraform and downloads it if it is missing. The binary is executed again only if its file changes.
pub(super) struct TerraformProbe {
    runner: Arc<Runner>,
    verified_binary: Option<(PathBuf, FileStamp)>,
    /// Start time of the last download that did not fix the check.
    last_download: Option<Instant>,
}

impl TerraformProbe {
    pub(super) fn new(runner: Arc<Runner>) -> Self {
        Self { runner, verified_binary: None, last_download: None }
    }
}

impl Probe for TerraformProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Terraform
    }

    async fn check(&mut self, needs: &Arc<Requirements>) -> ProbeResult {
        if let Some((path, known)) = &self.verified_binary
            && stamp(path).await == Some(*known)
        {
            return ProbeResult::default();
        }
        // A download can be slow, so report the failure first.
        let has_just_changed = self.verified_binary.take().is_some();
        let may_download = !has_just_changed && self.last_download.is_none_or(|at| at.elapsed() >= DOWNLOAD_PERIOD);
        if may_download {
            self.last_download = Some(Instant::now());
        }
        match self.runner.terraform.check(&self.runner.environment.agent_env, may_download).await {
            Ok(path) => {
                self.verified_binary = stamp(&path).await.map(|stamp| (path, stamp));
                self.last_download = None;
                ProbeResult::default()
            }
            Err(why) => block_dependent_tasks(self.dependency(), why.to_string(), needs),
        }
    }
}

fn block_dependent_tasks(of: Dependency, why: String, needs: &Requirements) -> ProbeResult {
    ProbeResult::stops_runs(why, needs.names(|task| task.dependencies.contains(&of)))
}

/// The inode of a file, and the time of its last change.
type FileStamp = (u64, i64, i64);

async fn stamp(path: &Path) -> Option<FileStamp> {
    let path = path.to_owned();
    let file = runtime::spawn_blocking(move || std::fs::metadata(path)).await.ok()?.ok()?;
    Some((file.ino(), file.ctime(), file.ctime_nsec()))
}
