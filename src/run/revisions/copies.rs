//! Hashes and archives the local module directories on this agent's disk.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::View;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::local_process;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::delegation::calls::Reply;
use quorate_core::registry::{ModuleScan, ModuleScanRequest, ModuleScans, TaskRegistry, plain_variables};
use quorate_core::revision::{
    Digest, ModuleSnapshot, Package, PackedModule, RevisionCause, RevisionContent, RevisionOrigin,
};
use quorate_core::task::TaskName;
use quorate_proto::codec;
use quorate_terraform::fingerprint;
use quorate_terraform::revision::{Installation, LocalModules, PackageDigests, TerraformCli};
use serde::{Deserialize, Serialize};
use tracing::warn;

/// How long an edited module must remain unchanged before a run uses it. The number of waits is limited.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
const QUIET_WAITS_MAX: u32 = 3;

/// An agent's report on whether its local files and Terraform version match what the cluster stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalFilesReport {
    /// The tasks whose module, variables or version constraints differ from their revision.
    pub differing: Vec<String>,
    /// The name and version of the agent's Terraform binary, if it has been looked up.
    pub terraform: Option<String>,
    /// The tasks whose stored state was written by a newer Terraform version.
    pub too_old_for: Vec<String>,
}

/// Reads the configuration files without applying them. Implemented by the crate that reads those files.
pub trait ConfigOnDisk: std::fmt::Debug + Send + Sync {
    /// Returns the tasks currently defined on disk, or `None` if the configuration files are missing. Blocks on disk
    /// I/O.
    fn tasks(&self) -> Option<Vec<TaskSpec>>;
}

/// Hashes and archives the local modules of tasks. Methods with a task argument perform blocking disk I/O.
#[derive(Debug)]
pub struct LocalModuleReader {
    pub(crate) sources: Arc<LocalModules>,
    config: Option<Arc<dyn ConfigOnDisk>>,
    /// The last known task registry. `None` just after startup, when it is too early to treat a task as missing.
    registry: Mutex<Option<TaskRegistry>>,
    /// For each module that the cluster does not store, the last file hashes that matched the loaded configuration.
    unstored_scans: Mutex<ModuleScans>,
}

/// Caches results by directory while a batch of modules is read, because many tasks may share a module.
#[derive(Default)]
struct ScanCache {
    digests: BTreeMap<String, Option<PackageDigests>>,
    /// The modules without nested local packages.
    packed: BTreeMap<String, PackedModule>,
}

impl LocalModuleReader {
    /// Creates a reader for the module directories on this agent's disk.
    pub fn new(sources: LocalModules, config: Option<Arc<dyn ConfigOnDisk>>) -> Self {
        Self { sources: sources.into(), config, registry: Mutex::default(), unstored_scans: Mutex::default() }
    }

    /// Reads local modules on a blocking thread. With `should_pack`, also packs the files of modules that may become a
    /// new revision.
    pub async fn read(self: &Arc<Self>, mut requests: Vec<ModuleScanRequest>, should_pack: bool) -> ModuleScans {
        if requests.is_empty() {
            return ModuleScans::new();
        }
        let this = self.clone();
        let read = move || {
            let mut cache = ScanCache::default();
            let mut scans: Vec<_> = requests.iter().map(|it| this.scan_module(it, should_pack, &mut cache)).collect();
            // The configuration is read last, so that it is at least as new as each module.
            let tasks_on_disk = OnceCell::new();
            for (request, scan) in requests.iter_mut().zip(&mut scans) {
                this.check_config(request, scan, || {
                    tasks_on_disk.get_or_init(|| this.config.as_ref()?.tasks()).as_deref()
                });
            }
            requests.into_iter().map(|it| it.spec.name).zip(scans).collect_map()
        };
        runtime::spawn_blocking(read).await
    }

    /// Reads the module for a run. A very recent edit may be the first file of a commit that is still being copied, so
    /// the module is then read again after [`QUIET_PERIOD`].
    pub async fn read_for_run(self: &Arc<Self>, request: ModuleScanRequest, should_pack: bool) -> Option<ModuleScan> {
        let mut previous_digests = request.last_scan.digests.clone();
        let mut waits = 0;
        loop {
            let scan = self.read(vec![request.clone()], should_pack).await.into_values().next()?;
            if previous_digests.is_empty()
                || scan.digests == previous_digests
                || scan.needs_reload
                || waits == QUIET_WAITS_MAX
            {
                return Some(scan);
            }
            let sources = self.sources.clone();
            let paths = scan.paths.clone();
            let age = move || paths.values().filter_map(|path| sources.unchanged_for(path)).min();
            let age = runtime::spawn_blocking(age).await.unwrap_or_default();
            let Some(remaining) = QUIET_PERIOD.checked_sub(age) else { return Some(scan) };
            tokio::time::sleep(remaining).await;
            previous_digests = scan.digests;
            waits += 1;
        }
    }

    /// Checks whether the module files on disk match the loaded configuration, or need a reload. If the cluster does
    /// not store the module, a new leader compares with the last matching files that it read as a follower.
    fn check_config<'a>(
        &self,
        request: &mut ModuleScanRequest,
        scan: &mut ModuleScan,
        tasks_on_disk: impl FnOnce() -> Option<&'a [TaskSpec]>,
    ) {
        let name = request.spec.name.clone();
        if request.stored_packages(&name).next().is_some() {
            return request.check_config(scan, tasks_on_disk);
        }
        let mut unstored_scans = self.unstored_scans.lock();
        if request.last_scan.digests.is_empty()
            && let Some(last_scan) = unstored_scans.get(&name).filter(|last_scan| last_scan.config == request.config)
        {
            request.last_scan.clone_from(last_scan);
        }
        // A change to a non-code file such as a README should not make the task wait for a reload.
        if scan.code_digests == request.last_scan.code_digests {
            request.last_scan.digests.clone_from(&scan.digests);
        }
        request.check_config(scan, tasks_on_disk);
        if !scan.needs_reload {
            unstored_scans.insert(name, ModuleScan { packed: None, ..scan.clone() });
        }
    }

    /// Hashes a task's local module files. With `should_pack`, also archives them if they differ from its revision.
    fn scan_module(&self, request: &ModuleScanRequest, should_pack: bool, cache: &mut ScanCache) -> ModuleScan {
        let mut scan = ModuleScan { paths: request.paths.clone(), ..ModuleScan::default() };
        for (key, path) in &request.paths {
            if let Some(digests) = *cache.digests.entry(path.clone()).or_insert_with(|| self.sources.digests(path)) {
                scan.digests.insert(key.clone(), self.stored_digest(request, key, digests.all_files));
                scan.code_digests.insert(key.clone(), digests.code);
            }
        }
        if should_pack && scan.differs_from(&request.task) {
            scan.packed = match &request.last_scan.packed {
                Some(last_packed) if request.last_scan.digests == scan.digests => Some(last_packed.clone()),
                _ => Some(self.pack_cached(&request.spec, &mut scan, cache).into()),
            };
        }
        scan
    }

    /// Returns the digest that the cluster has stored for a module package. This is the locally computed digest, unless
    /// release 0.2 hashed the files.
    fn stored_digest(&self, request: &ModuleScanRequest, key: &str, local_digest: Digest) -> Digest {
        let effective_digest = request.task.adopted_package_digest(key);
        let mut candidates =
            effective_digest.into_iter().chain(request.stored_packages(key).map(|package| package.digest));
        let is_legacy =
            |digest| !request.stored_packages(key).any(|package| package.has_modes && package.digest == digest);
        candidates
            .find(|digest| {
                *digest == local_digest || is_legacy(*digest) && self.matches_digest(&request.paths[key], *digest)
            })
            .unwrap_or(local_digest)
    }

    fn matches_digest(&self, path: &str, digest: Digest) -> bool {
        self.sources.matches(path, &Package { digest, ..Package::default() })
    }

    /// Archives a module, reusing the result for tasks that share its directory.
    fn pack_cached(&self, spec: &TaskSpec, scan: &mut ModuleScan, cache: &mut ScanCache) -> PackedModule {
        let is_single_package = scan.paths.keys().all(|key| spec.name == *key);
        let Some(source) = spec.module().filter(|_| is_single_package) else { return self.pack(spec, scan) };
        let mut packed = cache.packed.entry(source.to_owned()).or_insert_with(|| self.pack(spec, scan)).clone();
        packed.packages = packed.packages.into_values().map(|it| (spec.name.to_string(), it)).collect_map();
        packed.content.packages =
            packed.content.packages.into_values().map(|it| (spec.name.to_string(), it)).collect_map();
        packed
    }

    /// Archives a local module's files and updates its digests, because the files may have changed since they were
    /// hashed.
    fn pack(&self, spec: &TaskSpec, scan: &mut ModuleScan) -> PackedModule {
        let mut packed = PackedModule::default();
        for (key, scanned_digest) in std::mem::take(&mut scan.digests) {
            // The `run_as` user may control the path of a nested package.
            let (path, is_stored) = (&scan.paths[&key], spec.name == key || spec.run.run_as.is_none());
            let mut discarded = RevisionContent::default();
            match self.sources.pack(&key, path, if is_stored { &mut packed.content } else { &mut discarded }) {
                Ok(mut package) => {
                    package.is_stored &= is_stored;
                    scan.digests.insert(
                        key.clone(),
                        if scanned_digest == package.digest || self.matches_digest(path, scanned_digest) {
                            scanned_digest
                        } else {
                            package.digest
                        },
                    );
                    packed.packages.insert(key, package);
                }
                Err(error) => warn!(task = spec.name.as_str(), %error, "failed to read the module at {path}"),
            }
        }
        if let Some(path) = scan.paths.get(spec.name.as_str()) {
            packed.file_hashes = self.sources.list(path).unwrap_or_default();
        }
        PackedModule { module_hash: module_hash(spec), ..packed }
    }

    /// Captures what the task's last local run left in the task directory, if anything.
    pub(super) fn last_used(&self, spec: &TaskSpec, view: &View) -> Option<(ModuleSnapshot, RevisionContent)> {
        let definition = self.registry()?.local_config().machine().providers.definition(spec)?;
        let variables = plain_variables(spec);
        let (agent, instance, created_at) =
            (view.observer.to_string(), local_process(view).0, clock::wall().as_second());
        let mut revision = ModuleSnapshot {
            number: 1,
            definition: definition.clone(),
            variables: Digest::of(&variables),
            module_hash: module_hash(spec),
            origin: RevisionOrigin {
                agent,
                instance,
                epoch: view.epoch.0,
                at: created_at,
                cause: RevisionCause::First,
            },
            ..ModuleSnapshot::default()
        };
        let mut content = RevisionContent { variables, ..RevisionContent::default() };
        let (dir, task, runs_as_other_user) = (&spec.working_dir, spec.name.as_str(), spec.run.run_as.is_some());
        let installation = Installation {
            dir,
            task,
            definition: &definition,
            sources: &self.sources,
            runs_as_other_user,
            cli: &TerraformCli::default(),
        };
        installation.capture(&mut revision, &mut content).ok()?;
        revision.packages.contains_key(task).then_some((revision, content))
    }

    /// Updates the known tasks and their revisions.
    pub fn set_registry(&self, registry: TaskRegistry) {
        *self.registry.lock() = Some(registry);
    }

    /// Returns the last known task registry.
    pub(crate) fn registry(&self) -> Option<TaskRegistry> {
        self.registry.lock().clone()
    }

    /// Responds to a leader's request for the files that a task last ran with.
    pub(crate) fn last_run_files(&self, task: &TaskName, view: &View) -> Reply {
        let Some(registry) = self.registry() else {
            return Reply::Rejected("the agent has not loaded its tasks yet".to_owned());
        };
        let Some(spec) = registry.local_spec(task) else { return Reply::Revision(None, None) };
        let (revision, content) = self.last_used(&spec, view).unzip();
        Reply::Revision(
            revision.and_then(|it| serde_json::to_vec(&it).ok()),
            content.and_then(|it| codec::encode(&it).ok()),
        )
    }
}

fn module_hash(spec: &TaskSpec) -> Option<(Digest, Digest)> {
    let Work::Terraform(work) = &spec.work else { return None };
    fingerprint::hash_module(work).ok().map(Digest::halves)
}
