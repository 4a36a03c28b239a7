//! The health of this process.

use std::sync::Arc;

use quorate_core::health::{ConfigReport, DependencyChecks, MemberReport};

/// Health of this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Why this process is not ready (bootstrapping, disk full, stopping), or `None` if it is.
    pub not_ready_reason: Option<String>,
    /// The conditions for processing a change now.
    pub checks: Vec<Check>,
    /// The results of the task dependency checks.
    pub dependency_checks: DependencyChecks,
    /// This agent's contribution to the cluster's health.
    pub report: Arc<MemberReport>,
    /// What this agent has loaded from its configuration files.
    pub config: Arc<ConfigReport>,
}

/// A condition that must hold for a change to be processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The check's one-word name.
    pub name: &'static str,
    /// Whether the condition holds.
    pub passed: bool,
    /// The result as text.
    pub text: String,
}

impl Health {
    /// Returns the failed checks. The agent is ready if there are none.
    pub fn failed_checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| !check.passed)
    }
}
