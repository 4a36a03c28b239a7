//! The scenarios: clusters with their faults and tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::definition::consul_query::{KvQuery, ServiceQuery};
use quorate_core::definition::spec::{
    Approval, Buffer, Condition, Drift, Guards, NamedService, Park, Retry, RetryLater, Services, TerraformWork, Work,
};
use quorate_core::definition::{Query, TaskSpec};

use super::backends::EXTERNAL;
use super::editions;
use super::faults::Fault;
use super::health::Defect;
use super::host::Host;
use crate::leadership::clock::SimTime;

pub(super) const MS: SimTime = 1_000;
pub(super) const SECOND: SimTime = 1_000_000;
/// The start of the fault-free phase, when faults, requests and Consul changes stop.
pub(super) const CALM_FROM: SimTime = 12 * SECOND;

/// A module task that watches the Consul key.
pub(super) const MODULE: &str = "net";
/// A command that runs every two seconds.
pub(super) const BACKUP: &str = "backup";
/// A command that runs only on request.
pub(super) const MANUAL: &str = "manual";
/// A task with the same module and a different condition, added together with [`RENAMED`].
pub(super) const UNRELATED: &str = "tenant";
/// The new name of [`MODULE`], if it is renamed.
pub(super) const RENAMED: &str = "network";
/// A module whose plans wait for approval, with drift checks.
pub(super) const REVIEWED: &str = "edge";
/// A command task that watches services and has guards.
pub(super) const GUARDED: &str = "lb";
pub(super) const MIN_INSTANCES: u16 = 2;
/// A module on which an operator runs Terraform manually.
pub(super) const LAB: &str = "lab";
/// A task whose definition differs in each edition of the configuration files.
pub(super) const EDITED: &str = "report";
/// A module with a variable, whose files differ between the agents.
pub(super) const SITE: &str = "site";
/// The tasks that clients create and delete.
pub(super) const API_TASKS: [&str; 2] = ["t0", "t1"];

pub(super) const EVEN_SECONDS: &str = "*/2 * * * * * *";

pub(super) const RETRY_LATER: RetryLater =
    RetryLater { enabled: Some(true), base: Duration::from_millis(300), cap: Duration::from_secs(1) };

#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) agents: usize,
    /// Whether runs are delegated to members.
    pub(super) delegates: bool,
    /// Whether an operator pauses and resumes the cluster.
    pub(super) pauses: bool,
    /// Modifies every file-defined task without informing the checkers.
    pub(super) mutate_task: fn(&mut TaskSpec),
    pub(super) faults: &'static [Fault],
    pub(super) defect: Option<Defect>,
}

const MIXED_FAULTS: &[Fault] = &[
    Fault::Kill,
    Fault::KillLeader,
    Fault::PowerLoss,
    Fault::Partition,
    Fault::Stall,
    Fault::LoseTcp,
    Fault::StopLeader,
    Fault::SlowDisk,
    Fault::StepDown,
    Fault::Terminate,
    Fault::Reload,
];

impl Scenario {
    pub(super) const MIXED: Self = Self {
        name: "agent-mixed",
        agents: 3,
        delegates: false,
        pauses: false,
        mutate_task: |_| {},
        faults: MIXED_FAULTS,
        defect: None,
    };
    pub(super) const PAUSES: Self = Self { name: "agent-pauses", pauses: true, ..Self::MIXED };
    pub(super) const PER_SERVICE: Self = Self { name: "agent-per-service", ..Self::MIXED };
    pub(super) const HOLDS: Self = Self { name: "agent-holds", ..Self::MIXED };
    pub(super) const DELEGATED: Self = Self { name: "agent-delegated", delegates: true, ..Self::MIXED };
    /// Writes stall for less than a lease, and leaders die in the meantime.
    pub(super) const STALLS: Self =
        Self { name: "agent-stalls", faults: &[Fault::Stall, Fault::LoseTcp, Fault::KillLeader], ..Self::MIXED };
    /// No agent crashes, so no run result may be lost.
    pub(super) const TRANSFERS: Self =
        Self { name: "agent-hand-overs", faults: &[Fault::StepDown, Fault::Terminate], ..Self::MIXED };
    /// Faults never overlap and no guardian dies, so no run result may be lost.
    pub(super) const ONE_FAULT: Self = Self {
        name: "agent-one-fault",
        faults: &[Fault::Kill, Fault::KillLeader, Fault::StopLeader, Fault::CutLeader],
        ..Self::MIXED
    };
    pub(super) const ONE_FAULT_DELEGATED: Self =
        Self { name: "agent-one-fault-delegated", delegates: true, ..Self::ONE_FAULT };
    pub(super) const ONE_FAULT_SINGLE: Self =
        Self { name: "agent-one-fault-single", agents: 1, faults: &[Fault::Kill, Fault::Terminate], ..Self::MIXED };
    /// Two agents and the Consul witness.
    const PAIR: Self = Self {
        name: "agent-pair",
        agents: 2,
        faults: &[
            Fault::Kill,
            Fault::KillLeader,
            Fault::PowerLoss,
            Fault::Partition,
            Fault::Stall,
            Fault::LoseTcp,
            Fault::StopLeader,
            Fault::FullDisk,
            Fault::LoseWitness,
            Fault::StepDown,
            Fault::Terminate,
        ],
        ..Self::MIXED
    };
    const REPLACEMENTS: Self = Self {
        name: "agent-replacements",
        faults: &[Fault::Leave, Fault::LoseDisk, Fault::FullDisk, Fault::KillLeader, Fault::Partition],
        ..Self::MIXED
    };
    const CLOCKS: Self = Self {
        name: "agent-clocks",
        faults: &[Fault::SetClock, Fault::SetClock, Fault::KillLeader, Fault::StepDown, Fault::Reload],
        ..Self::MIXED
    };
    const CLOCKS_DELEGATED: Self = Self { name: "agent-clocks-delegated", delegates: true, ..Self::CLOCKS };
    const RESTORES: Self = Self { name: "agent-restores", ..Self::MIXED };
    const RESTORES_DELEGATED: Self = Self { name: "agent-restores-delegated", ..Self::DELEGATED };
    pub(super) const SINGLE: Self = Self {
        name: "agent-single",
        agents: 1,
        faults: &[Fault::Kill, Fault::PowerLoss, Fault::SlowDisk, Fault::Terminate, Fault::Reload],
        ..Self::MIXED
    };
    /// One process remains the leader across restores, while its earlier runs may still finish.
    pub(super) const RESTORES_SINGLE: Self = Self { name: "agent-restores-single", ..Self::SINGLE };
    pub(super) const CALM: Self = Self { name: "agent-calm", faults: &[], ..Self::SINGLE };
    /// Agents health-check Consul, and lose access to it after these faults. Step-downs are excluded, because they
    /// would keep the lowest ID from being the leader.
    const OUTAGES: Self = Self {
        name: "agent-outages",
        faults: &[Fault::Kill, Fault::PowerLoss, Fault::Partition, Fault::LoseTcp, Fault::StopLeader, Fault::Terminate],
        ..Self::MIXED
    };
    pub(super) const OPERATED: Self = Self { name: "agent-operated", ..Self::MIXED };
    pub(super) const OPERATED_DELEGATED: Self = Self { name: "agent-operated-delegated", ..Self::DELEGATED };
    /// Each agent's configuration gains and loses a policy, and an operator replaces the Terraform state while plans
    /// are pending.
    pub(super) const EDITS: Self = Self {
        name: "agent-edits",
        faults: &[Fault::Reload, Fault::Reload, Fault::KillLeader, Fault::Stall, Fault::StepDown],
        ..Self::MIXED
    };
    const EDITS_DELEGATED: Self = Self { name: "agent-edits-delegated", delegates: true, ..Self::EDITS };
    const EDITIONS: Self = Self {
        name: "agent-editions",
        faults: &[Fault::Edit, Fault::Edit, Fault::LoseConsul, Fault::KillLeader, Fault::Stall, Fault::StepDown],
        ..Self::MIXED
    };
    const EDITIONS_DELEGATED: Self = Self { name: "agent-editions-delegated", delegates: true, ..Self::EDITIONS };
    /// Members are down for longer than their runs' authority lasts, and the first member may be missing the storage
    /// key.
    const ABSENCES: Self = Self {
        name: "agent-absences",
        faults: &[Fault::LoseMachine, Fault::LoseKey, Fault::KillLeader, Fault::Partition, Fault::Terminate],
        ..Self::DELEGATED
    };
    pub(super) const REVISIONS: Self = Self { name: "agent-revisions", ..Self::MIXED };
    const REVISIONS_DELEGATED: Self = Self { name: "agent-revisions-delegated", ..Self::DELEGATED };
    /// Only one member may run the deployed task, so that member creates the plans.
    pub(super) const REVISIONS_PLACED: Self = Self { name: "agent-revisions-placed", ..Self::DELEGATED };
    /// Adds speculative plans, on the leader and on another member.
    const REVISIONS_SPECULATIVE: Self = Self { name: "agent-revisions-speculative", ..Self::DELEGATED };
    const DEVICES_SPECULATIVE: Self = Self { name: "agent-devices-speculative", ..Self::MIXED };
    const REVISIONS_REPLACED: Self = Self { name: "agent-revisions-replaced", ..Self::REPLACEMENTS };
    /// All machines are lost once, and a new cluster restores a snapshot.
    pub(super) const DISASTER: Self = Self { name: "agent-revisions-disaster", ..Self::MIXED };
    /// A scenario with only [`SITE`], scripted by `stories`.
    pub(super) const STORIES: Self = Self { name: "agent-revisions-stories", faults: &[], ..Self::MIXED };
    /// A scenario whose tasks and script are defined in `advice`.
    pub(super) const ADVICE: Self = Self { name: "agent-advice", faults: &[], ..Self::MIXED };
    pub(super) const RENAMES: Self = Self { name: "agent-renames", ..Self::MIXED };
    const UNSAVED: Self = Self { name: "agent-unsaved", ..Self::MIXED };
    const UNSAVED_DELEGATED: Self = Self { name: "agent-unsaved-delegated", ..Self::DELEGATED };
    /// The task and faults from `apply_faults`.
    pub(super) const APPLY_FAULTS: Self = Self { name: "agent-apply-faults", faults: &[], ..Self::MIXED };
    const APPLY_FAULTS_DELEGATED: Self =
        Self { name: "agent-apply-faults-delegated", delegates: true, ..Self::APPLY_FAULTS };
    /// The backend from `pushes`.
    pub(super) const PUSHES: Self = Self {
        name: "agent-pushes",
        faults: &[Fault::KillLeader, Fault::PowerLoss, Fault::Partition, Fault::StepDown, Fault::Terminate],
        ..Self::MIXED
    };
    pub(super) const BACKENDS: Self = Self { name: "agent-backends", ..Self::MIXED };
    pub(super) const DEVICES: Self = Self { name: "agent-devices", ..Self::MIXED };
    pub(super) const DEVICES_DELEGATED: Self = Self { name: "agent-devices-delegated", ..Self::DELEGATED };
    /// Only their own instances trigger the balancer and the name server.
    const DEVICES_ORDER_ONLY: Self = Self {
        name: "agent-devices-order-only",
        mutate_task: |task| task.run.rollout.order_only = task.module().is_some() && !task.run.rollout.after.is_empty(),
        ..Self::MIXED
    };
    /// A scenario whose tasks and faults are defined in `blips`.
    pub(super) const BLIPS: Self = Self { name: "agent-blips", faults: &[], ..Self::MIXED };
    pub(super) const BLIPS_DELEGATED: Self = Self { name: "agent-blips-delegated", delegates: true, ..Self::BLIPS };
    /// The tasks and devices from `unattended`.
    pub(super) const UNATTENDED: Self = Self { name: "agent-unattended", ..Self::MIXED };
    const UNATTENDED_DELEGATED: Self = Self { name: "agent-unattended-delegated", ..Self::DELEGATED };
    /// The tasks and faults from `waits`.
    pub(super) const WAITS: Self = Self { name: "agent-unattended-waits", faults: &[], ..Self::MIXED };
    const WAITS_DELEGATED: Self = Self { name: "agent-unattended-waits-delegated", delegates: true, ..Self::WAITS };
    /// The tasks from `pools`, with site outages.
    pub(super) const POOLS: Self = Self {
        name: "agent-pools",
        faults: &[
            Fault::LoseSite,
            Fault::LoseSite,
            Fault::LoseSiteAndLeader,
            Fault::LoseSiteAndLeader,
            Fault::LoseConsul,
            Fault::RestartAll,
            Fault::KillLeader,
            Fault::PowerLoss,
            Fault::Partition,
            Fault::Stall,
            Fault::LoseTcp,
            Fault::StopLeader,
            Fault::SlowDisk,
            Fault::StepDown,
            Fault::Terminate,
            Fault::Reload,
        ],
        ..Self::MIXED
    };
    pub(super) const POOLS_DELEGATED: Self = Self { name: "agent-pools-delegated", delegates: true, ..Self::POOLS };
    /// The tasks from `kept`, with the same faults.
    pub(super) const KEPT: Self = Self { name: "agent-pools-kept", ..Self::POOLS };
    const KEPT_DELEGATED: Self = Self { name: "agent-pools-kept-delegated", delegates: true, ..Self::POOLS };
    /// The tasks from `blocked`. No site fails, because a new leader takes a dead site's last applied instances for listed.
    pub(super) const BLOCKED: Self = Self { name: "agent-pools-blocked", ..Self::MIXED };
    /// A scenario with only [`MODULE`], whose faults are defined in `health`.
    pub(super) const HEALTH: Self = Self { name: "agent-health", faults: &[], ..Self::MIXED };
    const HEALTH_PAIR: Self = Self { name: "agent-health-pair", agents: 2, ..Self::HEALTH };
    const HEALTH_FIVE: Self = Self { name: "agent-health-five", agents: 5, ..Self::HEALTH };
    /// The tasks and faults from `eligibility`.
    pub(super) const ELIGIBILITY: Self = Self { name: "agent-eligibility", ..Self::HEALTH };
    const ELIGIBILITY_FIVE: Self = Self { name: "agent-eligibility-five", agents: 5, ..Self::HEALTH };
    const ELIGIBILITY_DELEGATED: Self = Self { name: "agent-eligibility-delegated", delegates: true, ..Self::HEALTH };
    /// The tasks from `eligibility`, with the faults from `ties`.
    pub(super) const TIES: Self = Self { name: "agent-eligibility-ties", ..Self::HEALTH };
    const TIES_PAIR: Self = Self { name: "agent-eligibility-ties-pair", agents: 2, ..Self::HEALTH };
    const TIES_DELEGATED: Self = Self { name: "agent-eligibility-ties-delegated", delegates: true, ..Self::HEALTH };
    /// The tasks from `eligibility`, with the requests and faults from `transfers`.
    pub(super) const DRILLS: Self = Self { name: "agent-eligibility-drills", ..Self::HEALTH };
    const DRILLS_FIVE: Self = Self { name: "agent-eligibility-drills-five", agents: 5, ..Self::HEALTH };
    pub(super) const ALL: &[Self] = &[
        Self::DRILLS,
        Self::DRILLS_FIVE,
        Self::PUSHES,
        Self::APPLY_FAULTS,
        Self::APPLY_FAULTS_DELEGATED,
        Self::ELIGIBILITY,
        Self::ELIGIBILITY_FIVE,
        Self::ELIGIBILITY_DELEGATED,
        Self::TIES,
        Self::TIES_PAIR,
        Self::TIES_DELEGATED,
        Self::HEALTH,
        Self::HEALTH_PAIR,
        Self::HEALTH_FIVE,
        Self::POOLS,
        Self::POOLS_DELEGATED,
        Self::KEPT,
        Self::KEPT_DELEGATED,
        Self::BLOCKED,
        Self::UNATTENDED,
        Self::UNATTENDED_DELEGATED,
        Self::WAITS,
        Self::WAITS_DELEGATED,
        Self::BLIPS,
        Self::BLIPS_DELEGATED,
        Self::BACKENDS,
        Self::DEVICES,
        Self::DEVICES_DELEGATED,
        Self::DEVICES_ORDER_ONLY,
        Self::ONE_FAULT_SINGLE,
        Self::EDITIONS,
        Self::EDITIONS_DELEGATED,
        Self::ABSENCES,
        Self::RESTORES_SINGLE,
        Self::EDITS,
        Self::EDITS_DELEGATED,
        Self::RESTORES,
        Self::RESTORES_DELEGATED,
        Self::CLOCKS_DELEGATED,
        Self::PAIR,
        Self::REPLACEMENTS,
        Self::CLOCKS,
        Self::ONE_FAULT,
        Self::ONE_FAULT_DELEGATED,
        Self::UNSAVED,
        Self::UNSAVED_DELEGATED,
        Self::OPERATED,
        Self::OPERATED_DELEGATED,
        Self::RENAMES,
        Self::REVISIONS,
        Self::DISASTER,
        Self::REVISIONS_DELEGATED,
        Self::REVISIONS_PLACED,
        Self::REVISIONS_SPECULATIVE,
        Self::DEVICES_SPECULATIVE,
        Self::REVISIONS_REPLACED,
        Self::OUTAGES,
        Self::MIXED,
        Self::DELEGATED,
        Self::PAUSES,
        Self::HOLDS,
        Self::STALLS,
        Self::TRANSFERS,
        Self::SINGLE,
        Self::CALM,
    ];

    /// Whether the scenario includes [`REVIEWED`], [`GUARDED`] and [`LAB`].
    pub(super) fn is_operated(&self) -> bool {
        [Self::OPERATED.name, Self::OPERATED_DELEGATED.name].contains(&self.name) || self.has_edits()
    }

    /// Whether the scenario includes [`GUARDED`].
    pub(super) fn has_guarded(&self) -> bool {
        self.is_operated() || self.name == Self::ADVICE.name
    }

    pub(super) fn has_edits(&self) -> bool {
        [Self::EDITS.name, Self::EDITS_DELEGATED.name].contains(&self.name)
    }

    /// Whether the scenario includes [`EDITED`].
    pub(super) fn has_editions(&self) -> bool {
        self.faults.contains(&Fault::Edit)
    }

    /// Whether the scenario includes [`SITE`].
    pub(super) fn has_site(&self) -> bool {
        self.name.starts_with(Self::REVISIONS.name)
    }

    pub(super) fn renames(&self) -> bool {
        self.name == Self::RENAMES.name
    }

    /// Whether applies are slow and may abandon a Terraform state write.
    pub(super) fn loses_states(&self) -> bool {
        [Self::UNSAVED.name, Self::UNSAVED_DELEGATED.name].contains(&self.name)
            || self.has_blips()
            || self.has_apply_faults()
    }

    pub(super) fn has_pushes(&self) -> bool {
        self.name == Self::PUSHES.name
    }

    pub(super) fn has_apply_faults(&self) -> bool {
        self.name.starts_with(Self::APPLY_FAULTS.name)
    }

    pub(super) fn keeps_instances(&self) -> bool {
        self.name.starts_with(Self::KEPT.name)
    }

    pub(super) fn has_per_service(&self) -> bool {
        self.name == Self::PER_SERVICE.name
    }

    pub(super) fn has_blocked_chain(&self) -> bool {
        self.name == Self::BLOCKED.name
    }

    pub(super) fn has_pools(&self) -> bool {
        self.name.starts_with(Self::POOLS.name)
    }

    pub(super) fn is_unattended(&self) -> bool {
        self.name.starts_with(Self::UNATTENDED.name)
    }

    pub(super) fn has_waits(&self) -> bool {
        self.name.starts_with(Self::WAITS.name)
    }

    pub(super) fn has_blips(&self) -> bool {
        self.name.starts_with(Self::BLIPS.name)
    }

    /// Whether the configuration files define this task throughout the simulation.
    pub(super) fn is_permanent_task(&self, task: &str) -> bool {
        [BACKUP, MANUAL, REVIEWED, GUARDED, EDITED].contains(&task) || task == MODULE && !self.renames()
    }

    /// Returns the events that must occur in a seed range of this scenario.
    pub(super) fn due(&self) -> &'static [&'static str] {
        if self.has_drills() {
            &[
                "whole drills",
                "successors lost in transfer",
                "successors lost later",
                "drills ended early",
                "refused transfers",
                "helpful transfers",
                "useless transfers",
                "missing keys",
                "keys that nobody has",
            ]
        } else if self.name == Self::TIES_PAIR.name {
            &["shared slowdowns", "broken routes"]
        } else if self.has_ties() {
            &["shared slowdowns", "busy slow leaders", "idle slow leaders", "broken routes"]
        } else if self.checks_eligibility() {
            &["leaders passed over", "new shortfalls", "tolerated shortfalls", "tolerated losses"]
        } else if self.checks_health() {
            &["rollouts", "tolerated losses"]
        } else if self.has_waits() {
            &["device outages", "ssh outages", "hung repeats", "hung checks", "busy tasks"]
        } else if self.is_unattended() {
            &["later retries", "quiet repeats"]
        } else if self.has_edits() {
            &["plans applied", "states replaced"]
        } else if self.is_operated() {
            &[
                "plans applied",
                "rejections",
                "drift checks",
                "cancellations",
                "later retries",
                "manual runs",
                "destructions",
            ]
        } else if self.has_editions() {
            &["timeouts"]
        } else if self.name == Self::DISASTER.name {
            &["clusters lost", "restores"]
        } else if self.name == Self::REVISIONS_SPECULATIVE.name {
            &["applies beside plans", "inspections delegated", "saved plans applied"]
        } else if self.speculates() {
            &["speculative plans", "ordered removals"]
        } else if self.name == Self::REVISIONS_PLACED.name {
            &["inspections delegated", "deployments", "saved plans applied"]
        } else if self.has_site() {
            &["deployments", "saved plans applied", "revisions of files", "invalid modules"]
        } else if self.faults.contains(&Fault::LoseMachine) {
            &["machines lost", "leaders without the key"]
        } else if self.name == Self::BACKENDS.name {
            &["states copied"]
        } else if self.renames() {
            &["states moved"]
        } else if self.has_devices() {
            &["ordered removals", "waits done", "unlisted instances"]
        } else if self.has_blocked_chain() {
            &["replacements behind a guard", "guards overridden"]
        } else if self.keeps_instances() {
            &["replacements applied", "displaced instances", "guards released", "guards overridden"]
        } else if self.has_pools() {
            &["failing sites inherited", "silent sites inherited", "waits done in an outage", "full restarts"]
        } else if self.has_pushes() {
            &["states pushed", "pushes over an intermediate state", "edits by a colleague"]
        } else if self.has_apply_faults() {
            &["inline states", "blob states", "lost applies", "states set aside"]
        } else if self.has_blips() {
            &["stale runs", "states rescued", "states set aside"]
        } else if self.loses_states() {
            &["states rescued"]
        } else if self.restores() {
            &["restores"]
        } else if self.agents == 2 {
            &["changes of the witness"]
        } else if self.faults.contains(&Fault::Leave) {
            &["agents that left", "disks lost", "voters removed"]
        } else if self.name == Self::ONE_FAULT_SINGLE.name {
            &["successes read from a disk"]
        } else if self.has_one_fault_at_a_time() {
            &["events about members"]
        } else {
            &["events"]
        }
    }

    pub(super) fn restores(&self) -> bool {
        [Self::DISASTER.name, Self::RESTORES.name, Self::RESTORES_DELEGATED.name, Self::RESTORES_SINGLE.name]
            .contains(&self.name)
    }

    pub(super) fn has_devices(&self) -> bool {
        self.name.starts_with(Self::DEVICES.name)
    }

    pub(super) fn speculates(&self) -> bool {
        [Self::REVISIONS_SPECULATIVE.name, Self::DEVICES_SPECULATIVE.name].contains(&self.name)
    }

    pub(super) fn has_holds(&self) -> bool {
        self.name == Self::HOLDS.name
    }

    pub(super) fn has_outages(&self) -> bool {
        self.name == Self::OUTAGES.name || self.checks_health() || self.has_waits()
    }

    pub(super) fn checks_health(&self) -> bool {
        self.name.starts_with(Self::HEALTH.name) || self.checks_eligibility()
    }

    pub(super) fn checks_eligibility(&self) -> bool {
        self.name.starts_with(Self::ELIGIBILITY.name)
    }

    pub(super) fn has_drills(&self) -> bool {
        self.name.starts_with(Self::DRILLS.name)
    }

    pub(super) fn has_ties(&self) -> bool {
        self.name.starts_with(Self::TIES.name)
    }

    /// Whether every run result reaches a majority.
    pub(super) fn loses_no_result(&self) -> bool {
        self.has_one_fault_at_a_time() || self.faults.iter().all(|it| matches!(it, Fault::StepDown | Fault::Terminate))
    }

    pub(super) fn has_one_fault_at_a_time(&self) -> bool {
        [Self::ONE_FAULT.name, Self::ONE_FAULT_DELEGATED.name, Self::ONE_FAULT_SINGLE.name].contains(&self.name)
    }
}

pub(super) fn key() -> KvQuery {
    KvQuery { path: "k".to_owned(), ..KvQuery::default() }
}

pub(super) fn query() -> Query {
    Query::from(key())
}

fn service() -> ServiceQuery {
    ServiceQuery { name: "web".to_owned(), ..ServiceQuery::default() }
}

pub(super) fn services_query() -> Query {
    Query::from(service())
}

pub(super) fn on_services() -> Condition {
    let services = Services::Names(vec![NamedService { query: service(), meta: BTreeMap::new() }]);
    Condition::Services { services, use_as_module_input: true }
}

pub(super) fn on_consul() -> Condition {
    Condition::ConsulKv { kv: key(), use_as_module_input: true }
}

pub(super) fn on_schedule(cron: &str) -> Condition {
    serde_json::from_value(serde_json::json!({"schedule": {"cron": cron}})).unwrap()
}

pub(super) fn command(name: &str, condition: Condition) -> TaskSpec {
    let retry = Retry { retries: 1, base: Duration::from_millis(100), cap: Duration::from_secs(1) };
    let work = Work::Command { argv: vec!["work".to_owned()] };
    TaskSpec { condition, retry, grace: Duration::from_secs(2), ..TaskSpec::new(name, work) }
}

pub(super) fn module(name: &str, condition: Condition) -> TaskSpec {
    let (module, version) = ("/module".to_owned(), String::new());
    let work = Work::Terraform(TerraformWork { module, version, providers: Vec::new(), variables: BTreeMap::new() });
    TaskSpec { work, ..command(name, condition) }
}

/// Returns the tasks in the configuration files. Reloads add and remove the last one.
pub(super) fn files(scenario: &Scenario, module_name: &str, host: &Host) -> Vec<TaskSpec> {
    let site = (scenario.has_site() && host.site.edition > 0).then(|| super::revisions::task(host.site.edition));
    if scenario.name == Scenario::STORIES.name {
        return site.into_iter().collect();
    }
    if scenario.name == Scenario::ADVICE.name || scenario.is_unattended() {
        let mut files = if scenario.has_waits() {
            super::waits::tasks()
        } else if scenario.is_unattended() {
            super::unattended::tasks()
        } else {
            super::advice::tasks(host.site.edition)
        };
        files.iter_mut().for_each(scenario.mutate_task);
        return files;
    }
    if scenario.checks_eligibility() {
        return super::eligibility::tasks();
    }
    if scenario.checks_health() {
        return vec![module(MODULE, on_consul())];
    }
    if scenario.has_apply_faults() || scenario.has_pushes() {
        return super::apply_faults::tasks();
    }
    if scenario.has_blips() {
        return super::blips::tasks();
    }
    if scenario.has_blocked_chain() {
        return super::blocked::tasks();
    }
    if scenario.has_per_service() {
        let mut files = super::per_service::tasks();
        files.iter_mut().for_each(scenario.mutate_task);
        return files;
    }
    let has_extra = host.has_extra_task;
    if scenario.keeps_instances() {
        let mut files: Vec<_> = super::kept::tasks().chain(has_extra.then(|| command("extra", on_consul()))).collect();
        files.iter_mut().for_each(scenario.mutate_task);
        return files;
    }
    if scenario.has_pools() {
        return super::pools::tasks().chain(has_extra.then(|| command("extra", on_consul()))).collect();
    }
    let mut files = vec![
        module(module_name, on_consul()),
        command(BACKUP, on_schedule(EVEN_SECONDS)),
        command(MANUAL, on_schedule("0 0 1 1 * 2090")),
    ];
    if scenario.loses_states() {
        // A run that placed a warning on its task gets no second attempt.
        files[0].run.retry_later = RETRY_LATER;
    }
    if scenario.has_devices() {
        files.extend(super::devices::tasks());
    }
    if scenario.is_operated() {
        files.extend(operated_tasks(scenario.has_edits() && has_extra));
    }
    files.extend(scenario.has_editions().then(|| editions::task(host.edition)));
    files.extend((module_name == RENAMED).then(|| module(UNRELATED, Condition::None)));
    files.extend((scenario.name == Scenario::BACKENDS.name).then(|| module(EXTERNAL, on_consul())));
    files.extend(site);
    files.extend(has_extra.then(|| command("extra", on_consul())));
    files.iter_mut().for_each(scenario.mutate_task);
    files
}

fn operated_tasks(has_policy: bool) -> [TaskSpec; 4] {
    let ms = Duration::from_millis;
    let mut reviewed = module(REVIEWED, on_consul());
    reviewed.run.review.approval = Approval::Always;
    reviewed.run.review.policy.extend(has_policy.then(|| "policy".to_owned()));
    (reviewed.run.drift, reviewed.run.retry_later) = (Some(Drift { every: ms(300), corrects: true }), RETRY_LATER);

    let mut guarded = command(GUARDED, on_services());
    guarded.guards = Guards { min_instances: Some(MIN_INSTANCES.into()), max_change_percent: Some(50) };
    guarded.buffer = Some(Buffer { min: ms(100), max: ms(400) });
    (guarded.park, guarded.run.retry_later) = (Some(Park { after: 2, base: ms(400), cap: ms(1_500) }), RETRY_LATER);
    [reviewed, guarded, module(LAB, on_consul()), command("peers", Condition::Members { use_as_module_input: true })]
}
