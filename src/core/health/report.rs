//! What an agent reports about itself, because gossip does not carry it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::View;
use crate::extensible::is_default;
use crate::ids::TaskName;
use crate::revision::Digest;

/// The longest time before its expiry at which a certificate degrades health, in seconds.
const CERTIFICATE_WARNING_MAX: i64 = 14 * 86_400;

/// An agent's description of itself. It is stored without encryption, so it contains names but no user data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    /// What the agent cannot do. `None` until it has checked the cluster's tasks.
    pub shortfalls: Option<Shortfalls>,
    /// The hash of the tasks whose `run_on` selects the agent, if there are any.
    pub placement: Option<Digest>,
    /// The expiry of the API certificate in Unix seconds, if that is near.
    pub expiring_certificate: Option<i64>,
    /// The agent's access to the Consul witness. `None` in a record of an earlier release.
    pub witness: Option<WitnessAccess>,
    /// What the agent found out about devices, secrets and SSH keys.
    #[serde(skip_serializing_if = "is_default")]
    pub observations: Observations,
}

/// Findings that other agents compare with their own, to tell a local fault from a shared one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observations {
    /// The targets whose latest check succeeded. An SSH server is listed only after a peer has reported it unreachable.
    pub reached_targets: BTreeSet<String>,
    /// The targets whose checks keep failing.
    pub unreachable_targets: BTreeSet<String>,
    /// The targets that the agent cannot reach although another agent can. In the [`super::HealthRecord`], a target
    /// stays here until the agent connects, even if its device goes down for everyone or the agent restarts.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub broken_routes: BTreeSet<String>,
    /// The tasks that use a Vault secret that could not be read.
    pub tasks_without_secret: BTreeSet<TaskName>,
    /// The hashed paths of the SSH keys that the agent reads.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub readable_keys: BTreeSet<Digest>,
}

impl Observations {
    /// Replaces everything about devices with what `targets` has. Returns whether that changed anything.
    pub(super) fn set_targets(&mut self, targets: Self) -> bool {
        let Self { reached_targets, unreachable_targets, broken_routes, .. } = targets;
        let next = Self { reached_targets, unreachable_targets, broken_routes, ..self.clone() };
        std::mem::replace(self, next) != *self
    }

    /// Returns everything that any of these agents observed.
    pub(super) fn union<'a>(reports: impl Iterator<Item = &'a MemberReport>) -> Self {
        reports.map(|report| report.observations.clone()).fold(Self::default(), |mut all, next| {
            all.reached_targets.extend(next.reached_targets);
            all.unreachable_targets.extend(next.unreachable_targets);
            all.tasks_without_secret.extend(next.tasks_without_secret);
            all.readable_keys.extend(next.readable_keys);
            all
        })
    }
}

/// Something that an agent may have to do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Duty {
    /// Reading and writing the stored data, which all other work needs.
    Storage,
    /// The leader's part of a task. That includes its runs, unless they are delegated.
    Task(TaskName),
    /// Reading one site of a pool. The name is empty in a record of an earlier release.
    Site(String),
    /// Executing the runs of a task that any member may run.
    DelegatedTask(TaskName),
    /// Executing the runs of a task whose `run_on` selects the agent.
    PlacedTask(TaskName),
}

impl Duty {
    pub(super) fn is_for_leader(&self) -> bool {
        matches!(self, Self::Storage | Self::Task(_) | Self::Site(_))
    }

    /// Whether this work is in the set, or may be because the set has a site without a name.
    pub(super) fn is_in(&self, set: &BTreeSet<Self>) -> bool {
        set.contains(self) || matches!(self, Self::Site(_)) && set.contains(&Self::Site(String::new()))
    }
}

/// What an agent cannot do, and why.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shortfalls {
    /// The work that the agent cannot do.
    pub work: BTreeSet<Duty>,
    /// A phrase that follows the agent's name, such as "cannot use Consul". It has no task names or error output.
    pub cause: String,
}

impl Shortfalls {
    /// Returns the shortfalls of an agent that cannot use the stored data.
    pub fn of_storage(cause: &str) -> Self {
        Self { work: [Duty::Storage].into(), cause: cause.to_owned() }
    }

    pub(super) fn includes(&self, work: &Duty) -> bool {
        let is_unnamed_site = matches!(work, Duty::Site(name) if name.is_empty());
        work.is_in(&self.work)
            || self.work.contains(&Duty::Storage)
            || is_unnamed_site && self.work.iter().any(|it| matches!(it, Duty::Site(_)))
    }
}

/// What the Consul witness is worth to one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WitnessAccess {
    /// The agent has no witness, or the witness does not list both voters.
    NoVote,
    /// The agent's last request failed.
    Unreachable,
    /// The witness would let either voter continue alone.
    HasVote,
}

impl WitnessAccess {
    /// Returns the access of the agent that has this view.
    pub fn from_view(view: &View) -> Self {
        match &view.consul_witness {
            Some(witness) if witness.last_error.is_some() => Self::Unreachable,
            Some(witness) if witness.listed_voters.len() == 2 => Self::HasVote,
            _ => Self::NoVote,
        }
    }
}

/// The validity period of a certificate, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateValidity {
    /// The start of the period.
    pub not_before: i64,
    /// The expiry.
    pub not_after: i64,
}

impl CertificateValidity {
    /// Whether a renewal is overdue. A short-lived certificate gets until the last twentieth of its lifetime.
    pub fn is_expiring(self, now: i64) -> bool {
        self.not_after - now < CERTIFICATE_WARNING_MAX.min((self.not_after - self.not_before) / 20)
    }
}
