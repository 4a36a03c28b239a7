//! A module with a variable, whose files differ between agents. Operators edit, deploy, roll back and delete it.
//!
//! Invariants:
//!
//! - *whole revision*: a run applies one revision, submitted by one operator or from one agent's files.
//! - *stored revision*: whatever writes the state has a stored revision.
//! - *new revision*: files create a revision only after they change, and two competing deployments cannot both succeed.
//! - *lost revision*: an acknowledged revision stays until a later one replaces it.
//! - *new task*: a new task inherits nothing from a previous task with the same name.
//! - *pins*: a remote module is upgraded only at an operator's request.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::coordinator::{ChangeError, ChangeResponse, DeployOptions, Deployment, Request};
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::{ModuleInput, Work};
use quorate_core::registry::{ReloadDiff, Source, TaskRevision, plain_variables};
use quorate_core::revision::{Digest, RevisionCause};
use quorate_core::task::manual::{ManualRun, TerraformCommand};
use quorate_core::task::{RunKind, StartAttempt};

use super::checks::CheckFailure;
use super::files::{is_valid, pack};
use super::scenario::{self, MODULE, MS, RENAMED, SITE, Scenario};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

/// The first edition number that is submitted through the API.
pub(super) const SENT: u64 = 1_000;

/// The task's files on one machine. Edition 0 does not define the task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SiteFiles {
    pub(super) edition: u64,
    pub(super) module: u64,
}

impl SiteFiles {
    pub(super) fn of(edition: u64) -> Self {
        Self { edition, module: edition }
    }
}

#[derive(Debug, Default)]
pub(super) struct Site {
    /// Every set of files that was on a disk together, or that an operator submitted.
    submitted: BTreeSet<SiteFiles>,
    /// The file changes that have not created a revision yet.
    changes: Vec<SiteFiles>,
    /// The identity and number of each revision that a leader has published.
    published: BTreeSet<(String, u64)>,
    /// The latest acknowledged revision, and the time of the last request that may have replaced the task.
    acknowledged: u64,
    reset_at: SimTime,
    pub(super) applied: Option<SiteFiles>,
    /// The editions that an apply has started with.
    started: BTreeSet<String>,
    /// The remote module with which each workspace was applied.
    pins: BTreeMap<&'static str, u64>,
}

impl Site {
    /// Records a new machine's files, which the cluster treats as a change.
    pub(super) fn record_new_machine(&mut self, files: SiteFiles) {
        self.changes.push(files);
    }

    /// Resets expectations, because the task may be deleted or restored from a snapshot.
    pub(super) fn reset(&mut self, now: SimTime) {
        (self.acknowledged, self.reset_at) = (0, now);
        self.pins.clear();
    }
}

/// Returns a task whose condition, variable and description each identify the edition.
pub(super) fn task(edition: u64) -> TaskSpec {
    let mut spec = scenario::module(SITE, scenario::on_schedule(&format!("{} 0 1 1 * 2090", edition % 60)));
    let Work::Terraform(work) = &mut spec.work else { unreachable!() };
    work.variables.insert("edition".to_owned(), edition.to_string());
    TaskSpec { description: edition.to_string(), inputs: vec![ModuleInput::ConsulKv(scenario::key())], ..spec }
}

fn matches_files(revision: &TaskRevision, files: SiteFiles) -> bool {
    let digest = Some(Digest::of(&files.module));
    let has_module =
        revision.module.as_ref().is_none_or(|module| module.packages.get(SITE).map(|it| it.digest) == digest);
    has_module && revision.spec.description == files.edition.to_string()
}

impl World {
    /// Writes files to a machine's disk. The agent keeps its previous configuration until it reloads or restarts.
    pub(super) fn write_files(&mut self, host: usize, files: SiteFiles) {
        self.trace(|| format!("n{} gets {files:?}", host + 1));
        self.hosts[host].site = files;
        self.site.changes.push(files);
        self.site.submitted.insert(files);
    }

    pub(super) fn operate_site(&mut self) {
        if self.is_calm() {
            return;
        }
        self.after_random(900 * MS, Self::operate_site);
        let Some(life) = self.leader() else { return };
        let (caller, task, random_host) = (self.caller(life), SITE.into(), self.rng.index(self.hosts.len()));
        let files = SiteFiles::of([0, 1, 2, 2, 3, 3, 4, 9][self.rng.index(8)]);
        match self.rng.index(16) {
            n @ 0..=3 => {
                let host = if n < 2 { life.host } else { random_host };
                self.write_files(host, files);
                if n == 3 { self.kill(host, false) } else { self.reload(host) }
            }
            4..=5 => {
                for host in 0..self.hosts.len() {
                    self.after_random(400 * MS, move |world| {
                        world.write_files(host, files);
                        world.reload(host);
                    });
                }
            }
            n @ 6..=7 => {
                self.write_files(life.host, SiteFiles { module: 10 + files.module, ..self.hosts[life.host].site });
                let run =
                    ManualRun::Terraform(TerraformCommand::parse(&["import", "a.b", "c"].map(str::to_owned)).unwrap());
                // Some edits are noticed only later.
                if self.rng.percent(80) {
                    self.send_request(
                        life,
                        if n == 6 { Request::Run { caller, task } } else { Request::Manual { caller, task, run } },
                    );
                }
            }
            8..=9 => {
                let edition = SENT + self.number();
                self.deploy(life, edition);
            }
            10 => self.submit(life, Source::Rollback(None)),
            11 => self.submit(life, Source::Files),
            // A commit reaches all disks, and the agents load it much later, or only on request.
            13..=14 => {
                for host in 0..self.hosts.len() {
                    self.write_files(host, files);
                    if self.rng.percent(70) {
                        self.after_random(4_000 * MS, move |world| world.reload(host));
                    }
                }
                self.send_request(life, Request::Run { caller, task });
            }
            12 => self.send_request(life, Request::Delete { caller, task }),
            _ => self.send_request(life, Request::Run { caller, task }),
        }
    }

    pub(super) fn deploy(&mut self, life: ProcessId, edition: u64) {
        self.site.submitted.insert(SiteFiles::of(edition));
        let mut spec = task(edition);
        if self.scenario.name == Scenario::REVISIONS_PLACED.name
            || self.scenario.speculates() && edition.is_multiple_of(2)
        {
            spec.run.run_on.ids.extend([self.hosts[2].id.to_string()]);
        }
        self.submit(life, Source::Uploaded { spec: spec.into(), module: Some(pack(SITE, None, edition).into()) });
    }

    /// Deploys a revision, as a pipeline or as an operator who takes time to review the plan.
    pub(super) fn submit(&mut self, life: ProcessId, source: Source) {
        self.speculate(life, SITE, source.clone());
        let auto_approve = self.is_calm() || self.rng.percent(50);
        let requested_at = self.now;
        let loaded_edition = self.loaded_edition(life);
        let sent = if let Source::Uploaded { spec, .. } = &source { Some(plain_variables(spec)) } else { None };
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            let Ok(ChangeResponse::Deployment(planned)) = result else { return };
            if sent.is_some_and(|sent| sent != plain_variables(&planned.new_revision.spec)) {
                world.fail(
                    "new task",
                    format!("the plan is for other variables than those sent: {:?}", planned.new_revision),
                );
            }
            if auto_approve {
                return world.check_deployment(&planned, &planned, requested_at);
            }
            let exists = world.process(life).is_some_and(|it| it.coordinator.registry().has(SITE));
            world.stats.add("tasks created during their plan", (exists && planned.old_revision.is_none()).into());
            let delay = world.rng.range(0, 900 * MS);
            world.deliver_after(life, delay, move |world| world.confirm(life, planned, loaded_edition));
        };
        let options = DeployOptions { auto_approve, ..DeployOptions::default() };
        let request = Request::PlanRevision { caller: self.caller(life), task: SITE.into(), source, options };
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
    }

    /// Returns the edition of the task block that this agent last loaded.
    fn loaded_edition(&mut self, life: ProcessId) -> Option<u64> {
        self.process(life)?.coordinator.registry().local_config().spec(SITE)?.description.parse().ok()
    }

    fn confirm(&mut self, life: ProcessId, planned: Deployment, edition_at_plan: Option<u64>) {
        let is_reloaded = self.loaded_edition(life).zip(edition_at_plan).is_some_and(|(now, before)| now != before);
        let request = Request::SubmitRevision { caller: self.caller(life), task: SITE.into(), plan_id: planned.id };
        let requested_at = self.now;
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if let Ok(ChangeResponse::Deployment(done)) = result {
                world.stats.add("deployments confirmed after a reload", is_reloaded.into());
                world.check_deployment(&planned, &done, requested_at);
            }
        };
        self.request(life, request, Box::new(then));
    }

    /// Compares the response to a deployment with its plan, and with what has run.
    fn check_deployment(&mut self, planned: &Deployment, done: &Deployment, requested_at: SimTime) {
        self.stats.count("deployments");
        let [seen, replaced] = [planned, done].map(|it| it.old_revision.as_ref().map(|from| from.number));
        if seen != replaced || done.new_revision.digest() != planned.new_revision.digest() {
            self.fail("new revision", format!("a revision that was planned on {seen:?} replaces {replaced:?}"));
        }
        if done.outcome.has_run() {
            if !self.site.started.contains(&done.new_revision.spec.description) {
                self.fail(
                    "deployed plan",
                    format!("revision {} is called applied, and no run had it", done.new_revision.number),
                );
            }
            self.check_applied_plan(planned, done.ticket);
        }
        self.acknowledge(done.new_revision.number, requested_at);
    }

    pub(super) fn record_reload(&mut self, difference: &ReloadDiff, requested_at: SimTime) {
        self.acknowledge(difference.revisions.get(SITE).copied().unwrap_or_default(), requested_at);
    }

    fn acknowledge(&mut self, number: u64, requested_at: SimTime) {
        if requested_at > self.site.reset_at {
            self.site.acknowledged = self.site.acknowledged.max(number);
        }
    }

    /// Checks the task's revisions after this process's coordinator handles an input.
    pub(super) fn check_site(&mut self, life: ProcessId) {
        let (is_current, now) = (self.leader() == Some(life), self.now);
        let coordinator = &self.process(life).unwrap().coordinator;
        let (snapshot, registry) = (coordinator.snapshot(), coordinator.registry());
        let task = snapshot.and_then(|snapshot| snapshot.revisions.get(SITE).cloned()).unwrap_or_default();
        // A leader can delete the task before it publishes anything.
        let is_gone =
            !registry.has(SITE) && (snapshot.is_some() || is_current && !registry.entry(SITE).revisions.is_empty());
        if is_gone {
            if snapshot.is_none() && self.site.acknowledged > 0 {
                self.stats.count("deletions in a first write");
            }
            (self.site.acknowledged, self.site.reset_at) = (0, now);
        }
        let Some(newest) = task.latest().filter(|_| is_current) else { return };
        if newest.number < self.site.acknowledged {
            self.fail("lost revision", format!("revision {} follows {}", newest.number, self.site.acknowledged));
        }
        if !self.site.published.insert((task.record.id.to_string(), newest.number))
            || !newest.author.starts_with("files")
        {
            return;
        }
        self.stats.count("revisions of files");
        match self.site.changes.iter().position(|files| matches_files(newest, *files)) {
            Some(index) => drop(self.site.changes.remove(index)),
            // A restore creates the tasks that are missing from its snapshot.
            None if newest.cause == RevisionCause::First && self.scenario.restores() => {}
            None => self.fail("new revision", format!("nobody has changed the files that make {newest:?}")),
        }
    }

    /// Checks the revision of an attempt with a valid module. `module` and `pin` identify the local and remote modules.
    pub(super) fn check_revision(
        &mut self,
        start: &StartAttempt,
        revision: &TaskRevision,
        (module, pin): (u64, u64),
        is_stored: bool,
    ) {
        if start.writes_state() && !is_stored {
            self.fail("stored revision", format!("{} writes the state with a revision that is not stored", start.run));
        }
        let keeps_pins = [MODULE, RENAMED].contains(&start.task.as_str()) && !self.scenario.restores();
        if keeps_pins && start.kind.applies() && *self.site.pins.entry(MODULE).or_insert(pin) != pin {
            self.fail("pins", format!("{} applies a remote module that nobody has confirmed", start.run));
        }
        if start.task == scenario::LAB {
            self.check_lab_revision(start, revision);
        }
        if start.task != SITE {
            return;
        }
        let files = SiteFiles { edition: start.spec.description.parse().unwrap(), module };
        let expected = task(files.edition);
        if (&expected.condition, &expected.work) != (&start.spec.condition, &start.spec.work)
            || !self.site.submitted.contains(&files)
        {
            self.fail("whole revision", format!("nobody has submitted {files:?} with {:?}", start.spec));
        }
        if start.kind == RunKind::Apply {
            self.site.applied = Some(files);
            self.site.started.insert(revision.spec.description.clone());
        }
    }

    /// Checks that the task has applied its revision if the leader reports it as in sync.
    pub(super) fn check_site_outcome(&mut self, leader: ProcessId) -> Result<(), CheckFailure> {
        let snapshot = self.process(leader).unwrap().snapshot.clone().unwrap_or_default();
        let is_in_sync = snapshot.tasks.iter().any(|task| task.name == SITE && task.out_of_sync.is_none());
        match snapshot.revisions.get(SITE).and_then(|task| task.desired()) {
            Some(wanted) if is_in_sync && !self.site.applied.is_some_and(|files| matches_files(wanted, files)) => {
                Err(("newest revision", format!("{:?} is applied, and the task wants {wanted:?}", self.site.applied)))
            }
            _ => Ok(()),
        }
    }

    /// Submits a corrected module if the module is invalid, which no command can fix. Returns whether one was
    /// submitted.
    pub(super) fn fix_invalid_site(&mut self, leader: ProcessId, command: &str) -> bool {
        let task = self.stored_registry(leader).entry(SITE);
        let is_invalid = |it: &TaskRevision| {
            self.site.submitted.iter().any(|files| matches_files(it, *files) && !is_valid(files.module))
        };
        let deploys_invalid = command.contains("deploy") && !is_valid(self.hosts[leader.host].site.module);
        let needs_fix = deploys_invalid || task.current().is_some_and(|current| is_invalid(current));
        if needs_fix {
            self.deploy(leader, SENT);
        }
        needs_fix
    }
}
