//! Supplies the results of the dependency checks and moves the reports, as `agent::driver::probes` does. What follows
//! from them is decided by `core::health`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::cluster::{DiskFault, View};
use quorate_core::definition::Limit;
use quorate_core::definition::TaskSpec;
use quorate_core::health::{
    BlockedTasks, CheckFailures, CheckOutcome, ClusterHealth, Dependency, DependencyChecks, Drawbacks,
    EligibilityReport, FailedRuns, HealthRecord, HealthVerdict, KeyUser, MemberReport, PolledMember, TargetChecks,
    TaskScope,
};
use quorate_core::records::HEALTH;
use quorate_proto::Epoch;
use quorate_proto::identity::AgentRole;

use super::devices::SWITCH;
use super::eligibility::{Missing, PUSH, SCRIPT};
use super::health::Defect;
use super::scenario::{self, MODULE, MS, SECOND};
use super::world::{ProcessId, World};

/// What one process knows about its own health and its cluster's.
pub(super) struct Probes {
    checks: DependencyChecks,
    targets: TargetChecks,
    pub(super) failed_runs: FailedRuns,
    verdict: HealthVerdict,
    record: Arc<HealthRecord>,
    /// The epoch in which this process loaded the record as the leader.
    record_epoch: Option<Epoch>,
    pub(super) disk_fault: Option<DiskFault>,
    is_ready: bool,
}

impl Probes {
    pub(super) fn new(view: &View, delegates_runs: bool) -> Self {
        Self {
            checks: DependencyChecks::new(delegates_runs),
            targets: TargetChecks::default(),
            failed_runs: FailedRuns::default(),
            verdict: HealthVerdict::new(view, AgentRole::Agent),
            record: Arc::default(),
            record_epoch: None,
            disk_fault: None,
            is_ready: false,
        }
    }

    fn set_record(&mut self, record: HealthRecord) {
        self.record = Arc::new(record);
        self.verdict.set_record(self.record.clone());
    }
}

impl World {
    pub(super) fn start_probes(&mut self, life: ProcessId) {
        let dependencies = self.tasks_of(life).iter().flat_map(dependencies).collect();
        let checks = &mut self.process(life).unwrap().probes.checks;
        checks.require(&dependencies);
        checks.record_tasks(None);
        self.await_tasks(life);
        // The agents of a real cluster start at different times.
        let delay = self.rng.range(MS, 5 * SECOND);
        self.deliver_after(life, delay, move |world| world.probe(life));
        self.exchange_reports(life);
    }

    fn tasks_of(&self, life: ProcessId) -> Vec<TaskSpec> {
        scenario::files(&self.scenario, self.module, &self.hosts[life.host])
    }

    fn await_tasks(&mut self, life: ProcessId) {
        let process = self.process(life).unwrap();
        if !process.cluster.view().has_current_data() {
            return self.deliver_after(life, 100 * MS, move |world| world.await_tasks(life));
        }
        process.probes.checks.record_tasks(Some(TaskScope::default()));
        process.probes.verdict.set_findings(&process.probes.checks);
        self.update_verdict(life);
    }

    /// Checks all dependencies every five seconds.
    fn probe(&mut self, life: ProcessId) {
        self.deliver_after(life, 5 * SECOND, move |world| world.probe(life));
        let tasks = self.tasks_of(life);
        for dependency in tasks.iter().flat_map(dependencies).collect::<BTreeSet<_>>() {
            let outcome = match dependency {
                Dependency::Consul => self.check_consul(life, &tasks),
                Dependency::Terraform if self.is_missing(life.host, Missing::Terraform) => {
                    CheckOutcome::blocking_runs("no such file".to_owned(), [MODULE.into()].into())
                }
                Dependency::WorkingDir => self.check_machine(life),
                Dependency::Target => self.check_device(life),
                _ => CheckOutcome::default(),
            };
            self.process(life).unwrap().probes.checks.finish_check(dependency, outcome, true);
        }
        let probes = &mut self.process(life).unwrap().probes;
        probes.verdict.set_findings(&probes.checks);
        let outages = probes.checks.outages().clone();
        self.update_verdict(life);
        self.with_coordinator(life, |coordinator, time| coordinator.handle_outages(&outages, time));
    }

    fn check_consul(&self, life: ProcessId, tasks: &[TaskSpec]) -> CheckOutcome {
        let (failure, limit) = if self.outages.is_leader_limited && self.leader() == Some(life) {
            ("too many connections", Some(Limit::Connections))
        } else if self.outages.disconnected.contains(&life.host) {
            ("no response", None)
        } else {
            return CheckOutcome::default();
        };
        let mut outcome = CheckOutcome { failure: Some(failure.to_owned()), limit, ..CheckOutcome::default() };
        for task in tasks {
            outcome.blocked.add_failed_queries(task, &task.queries().iter().collect::<Vec<_>>());
        }
        outcome
    }

    /// A missing program or key blocks its task, but fails no check.
    fn check_machine(&mut self, life: ProcessId) -> CheckOutcome {
        let mut as_executor = BTreeSet::new();
        as_executor.extend(self.is_missing(life.host, Missing::Program).then(|| SCRIPT.into()));
        let command = if self.scenario.has_drills() { "ssh -i /key device" } else { "push" };
        let argv: Vec<String> = command.split(' ').map(str::to_owned).collect();
        let opened = if self.is_missing(life.host, Missing::Key) { Err(()) } else { Ok(()) };
        let process = self.process(life).unwrap();
        let Probes { checks, record, .. } = &mut process.probes;
        let mut keys = record.key_checks(process.cluster.view());
        as_executor.extend(keys.missing_key(&argv, KeyUser::Agent, |_| opened).map(|_| PUSH.into()));
        let is_inconclusive = keys.is_inconclusive();
        checks.observe_keys(keys);
        let blocked = BlockedTasks { as_executor, ..BlockedTasks::default() };
        checks.record_unmet_requirements(
            blocked.as_executor.iter().map(|task| (task.clone(), "no such file".to_owned())).collect(),
        );
        CheckOutcome { blocked, is_inconclusive, ..CheckOutcome::default() }
    }

    fn check_device(&mut self, life: ProcessId) -> CheckOutcome {
        let error = self.is_missing(life.host, Missing::Route).then_some("no route to host");
        let port = if self.scenario.has_waits() && self.waits.is_ssh { 22 } else { 443 };
        let target = (SWITCH.to_owned(), format!("10.0.1.1:{port}"));
        let now = self.time(life.host).now.mono;
        let process = self.process(life).unwrap();
        let (Probes { checks, targets, record, failed_runs, .. }, view) = (&mut process.probes, process.cluster.view());
        targets.require(&[&target].into());
        let due =
            targets.begin_round(&failed_runs.take_new(&targets.outages()), &record.unreachable_reports(view), now);
        for address in &due {
            targets.record(address, error, &record.peer_observations(view));
        }
        checks.observe_targets(targets.observations());
        checks.observe_device_outages(targets.outages());
        let outcome = targets.outcome([(&PUSH.into(), &[target].into())].into_iter());
        self.stats.add("connections", u64::from(!due.is_empty()));
        outcome
    }

    /// Derives the verdict and the readiness again. Call it when one of their inputs has changed.
    pub(super) fn update_verdict(&mut self, life: ProcessId) {
        let defect = self.scenario.defect;
        let process = self.process(life).unwrap();
        let (probes, mut view) = (&mut process.probes, process.cluster.view().clone());
        if defect == Some(Defect::NobodyIsRetired) {
            view.retired = [].into();
        }
        if defect == Some(Defect::EveryStartIsReady) {
            probes.verdict.mark_ready();
        }
        probes.verdict.update(&view, probes.disk_fault.as_ref().map(DiskFault::summary));
        probes.is_ready = view.leader.is_some()
            && view.caught_up
            && view.readiness_obstacle.is_none()
            && probes.disk_fault.is_none()
            && probes.verdict.ineligible_reason().is_none();
        if probes.is_ready {
            probes.verdict.mark_ready();
        }
    }

    /// A leader collects and stores the reports every two seconds. The others read its record every second.
    fn exchange_reports(&mut self, life: ProcessId) {
        let stored = self.stored_record(life);
        let process = self.process(life).unwrap();
        let epoch = process.lease.map(|lease| lease.epoch());
        if std::mem::replace(&mut process.probes.record_epoch, epoch) != epoch || epoch.is_none() {
            process.probes.set_record(stored.clone());
        }
        if let Some(epoch) = epoch {
            let record = self.collect_reports(life);
            if record != stored && self.scenario.defect != Some(Defect::NothingIsPublished) {
                self.propose(life, epoch, vec![HEALTH.put("", &record)], Box::new(|_, _| {}));
            }
        }
        self.deliver_after(life, 0, move |world| world.update_verdict(life));
        let interval = if epoch.is_some() { 2 * SECOND } else { SECOND };
        self.deliver_after(life, interval, move |world| world.exchange_reports(life));
    }

    /// Polls the members, and passes their reports to the leader's coordinator. Returns the new record.
    fn collect_reports(&mut self, leader: ProcessId) -> HealthRecord {
        let reachable = (0..self.hosts.len()).filter(|host| self.is_connected(leader.host, *host));
        let round: BTreeMap<_, _> =
            reachable.filter_map(|host| Some((self.hosts[host].id.clone(), self.poll_member(host)?))).collect();
        let process = self.process(leader).unwrap();
        let mut record = HealthRecord::clone(&process.probes.record);
        let reports = record.add_round(round, process.cluster.view());
        process.probes.set_record(record.clone());
        self.with_coordinator(leader, |coordinator, time| coordinator.handle_eligibility_reports(&reports, time));
        record
    }

    fn poll_member(&self, host: usize) -> Option<PolledMember> {
        let process = self.hosts[host].process.as_ref().filter(|process| process.queued_while_stopped.is_none())?;
        let (Probes { checks, verdict, disk_fault, is_ready, .. }, view) = (&process.probes, process.cluster.view());
        let is_unavailable = !view.formed || disk_fault.is_some() || process.coordinator.leadership().is_stopping();
        let failed = checks.results().filter_map(|(check, error)| error.map(|_| check.as_str()));
        let breaks_ties = self.scenario.defect != Some(Defect::NoTieIsBroken);
        let eligibility = EligibilityReport {
            eligibility: checks.eligibility(is_unavailable),
            blocked: if self.scenario.defect == Some(Defect::NoTaskIsReported) {
                BlockedTasks::default()
            } else {
                checks.blocked_tasks()
            },
            missing_blocks: checks.missing_blocks().map(|blocks| blocks.keys().cloned().collect()),
            drawbacks: Drawbacks { has_slow_disk: view.has_slow_disk && breaks_ties, ..Drawbacks::default() },
            failures: CheckFailures::new(failed, &checks.limits()),
            outages: verdict.local_report().shortfalls.as_ref().map(|_| checks.outages().clone()),
        };
        let mut report = MemberReport::clone(verdict.local_report());
        if !breaks_ties {
            report.observations.broken_routes.clear();
        }
        Some(PolledMember { eligibility: Some(eligibility), report, is_ready: *is_ready })
    }

    fn stored_record(&self, life: ProcessId) -> HealthRecord {
        let registers = self.hosts[life.host].process.as_ref().unwrap().cluster.registers();
        let value = registers.get(HEALTH.register.name).and_then(|(_, value)| value.clone());
        value.and_then(|value| HEALTH.decode(&self.load(life, value)?)).unwrap_or_default()
    }

    pub(super) fn health_of(&self, life: ProcessId) -> &ClusterHealth {
        self.hosts[life.host].process.as_ref().unwrap().probes.verdict.health()
    }

    pub(super) fn is_ready(&self, host: usize) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.probes.is_ready)
    }
}

fn dependencies(task: &TaskSpec) -> Vec<Dependency> {
    let mut dependencies = Vec::from(Dependency::MACHINE);
    dependencies.extend(task.queries().iter().map(|query| Dependency::for_source(&query.source())));
    dependencies.extend(task.module().map(|_| Dependency::Terraform));
    dependencies.extend(task.run.rollout.targets.get(SWITCH).map(|_| Dependency::Target));
    dependencies
}
