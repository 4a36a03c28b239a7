//! The drivers that read an agent's configuration files and give each run its revision. A local module is modeled as a
//! number on disk. It calls a remote module whose number increases over time.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::coordinator::{ChangeError, ChangeResponse, ReloadedFiles, Request, local_process};
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::records::tasks::{self, StoredTasks};
use quorate_core::records::{REVISION_CONTENT, Register, Values};
use quorate_core::registry::{self, FilesReport, ModuleScan, ModuleScanRequest, ModuleScans, TaskRevision};
use quorate_core::revision::{Digest, Layer, Package, PackedModule, RevisionAssignment, RevisionContent};
use quorate_core::rules::Rule;
use quorate_core::task::{Outcome, RunId, StartAttempt};

use super::runs::Setup;
use super::scenario::{self, MS, SECOND};
use super::world::{ProcessId, World};

/// The revision of one attempt.
#[derive(Debug, Clone)]
pub(super) struct PinnedRevision {
    pub(super) assignment: RevisionAssignment,
    pub(super) revision: Arc<TaskRevision>,
}

/// Whether `terraform validate` accepts the local module with this number.
pub(super) fn is_valid(module: u64) -> bool {
    module % 10 != 9
}

/// Packs a local module. `path` is its directory on an agent.
pub(super) fn pack(task: &str, path: Option<String>, module: u64) -> PackedModule {
    let digest = Digest::of(&module);
    PackedModule {
        packages: [(task.to_owned(), Package { digest, is_stored: true, path, ..Package::default() })].into(),
        content: RevisionContent {
            packages: [(task.to_owned(), module.to_le_bytes().into())].into(),
            ..RevisionContent::default()
        },
        file_hashes: [("main.tf".to_owned(), digest)].into(),
        module_hash: Some((digest, digest)),
    }
}

fn module_number(content: &RevisionContent, key: &str) -> Option<u64> {
    Some(u64::from_le_bytes(content.packages.get(key)?[..].try_into().unwrap()))
}

impl World {
    /// Reads the local modules, as `LocalModuleReader::read` does.
    pub(super) fn read_modules(&self, host: usize, requests: Vec<ModuleScanRequest>) -> ModuleScans {
        let on_disk = scenario::files(&self.scenario, self.module, &self.hosts[host]);
        let scan_module = |request: ModuleScanRequest| {
            let ModuleScanRequest { spec, paths, task, .. } = &request;
            let module = if spec.name == scenario::SITE { self.hosts[host].site.module } else { 0 };
            let mut packed = pack(&spec.name, paths.get(spec.name.as_str()).cloned(), module);
            packed.module_hash.take_if(|_| self.setup == Setup::ReadsOutside && spec.name == scenario::REVIEWED);
            let mut scan = ModuleScan { paths: paths.clone(), ..ModuleScan::default() };
            scan.digests.insert(spec.name.to_string(), Digest::of(&module));
            scan.packed = scan.differs_from(task).then(|| packed.into());
            request
                .check_config(&mut scan, || self.rules.is_enabled(Rule::FilesAreReadTogether).then_some(&on_disk[..]));
            (request.spec.name, scan)
        };
        requests.into_iter().map(scan_module).collect()
    }

    /// Returns the values of these registers from an agent's disk.
    fn local_values(&self, life: ProcessId, kinds: &[Register]) -> Values {
        let all = self.hosts[life.host].process.iter().flat_map(|process| process.cluster.registers());
        let matching = all.filter(|(key, _)| kinds.iter().any(|kind| kind.matches_key(key)));
        matching.filter_map(|(key, (_, value))| Some((key.clone(), self.load(life, value.clone()?)?))).collect()
    }

    /// Returns an agent's stored tasks, combined with its configuration files.
    pub(super) fn stored_registry(&mut self, life: ProcessId) -> registry::TaskRegistry {
        let stored = StoredTasks::read(&self.local_values(life, tasks::REGISTERS), &mut BTreeMap::new());
        stored.registry(self.process(life).unwrap().coordinator.registry())
    }

    /// Reloads an agent's configuration files.
    pub(super) fn reload(&mut self, host: usize) {
        let Some(life) = self.life_of(host) else { return };
        self.deliver_after(life, 0, move |world| {
            let files = scenario::files(&world.scenario, world.module, &world.hosts[host]);
            let mut registry = world.process(life).unwrap().coordinator.registry().clone();
            registry.set_local_specs(files.clone());
            let request = Request::Reload(Box::new(ReloadedFiles {
                specs: files,
                module_scans: world.read_modules(host, registry.scan_requests()),
                blocks: super::devices::blocks(),
                machine: registry.local_config().machine().clone(),
            }));
            let requested_at = world.now;
            let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| match result {
                Ok(ChangeResponse::Reloaded(difference)) => world.record_reload(&difference, requested_at),
                _ => world.deliver_after(life, 0, move |world| world.report_files(life)),
            };
            world.request(life, request, Box::new(then));
        });
    }

    pub(super) fn report_files_periodically(&mut self, life: ProcessId) {
        self.report_files(life);
        self.check_leader_modules(life);
        self.deliver_after(life, 900 * MS, move |world| world.report_files_periodically(life));
    }

    /// Simulates `Files::compare_as_leader`.
    fn check_leader_modules(&mut self, life: ProcessId) {
        let coordinator = &self.process(life).unwrap().coordinator;
        if coordinator.snapshot().is_some() {
            let requests = coordinator.registry().scan_requests();
            let scans = self.read_modules(life.host, requests);
            self.with_coordinator(life, |coordinator, time| coordinator.handle_modules_read(&scans, time));
        }
    }

    /// Simulates `Files::compare_as_follower`.
    fn report_files(&mut self, life: ProcessId) {
        let leader = self.known_leader(life).filter(|leader| *leader != life);
        if leader.is_none()
            || self.hosts[life.host].lacks_key
            || self.process(life).unwrap().coordinator.leadership().is_stopping()
        {
            return;
        }
        let (mut registry, agent) = (self.stored_registry(life), self.hosts[life.host].id.to_string());
        registry.cache_module_scans(self.read_modules(life.host, registry.scan_requests()));
        let (instance, generation) = local_process(self.process(life).unwrap().cluster.view());
        let report =
            FilesReport { instance, sequence: (generation, self.number()), ..registry.compare_files(&agent).report };
        self.call_leader(
            life,
            leader,
            Call::ReportFiles { report: serde_json::to_vec(&report).unwrap() },
            Box::new(|_, _| {}),
        );
    }

    /// Pins an attempt's revision, as `RunRevisions::pin` does. `Err` holds the attempt's outcome.
    pub(super) fn pin(&mut self, life: ProcessId, start: &StartAttempt) -> Result<(), Outcome> {
        let (from, run, no_leader) =
            (self.executor_process(life), start.run, || Outcome::Interrupted("no leader answers".to_owned()));
        let leader =
            self.leader_of(life, run).filter(|it| self.is_connected(life.host, it.host)).ok_or_else(no_leader)?;
        let takes_edits = quorate_core::attempt::picks_up_edits(start);
        let process = self.process(leader).filter(|process| process.queued_while_stopped.is_none());
        let reads =
            process.and_then(|it| it.coordinator.required_reads(&from, run, takes_edits)).ok_or_else(no_leader)?;
        let scan = self.read_modules(leader.host, reads.module.into_iter().collect()).into_values().next();
        let mut assigned = Err(Reply::NotLeader);
        self.with_coordinator(leader, |coordinator, time| {
            assigned = coordinator.assign_revision(&from, run, scan, time);
        });
        let (assignment, revision) = match assigned {
            Ok(assigned) => assigned,
            Err(Reply::Done) => return Ok(()),
            Err(Reply::Postponed(reason)) => return Err(Outcome::Interrupted(reason)),
            Err(other) => return Err(Outcome::Failure(format!("{other:?}"))),
        };
        let (attempt, pinned) =
            (self.process(life).unwrap().attempts.get_mut(&run).unwrap(), PinnedRevision { assignment, revision });
        attempt.start.spec = registry::pin_to_snapshot(&start.spec, pinned.assignment.module().unwrap(), None).0.into();
        attempt.pinned = Some(pinned);
        Ok(())
    }

    /// Simulates `init`, `validate` and `RunRevision::verify_or_store`, then starts the attempt's process.
    pub(super) fn resolve_revision(
        &mut self,
        life: ProcessId,
        start: StartAttempt,
        PinnedRevision { assignment, revision }: PinnedRevision,
    ) {
        let (run, remote) = (start.run, format!("{}.remote", start.task));
        let Some(mut content) = self.content(life, run, &revision) else {
            return self.end_attempt(
                life,
                run,
                Outcome::Interrupted("the files of the revision are missing".to_owned()),
            );
        };
        let Some(local) = module_number(&content, &start.task) else {
            return self.fail("whole revision", format!("{run} has no module: {revision:?}"));
        };
        let pin = module_number(&content, &remote).unwrap_or(self.now / SECOND);
        let Some(mut draft) = assignment.draft.clone() else {
            self.check_revision(&start, &revision, (local, pin), true);
            return self.spawn_with_revision(life, run);
        };
        if !is_valid(local) {
            self.stats.count("invalid modules");
            return self.end_attempt(life, run, Outcome::Failure("the module is not valid".to_owned()));
        }
        draft
            .packages
            .insert(remote.clone(), Package { digest: Digest::of(&pin), is_stored: true, ..Package::default() });
        content.packages.insert(remote, pin.to_le_bytes().into());
        let module = assignment.validated(draft);
        let call = Call::StoreRevision {
            from: self.executor_process(life),
            run,
            base: None,
            revision: serde_json::to_vec(&module).unwrap(),
            content: REVISION_CONTENT.put("", &content).value.unwrap(),
        };
        let then = move |world: &mut Self, reply| {
            if reply != Some(Reply::Done) {
                return world.end_attempt(
                    life,
                    run,
                    Outcome::Interrupted(format!("the revision is not stored: {reply:?}")),
                );
            }
            world.check_revision(&start, &revision, (local, pin), assignment.is_persisted);
            let pinned = world.process(life).unwrap().attempts.get_mut(&run).unwrap().pinned.as_mut().unwrap();
            pinned.assignment.complete(module);
            world.spawn_with_revision(life, run);
        };
        if assignment.is_persisted {
            self.call_for_run(life, run, call, Box::new(then));
        } else {
            then(self, Some(Reply::Done));
        }
    }

    /// Reads a revision's files from the leader's registers.
    fn content(&mut self, life: ProcessId, run: RunId, revision: &TaskRevision) -> Option<RevisionContent> {
        let leader = self.leader_of(life, run)?;
        let values = self.local_values(leader, &[REVISION_CONTENT.register]);
        let layer =
            |it: &Layer| it.pending_content.as_deref().cloned().or_else(|| REVISION_CONTENT.get(&values, &it.key));
        Some(revision.content(revision.layers.iter().map(layer).collect::<Option<Vec<_>>>()?))
    }
}
