//! Holds the inputs of the cluster's health, and derives the verdict again when one of them changes.

use std::sync::Arc;

use quorate_base::clock;
use quorate_cluster::View;
use quorate_core::health::{
    CertificateValidity, ClusterHealth, EligibilityGate, ExpectedWork, HealthRecord, MemberReport, Observations,
    ProblemKind, Shortfalls, WitnessAccess,
};
use quorate_proto::identity::AgentRole;
use quorate_report::health::DependencyChecks;
use tracing::warn;

/// The current verdict and its inputs. The agent publishes its state for every run, so the verdict is cached.
pub(super) struct Verdict {
    pub(super) health: Arc<ClusterHealth>,
    pub(super) local_report: Arc<MemberReport>,
    /// Why the readiness check `eligible` fails.
    pub(super) ineligible_reason: Option<String>,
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

impl Verdict {
    pub(super) fn new(view: &View, role: AgentRole) -> Self {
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

    pub(super) fn set_record(&mut self, record: Arc<HealthRecord>) {
        (self.record, self.derived_from) = (record, None);
    }

    pub(super) fn set_findings(&mut self, findings: &DependencyChecks) {
        self.expected_work = findings.scope.as_ref().map(|scope| scope.expected_work()).unwrap_or_default();
        self.observations.clone_from(&findings.observations);
        self.unintended_shortfalls = findings.unintended_shortfalls();
        (self.shortfalls, self.derived_from) = (findings.shortfalls(), None);
    }

    /// Checks the API certificate against the clock. Returns whether the verdict changes.
    pub(super) fn set_certificate(&mut self, validity: Option<CertificateValidity>) -> bool {
        let expiry = validity.filter(|it| it.is_expiring(clock::utc().timestamp())).map(|it| it.not_after);
        let is_changed = std::mem::replace(&mut self.expiring_certificate, expiry) != expiry;
        self.derived_from = self.derived_from.filter(|_| !is_changed);
        is_changed
    }

    /// Records that this agent has passed all readiness checks.
    pub(super) fn mark_ready(&mut self) {
        self.gate = EligibilityGate::Open;
    }

    /// Brings the verdict up to date. Returns whether it changed.
    pub(super) fn update(&mut self, view: &View, storage_failure: Option<&'static str>) -> bool {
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
