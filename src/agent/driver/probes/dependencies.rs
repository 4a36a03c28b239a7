//! Health checks for sources, Terraform, providers and the storage key. Each reports which tasks a failure affects.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::health::{BlockedTasks, CheckOutcome, Dependency, DependencyChecks};
use quorate_core::records::SEEN_NAMES;
use quorate_core::task::seen_names;
use quorate_peer::replica::Replica;
use quorate_run::runner::{Runner, machine};
use quorate_source::{ProbeFailure, Registry};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe};
use crate::driver::sources::by_source;

/// Interval between attempts to download Terraform.
const DOWNLOAD_RETRY_INTERVAL: Duration = Duration::from_mins(5);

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

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let all_queries =
            requirements.tasks.iter().flat_map(|task| task.queries.union(&task.kv_queries)).cloned().collect_set();
        let Self { dependency, registry, replica } = &*self;
        let sources = by_source(all_queries).into_iter().filter(|(id, _)| Dependency::for_source(id) == *dependency);
        let probes = sources.map(|(id, queries)| async move {
            let last_observed = Box::pin(async {
                let stored = replica.values(&[SEEN_NAMES.register]).await.unwrap_or_default();
                seen_names::merge(SEEN_NAMES.all(&stored).values())
            });
            match registry.get(&id) {
                Ok(source) => source.probe_each(&queries, last_observed).await,
                Err(fault) => Err(ProbeFailure { fault, queries }),
            }
        });
        let mut failure = None;
        let mut failed_queries = BTreeSet::new();
        for result in join_all(probes).await {
            if let Err(ProbeFailure { fault, queries }) = result {
                failure.get_or_insert(fault);
                failed_queries.extend(queries);
            }
        }
        let as_executor = requirements.task_names_where(|task| !task.kv_queries.is_disjoint(&failed_queries));
        let mut blocked = BlockedTasks { as_executor, ..BlockedTasks::default() };
        for task in &requirements.tasks {
            blocked.add_failed_queries(&task.spec, &task.queries.intersection(&failed_queries).collect::<Vec<_>>());
        }
        let limit = failure.as_ref().and_then(|fault| fault.limit);
        CheckOutcome { failure: failure.map(|fault| fault.message), limit, blocked, ..CheckOutcome::default() }
    }
}

/// Checks Terraform and downloads it if it is missing. The binary is executed again only if its file changes.
pub(super) struct TerraformProbe {
    runner: Arc<Runner>,
    findings: watch::Sender<DependencyChecks>,
    verified_binary: Option<(PathBuf, FileVersion)>,
    /// Start time of the last download that did not fix the check.
    last_download: Option<Instant>,
}

impl TerraformProbe {
    pub(super) fn new(runner: Arc<Runner>, findings: watch::Sender<DependencyChecks>) -> Self {
        Self { runner, findings, verified_binary: None, last_download: None }
    }
}

impl Probe for TerraformProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Terraform
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        if let Some((path, verified_version)) = &self.verified_binary
            && file_version(path).await == Some(*verified_version)
        {
            return CheckOutcome::default();
        }
        // A download can be slow, so report the failure first.
        let has_just_changed = self.verified_binary.take().is_some();
        let may_download =
            !has_just_changed && self.last_download.is_none_or(|at| at.elapsed() >= DOWNLOAD_RETRY_INTERVAL);
        if may_download {
            self.last_download = Some(Instant::now());
        }
        let mut check = Box::pin(self.runner.terraform.check(&self.runner.environment.agent_env, may_download));
        let result = loop {
            if let Ok(result) = timeout(PROBE_INTERVAL, &mut check).await {
                break result;
            }
            // Readiness waits for a download that fails at once, but not for one that is under way.
            self.findings.send_if_modified(|findings| findings.stop_awaiting(Dependency::Terraform));
        };
        match result {
            Ok(path) => {
                self.verified_binary = file_version(&path).await.map(|version| (path, version));
                self.last_download = None;
                CheckOutcome::default()
            }
            Err(reason) => block_dependent_tasks(self.dependency(), reason.to_string(), requirements),
        }
    }
}

/// Checks that the providers that this agent prepares in `dir` can start. That needs no download.
pub(super) struct ProvidersProbe {
    pub(super) dir: PathBuf,
}

impl Probe for ProvidersProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Providers
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let dir = self.dir.clone();
        match runtime::spawn_blocking(move || machine::check_executable(&dir)).await {
            Err(error) => block_dependent_tasks(self.dependency(), error.to_string(), requirements),
            Ok(()) => CheckOutcome::default(),
        }
    }
}

/// Reports that the stored tasks could not be decrypted.
pub(super) struct StorageKeyProbe;

impl Probe for StorageKeyProbe {
    fn dependency(&self) -> Dependency {
        Dependency::StorageKey
    }

    fn check(&mut self, requirements: &Arc<Requirements>) -> impl Future<Output = CheckOutcome> {
        let failure = requirements.read_error.clone();
        std::future::ready(CheckOutcome {
            blocked: BlockedTasks { cannot_decrypt: failure.is_some(), ..BlockedTasks::default() },
            failure,
            ..CheckOutcome::default()
        })
    }
}

pub(super) fn block_dependent_tasks(
    dependency: Dependency,
    reason: String,
    requirements: &Requirements,
) -> CheckOutcome {
    CheckOutcome::blocking_runs(reason, requirements.task_names_where(|task| task.dependencies.contains(&dependency)))
}

/// The inode of a file, and the time of its last change.
type FileVersion = (u64, i64, i64);

async fn file_version(path: &Path) -> Option<FileVersion> {
    let path = path.to_owned();
    let metadata = runtime::spawn_blocking(move || std::fs::metadata(path)).await.ok()?;
    Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}
