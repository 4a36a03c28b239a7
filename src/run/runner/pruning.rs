//! Removes the provider releases that nothing on this agent needs any longer.
//!
//! - A task directory keeps the releases in its lock file, which its processes and its saved plan use. Once
//!   the task is prepared, they are symlinks to the provider store ([`duplicates`]).
//! - A release that a stored revision pins keeps one copy for a rollback: in the provider store if it is there, and
//!   otherwise in the task directory.
//! - A deleted task keeps its providers, because an operator may destroy its resources by hand. Once they are destroyed
//!   or its state is deleted, its directory is abandoned and keeps none.
//! - The directory of a task that was planned but never created is abandoned after a while ([`recent_runs`]).
//!
//! This agent learns of new revisions with a delay, so a release is removed only if two consecutive passes agree.

mod duplicates;
mod recent_runs;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_base::{clock, runtime};
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::TaskSpec;
use quorate_core::records::WORKSPACE;
use quorate_core::registry::TaskRegistry;
use quorate_core::task::{StartAttempt, TaskName};
use quorate_terraform::binary::Kind;
use quorate_terraform::directory::real_path;
use quorate_terraform::revision::releases::{self, Releases};
use quorate_terraform::revision::{ProviderStore, TerraformCli, remove_all};
use quorate_terraform::steps::PLAN_FILE;
use tokio::sync::OwnedMutexGuard;
use tracing::{debug, info};

use self::duplicates::Deduplicator;
pub(super) use self::recent_runs::RecentRuns;
use super::Runner;
use super::run_user::RunUser;
use super::standby::PreparedRevision;

/// The interval between passes. It grows with the number of tasks.
const PERIOD: Duration = Duration::from_secs(10);
const PERIOD_PER_TASK: Duration = Duration::from_millis(200);

/// The tasks that install providers in one data directory. Usually there is one.
#[derive(Debug, Clone, Default)]
struct Usage {
    /// The task directories.
    dirs: BTreeSet<PathBuf>,
    cli: TerraformCli,
    /// The prepared revisions whose providers the next runs will use.
    prepared: Vec<Arc<PreparedRevision>>,
    /// The pinned releases that the provider store does not have.
    retained: Releases,
    is_abandoned: bool,
}

impl Usage {
    /// Locks the directories, or gives up after a while. Waiting in line gets a turn between the runs of a task that is
    /// always busy.
    async fn lock(&self, runner: &Runner) -> Option<Vec<OwnedMutexGuard<()>>> {
        let locks = self.dirs.iter().map(|dir| runner.terraform.directories.lock(dir));
        tokio::time::timeout(PERIOD, futures_util::future::join_all(locks)).await.ok()
    }

    /// Returns the installed releases that can be removed, or none if a lock file is unreadable.
    fn unneeded(&self) -> Releases {
        let mut unneeded = self.dirs.first().map_or_default(|dir| releases::installed(dir, &self.cli));
        for dir in self.dirs.iter().filter(|_| !self.is_abandoned) {
            let Ok(locked) = releases::locked(dir) else { return Releases::new() };
            unneeded.retain(|release| !locked.contains(release) && !self.retained.contains(release));
        }
        unneeded
    }

    /// Removes those of `candidates` that are still unneeded. The caller must have locked the directories.
    fn remove(&self, candidates: &Releases) {
        let Some(dir) = self.dirs.first() else { return };
        for release in self.unneeded().intersection(candidates) {
            let path = dir.join(&self.cli.data_dir).join("providers").join(release);
            log_removal(&path, releases::remove(dir, &self.cli, release));
        }
    }
}

/// What a pass needs to know about the tasks.
struct Tasks {
    registry: TaskRegistry,
    /// The deleted tasks whose resources were destroyed.
    destroyed: BTreeSet<TaskName>,
    /// The tasks that ran on this agent and are not stored.
    unstored: Vec<Arc<TaskSpec>>,
    /// The directories in which runs are executing.
    active_dirs: Vec<PathBuf>,
}

impl Tasks {
    /// Returns `None` until the agent has loaded the tasks.
    async fn read(runner: &Runner) -> Option<Self> {
        let revisions = &runner.terraform.revisions;
        let (registry, mut destroyed) = (revisions.module_reader.registry()?, BTreeSet::new());
        let deleted: Vec<TaskName> = registry.removed_task_revisions().map(|it| it.spec.name.clone()).collect();
        for task in deleted {
            let record = revisions.replica.get(&WORKSPACE.register.key(&task)).await.ok().flatten();
            if record.and_then(|bytes| WORKSPACE.decode(&bytes)).is_some_and(|workspace| workspace.is_destroyed()) {
                destroyed.insert(task);
            }
        }
        let recent_runs = &runner.terraform.recent_runs;
        let unstored = recent_runs.lock().await.unstored(|task| is_stored(&registry, task), clock::now().mono);
        Some(Self { registry, destroyed, unstored, active_dirs: runner.terraform.directories.in_use().await })
    }
}

/// Whether the cluster or this agent's files have a task, even a deleted one.
fn is_stored(registry: &TaskRegistry, task: &str) -> bool {
    registry.stored_tasks().contains_key(task) || registry.local_config().spec(task).is_some()
}

/// Records a run that may install providers in its task directory.
pub(super) async fn record_run(runner: &Runner, start: &StartAttempt) {
    if start.spec.module().is_none() {
        return;
    }
    let mut recent_runs = runner.terraform.recent_runs.lock().await;
    if runner.terraform.revisions.module_reader.registry().is_some_and(|registry| registry.has(&start.task)) {
        recent_runs.record_stored(&start.spec);
    } else {
        recent_runs.record_new(&start.spec, start.kind.applies(), clock::now().mono);
    }
}

/// What one pass found.
#[derive(Debug, Clone, Default)]
struct Pass {
    /// The usage and the unneeded releases of each data directory.
    data_dirs: BTreeMap<PathBuf, (Usage, Releases)>,
    /// The unneeded mirrors of the provider store.
    mirrors: Vec<PathBuf>,
}

impl Pass {
    /// Finds what is unneeded now. Blocks on disk I/O.
    fn next(&self, runner: &Runner, tasks: &Tasks) -> Self {
        let (mut usages, mut needed) = read_usages(runner, tasks);
        // An agent with a new data directory knows no tasks until it has caught up.
        if usages.is_empty() && self.data_dirs.is_empty() && self.mirrors.is_empty() {
            return Self::default();
        }
        for (data_dir, (usage, unneeded)) in &self.data_dirs {
            if !usage.is_abandoned || !unneeded.is_empty() {
                usages.entry(data_dir.clone()).or_insert_with(|| Usage {
                    is_abandoned: true,
                    prepared: Vec::new(),
                    ..usage.clone()
                });
            }
        }
        needed.extend(tasks.active_dirs.iter().flat_map(|dir| releases::locked(dir).unwrap_or_default()));
        let with_unneeded = |(data_dir, mut usage): (PathBuf, Usage)| {
            // A task that is not stored yet may have taken the directory over.
            usage.is_abandoned &=
                !usage.dirs.iter().any(|dir| tasks.active_dirs.contains(dir) || dir.join(PLAN_FILE).exists());
            let unneeded = usage.unneeded();
            (data_dir, (usage, unneeded))
        };
        Self {
            data_dirs: usages.into_iter().map(with_unneeded).collect_map(),
            mirrors: ProviderStore::unneeded_mirrors(&runner.terraform.standby_dir, &needed),
        }
    }

    /// Removes what both passes found. A directory with a run is left for a later pass.
    async fn remove(&self, previous: &Self, runner: &Runner) {
        for (data_dir, (usage, unneeded)) in &self.data_dirs {
            let candidates = previous.data_dirs.get(data_dir).map_or_default(|(_, before)| before & unneeded);
            if candidates.is_empty() {
                continue;
            }
            if let Some(_locks) = usage.lock(runner).await {
                let usage = usage.clone();
                runtime::spawn_blocking(move || usage.remove(&candidates)).await;
            }
        }
        for mirror in self.mirrors.iter().filter(|mirror| previous.mirrors.contains(mirror)) {
            let mirror = mirror.clone();
            runtime::spawn_blocking(move || log_removal(&mirror, remove_all(&mirror))).await;
        }
    }
}

/// Removes unneeded providers periodically, until the agent shuts down.
pub async fn prune_providers(runner: Weak<Runner>) {
    let (mut previous, mut deduplicator) = (Pass::default(), Deduplicator::default());
    loop {
        let task_count = u32::try_from(previous.data_dirs.len()).unwrap_or(u32::MAX);
        tokio::time::sleep(PERIOD.max(PERIOD_PER_TASK * task_count)).await;
        let Some(runner) = runner.upgrade() else { return };
        let Some(tasks) = Tasks::read(&runner).await else { continue };
        let (last, reader) = (previous.clone(), runner.clone());
        let pass = runtime::spawn_blocking(move || last.next(&reader, &tasks)).await;
        pass.remove(&previous, &runner).await;
        deduplicator.run(&pass, &runner).await;
        previous = pass;
    }
}

/// Returns the usage of each data directory, and the releases that the provider store must keep.
fn read_usages(runner: &Runner, tasks: &Tasks) -> (BTreeMap<PathBuf, Usage>, Releases) {
    let Tasks { registry, destroyed, unstored, .. } = tasks;
    let locate = |spec: &TaskSpec| {
        (
            real_path(&spec.working_dir),
            TerraformCli::new(Kind::Terraform, &Vec::from_iter(runner.templates(spec).run_env)),
        )
    };
    let (mut usages, mut needed) = (BTreeMap::<PathBuf, Usage>::new(), Releases::new());
    for (name, task) in registry.stored_tasks() {
        let modules = task.revisions.iter().filter_map(|revision| revision.module.as_ref());
        let pinned = modules.flat_map(|module| releases::pinned(&module.providers)).collect_set();
        let current = task.current().and_then(|revision| revision.module.as_ref());
        let prepared = runner.terraform.revisions.prepared.get(name);
        let prepared = prepared.filter(|it| current.is_some_and(|module| module.providers == it.revision.providers));
        // A rollback may return to an earlier directory, and a rejected revision does not replace the current one.
        let revisions = task.revisions.iter().filter(|revision| revision.spec.module().is_some());
        let by_location = revisions.map(|it| ((&it.spec.working_dir, it.rejection.is_some()), it)).collect_map();
        for spec in by_location.values().map(|revision| registry.spec_of(revision)) {
            let (dir, cli) = locate(&spec);
            let account = spec.run.run_as.as_ref().and_then(|run_as| RunUser::find(run_as).ok());
            let store = ProviderStore::new(&runner.terraform.standby_dir, account.map(|it| it.user.uid));
            let unused = Usage { cli, is_abandoned: true, ..Usage::default() };
            let usage = usages.entry(dir.join(&unused.cli.data_dir)).or_insert(unused);
            if !destroyed.contains(name) {
                usage.is_abandoned = false;
                usage.retained.extend(pinned.iter().filter(|release| !store.has(release)).cloned());
                needed.extend(&pinned | &releases::locked(&dir).unwrap_or_default());
                usage.prepared.extend(prepared.clone());
            }
            usage.dirs.insert(dir);
        }
    }
    for (dir, cli) in unstored.iter().map(|spec| locate(spec)) {
        usages.entry(dir.join(&cli.data_dir)).or_insert(Usage { cli, ..Usage::default() }).dirs.insert(dir);
    }
    (usages, needed)
}

fn log_removal(path: &Path, result: io::Result<()>) {
    match result {
        Ok(()) => info!(path = %path.display(), "removed an unused provider release"),
        Err(error) => debug!(path = %path.display(), %error, "failed to remove an unused provider release"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn locked_and_retained_releases_stay_and_a_plugin_cache_is_never_touched() {
        let (dir, cache) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let release = |version: u8| format!("example.com/acme/fw/{version}.0.0");
        fs::write(cache.path().join("terraform-provider-fw"), "").unwrap();
        for version in 1..=4 {
            let installed = dir.path().join(".terraform/providers").join(release(version));
            fs::create_dir_all(&installed).unwrap();
            std::os::unix::fs::symlink(cache.path(), installed.join("linux_amd64")).unwrap();
        }
        let lock = |version: u8| {
            let text = format!("provider \"example.com/acme/fw\" {{\n  version = \"{version}.0.0\"\n}}\n");
            fs::write(dir.path().join(".terraform.lock.hcl"), text).unwrap();
        };
        let usage = Usage { dirs: [dir.path().to_owned()].into(), retained: [release(3)].into(), ..Usage::default() };
        lock(4);
        let candidates = usage.unneeded();
        assert_eq!(candidates, [1, 2].map(release).into());
        // A run selects one of them before the removal.
        lock(2);
        usage.remove(&candidates);
        assert_eq!(releases::installed(dir.path(), &usage.cli), [2, 3, 4].map(release).into());
        assert!(cache.path().join("terraform-provider-fw").exists());
    }
}
