//! Holds the inputs of the cluster's health, and derives the verdict again when one of them changes.

use std::sync::Arc;

use quorate_proto::identity::AgentRole;
use tracing::warn;

use super::{
    CertificateValidity, ClusterHealth, DependencyChecks, EligibilityGate, ExpectedWork, HealthRecord, MemberReport,
    Observations, ProblemKind, Shortfalls, WitnessAccess,
};
use crate::cluster::View;

/// The current verdict and its inputs. The agent publishes its state for every run, so the verdict is cached.
#[derive(Debug)]
pub struct HealthVerdict {
    health: Arc<ClusterHealth>,
    local_report: Arc<MemberReport>,
    ineligible_reason: Option<String>,
    gate: EligibilityGate,
    record: Arc<HealthRecord>,
    shortfalls: Option<Shortfalls>,
    unintended_shortfalls: Option<Shortfalls>,
    expected_work: ExpectedWork,
    observations: Observations,
    expiring_certificate: Option<i64>,
    /// The view index and storage failure of the current verdict. `None` after another input has changed.
    derived_from: Option<(u64, Option<&'static str>)>,
}

impl HealthVerdict {
    /// Creates the verdict from the first view of a process.
    pub fn new(view: &View, role: AgentRole) -> Self {
        Self {
            health: Arc::default(),
            local_report: Arc::default(),
            ineligible_reason: None,
            gate: EligibilityGate::new(view, role),
            record: Arc::default(),
            // A witness runs no checks. Without a result, the leader would keep its last storage fault.
            shortfalls: (role == AgentRole::Witness).then(Shortfalls::default),
            unintended_shortfalls: None,
            expected_work: ExpectedWork::default(),
            observations: Observations::default(),
            expiring_certificate: None,
            derived_from: None,
        }
    }

    /// Returns the cluster's health as of the last [`Self::update`].
    pub fn health(&self) -> &Arc<ClusterHealth> {
        &self.health
    }

    /// Returns this agent's contribution to the cluster's health.
    pub fn local_report(&self) -> &Arc<MemberReport> {
        &self.local_report
    }

    /// Returns why the readiness check `eligible` fails.
    pub fn ineligible_reason(&self) -> Option<&str> {
        self.ineligible_reason.as_deref()
    }

    /// Records the members' reports as the leader published them.
    pub fn set_record(&mut self, record: Arc<HealthRecord>) {
        (self.record, self.derived_from) = (record, None);
    }

    /// Records the latest results of this agent's checks.
    pub fn set_findings(&mut self, findings: &DependencyChecks) {
        self.expected_work = findings.expected_work();
        self.observations.clone_from(findings.observations());
        self.unintended_shortfalls = findings.unintended_shortfalls();
        (self.shortfalls, self.derived_from) = (findings.shortfalls(), None);
    }

    /// Checks the API certificate against the time in Unix seconds. Returns whether the verdict changes.
    pub fn set_certificate(&mut self, validity: Option<CertificateValidity>, now: i64) -> bool {
        let expiry = validity.filter(|it| it.is_expiring(now)).map(|it| it.not_after);
        let is_changed = std::mem::replace(&mut self.expiring_certificate, expiry) != expiry;
        self.derived_from = self.derived_from.filter(|_| !is_changed);
        is_changed
    }

    /// Records that this agent has passed all readiness checks.
    pub fn mark_ready(&mut self) {
        self.gate = EligibilityGate::Open;
    }

    /// Brings the verdict up to date. Returns whether it changed.
    pub fn update(&mut self, view: &View, storage_failure: Option<&'static str>) -> bool {
        if self.derived_from.replace((view.index, storage_failure)) == self.derived_from {
            return false;
        }
        let report = MemberReport {
            shortfalls: storage_failure.map(Shortfalls::of_storage).or_else(|| self.shortfalls.clone()),
            placement: self.expected_work.placement(),
            expiring_certificate: self.expiring_certificate,
            witness: Some(WitnessAccess::from_view(view)),
            observations: self.observations.clone(),
        };
        let unintended = if storage_failure.is_some() { &report.shortfalls } else { &self.unintended_shortfalls };
        self.ineligible_reason = self.gate.check(view, &self.record, unintended.as_ref(), self.expected_work);
        let health = ClusterHealth::assess(view, &self.record, &report);
        self.local_report = Arc::new(report);
        let certificates = health.problems.iter().filter(|problem| problem.kind == ProblemKind::Certificate);
        for problem in certificates.filter(|problem| !self.health.problems.contains(problem)) {
            warn!("{}: renew it before it expires; no restart is needed", problem.text);
        }
        let is_changed = *self.health != health;
        if is_changed {
            self.health = Arc::new(health);
        }
        is_changed
    }
}
