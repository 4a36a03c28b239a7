//! The summary of a valid configuration: the agent, its cluster and its tasks.

use std::collections::BTreeMap;
use std::fmt::Write;

use quorate_base::clock;
use quorate_base::secret::has_secret_argument;
use quorate_base::tls::server::Tls;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::definition::cron::Upcoming;
use quorate_core::definition::duration::show;
use quorate_core::definition::spec::{Condition, Executors, RunOn, TaskSpec, Work};
use quorate_proto::identity::AgentRole;
use serde::Serialize;

use super::rollout::{BlocksSummary, RolloutSummary};
use crate::settings::{AtRest, HighAvailability, Settings};

/// The summary of a valid configuration.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// The agent ID.
    pub id: String,
    /// The agent's role: `agent` or `witness`.
    pub role: &'static str,
    /// The API address.
    pub http_addr: String,
    /// The TLS mode: `off`, `on`, or `mutual` if client certificates are required.
    pub http_tls: &'static str,
    /// The permissions of anonymous callers: `deny`, `read`, or `write`.
    pub access: &'static str,
    /// Whether the `access` block controls access.
    pub tokens: bool,
    /// The absolute path of the data directory.
    pub data_dir: String,
    /// The absolute path of the directory that contains the task directories.
    pub working_dir: String,
    /// The cluster settings, or `None` for a single agent.
    pub cluster: Option<ClusterSummary>,
    /// The agent's labels, for `run_on`.
    pub labels: BTreeMap<String, String>,
    /// The maximum number of concurrent runs on this agent.
    pub capacity: usize,
    /// The executors of runs: `leader` or `members`.
    pub executors: &'static str,
    /// The tasks in the order of the configuration.
    pub tasks: Vec<TaskSummary>,
    /// The targets and windows.
    #[serde(flatten)]
    pub blocks: BlocksSummary,
}

/// A summary of the cluster settings.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterSummary {
    /// The cluster name.
    pub name: String,
    /// `quorum` or `alive`.
    pub leadership: &'static str,
    /// The number of agents that bootstrap the cluster.
    pub expect: u16,
    /// The seeds as `host:port`, sorted.
    pub join: Vec<String>,
    /// Further members to join through.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub contacts: Vec<String>,
    /// The address for gossip.
    pub bind: String,
    /// The advertised address, or `None` if it is detected at startup.
    pub advertise: Option<String>,
    /// Whether traffic between agents is encrypted.
    pub encrypted: bool,
    /// Whether stored data is encrypted.
    pub state_encrypted: bool,
    /// Name of the profile.
    pub profile: String,
    /// The longest that the leader can stall without a failover, which is also about the time to detect its failure:
    /// the probe period plus the suspicion timeout.
    pub detection: String,
    /// Length of the lease.
    pub lease: String,
    /// How long a returning agent with a lower ID waits before it becomes the leader.
    pub settle: String,
    /// The Consul key that acts as the witness.
    pub witness: Option<String>,
}

/// A summary of one task.
#[derive(Debug, Clone, Serialize)]
pub struct TaskSummary {
    /// The task name.
    pub name: String,
    /// Whether the task is enabled.
    pub enabled: bool,
    /// A description of when the task runs.
    pub condition: String,
    /// The task's command or module.
    pub runs: String,
    /// The buffer period, such as `5s to 20s`, or `none`.
    pub buffer: String,
    /// Which members may run the task.
    pub run_on: RunOn,
    /// The next scheduled times, if the task has a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Upcoming>,
    /// The task's targets, windows and dependencies.
    #[serde(flatten)]
    pub rollout: RolloutSummary,
}

impl From<&Settings> for Summary {
    fn from(settings: &Settings) -> Self {
        let local_zone = clock::local_zone().name;
        Self {
            id: settings.id.to_string(),
            role: settings.role().as_str(),
            http_addr: settings.api.addr.to_string(),
            http_tls: match &settings.api.tls {
                None => "off",
                Some(Tls { client_cas: None, .. }) => "on",
                Some(_) => "mutual",
            },
            access: settings.api.access.as_ref().map_or("write", |rules| rules.default.as_str()),
            tokens: settings.api.access.is_some(),
            data_dir: settings.data_dir.display().to_string(),
            working_dir: settings.runs.working_dir.display().to_string(),
            cluster: settings.cluster.as_ref().map(ClusterSummary::from),
            labels: settings.runs.executor.labels.clone(),
            capacity: settings.runs.executor.capacity,
            executors: match settings.runs.executors {
                Executors::Leader => "leader",
                Executors::Members => "members",
            },
            tasks: settings.tasks.iter().map(|task| TaskSummary::new(task, settings, &local_zone)).collect(),
            blocks: BlocksSummary::new(&settings.blocks),
        }
    }
}

impl From<&HighAvailability> for ClusterSummary {
    fn from(ha: &HighAvailability) -> Self {
        let timing = &ha.cluster.timing;
        Self {
            name: ha.cluster.name.clone(),
            leadership: match ha.cluster.mode {
                LeadershipMode::Quorum => "quorum",
                LeadershipMode::Alive => "alive",
            },
            expect: ha.cluster.expect,
            join: ha.cluster.seeds.clone(),
            contacts: ha.cluster.contacts.clone(),
            bind: ha.bind.to_string(),
            advertise: ha.advertise.map(|addr| addr.to_string()),
            encrypted: !ha.keys.is_empty(),
            state_encrypted: ha.at_rest.as_ref().is_some_and(AtRest::encrypts),
            profile: ha.profile.to_string(),
            detection: show(timing.gossip.probe_period.saturating_add(timing.gossip.suspect_to_down)),
            lease: show(timing.lease.grant),
            settle: show(timing.lease.settle),
            witness: ha.witness.clone(),
        }
    }
}

/// Briefly describes when a condition triggers its task.
fn describe(condition: &Condition, task: &TaskSpec) -> String {
    match condition {
        Condition::Schedule { cron, .. } => format!("schedule {cron}"),
        Condition::Members { .. } => "members change".to_owned(),
        Condition::Services { .. } => "services change".to_owned(),
        Condition::CatalogServices { .. } => "catalog changes".to_owned(),
        Condition::ConsulKv { kv, .. } => format!("key {} changes", kv.path),
        Condition::None if !task.run.rollout.after.is_empty() => "other tasks succeed".to_owned(),
        Condition::None => "take-over only".to_owned(),
        Condition::Multiple(blocks) => {
            let mut texts: Vec<String> = blocks.iter().map(|block| describe(block, task)).collect();
            texts.dedup();
            format!("{} ({} conditions)", texts.join(" or "), blocks.len())
        }
    }
}

impl TaskSummary {
    fn new(task: &TaskSpec, settings: &Settings, local_zone: &str) -> Self {
        Self {
            name: task.name.to_string(),
            enabled: task.enabled,
            condition: describe(&task.condition, task),
            runs: match &task.work {
                Work::Command { argv } => {
                    let command = argv.split_first().map(|(program, arguments)| {
                        if has_secret_argument(arguments) {
                            format!("{program} (arguments hidden)")
                        } else {
                            argv.join(" ")
                        }
                    });
                    let writes = task.run.templates.iter().map(|template| format!("write {}", template.destination));
                    writes.chain(command).collect::<Vec<_>>().join(", ")
                }
                Work::Terraform(work) => {
                    format!("module {}", quorate_core::definition::address::redact_credentials(&work.module))
                }
            },
            buffer: task
                .buffer
                .map_or_else(|| "none".to_owned(), |buffer| format!("{} to {}", show(buffer.min), show(buffer.max))),
            rollout: RolloutSummary::new(&task.run.rollout, &settings.blocks),
            run_on: task.run.run_on.clone(),
            schedule: Upcoming::for_task(task, local_zone, &clock::local()),
        }
    }
}

impl Summary {
    pub(super) fn write(&self, out: &mut String) -> std::fmt::Result {
        let (scheme, mtls_note) = match self.http_tls {
            _ if self.http_addr.starts_with("unix://") => ("", ""),
            "off" => ("http://", ""),
            "on" => ("https://", ""),
            _ => ("https://", " (client certificate required)"),
        };
        writeln!(out, "agent    {}, API on {scheme}{}{mtls_note}", self.id, self.http_addr)?;
        if self.role == AgentRole::Witness.as_str() {
            writeln!(out, "         a witness: votes and replicates data, never becomes the leader, runs no tasks")?;
        }
        if self.tokens {
            let anonymous_access = match self.access {
                "deny" => "anonymous callers are denied",
                "read" => "anonymous callers may read",
                _ => "anonymous callers may do everything except manage tokens",
            };
            writeln!(out, "         access control is enabled, {anonymous_access}")?;
        }
        writeln!(out, "         data in {}", self.data_dir)?;
        writeln!(out, "         tasks in {}", self.working_dir)?;
        match &self.cluster {
            None => writeln!(out, "cluster  none: a single agent, which is always the leader")?,
            Some(cluster) => cluster.write(out)?,
        }
        let delegates_runs = self.cluster.is_some() && self.executors == "members";
        if delegates_runs {
            self.write_executors(out)?;
        }
        self.blocks.write(out)?;
        if self.tasks.is_empty() {
            return writeln!(out, "tasks    none");
        }
        let width = self.tasks.iter().map(|task| task.name.len()).max().unwrap_or_default();
        let condition_width = self.tasks.iter().map(|task| task.condition.len()).max().unwrap_or_default();
        for (i, task) in self.tasks.iter().enumerate() {
            let heading = if i == 0 { "tasks" } else { "" };
            let disabled_note = if task.enabled { "" } else { " (disabled)" };
            writeln!(
                out,
                "{heading:8} {:width$}  {:condition_width$}  {}{disabled_note}",
                task.name, task.condition, task.runs
            )?;
            if let Some(schedule) = &task.schedule {
                writeln!(out, "{:8} {:width$}  {}", "", "", schedule.describe_zone())?;
                writeln!(out, "{:8} {:width$}  next: {}", "", "", schedule.format_times())?;
            }
            for line in task.rollout.lines() {
                writeln!(out, "{:8} {:width$}  {line}", "", "")?;
            }
            if delegates_runs && task.run_on != RunOn::default() {
                let spread = if task.run_on.spread { ", on the member with the fewest runs" } else { "" };
                writeln!(out, "{:8} {:width$}  on {}{spread}", "", "", task.run_on)?;
            }
        }
        Ok(())
    }

    fn write_executors(&self, out: &mut String) -> std::fmt::Result {
        let labels: Vec<String> = self.labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
        let labels =
            if labels.is_empty() { "without labels".to_owned() } else { format!("labels {}", labels.join(" ")) };
        let runs = if self.capacity == 1 { "1 run".to_owned() } else { format!("{} runs", self.capacity) };
        writeln!(out, "         members execute runs: this agent takes {runs} at a time, {labels}")
    }
}

impl ClusterSummary {
    fn write(&self, out: &mut String) -> std::fmt::Result {
        let encryption = if self.encrypted { "encrypted" } else { "not encrypted" };
        writeln!(out, "cluster  {}, gossip on {} ({encryption})", self.name, self.bind)?;
        let advertise = self.advertise.as_deref().unwrap_or("the local address that routes to the seeds");
        writeln!(out, "         advertises {advertise}")?;
        let bootstrap = if self.expect == 1 {
            "bootstraps with 1 agent".to_owned()
        } else {
            format!("bootstraps with {} agents", self.expect)
        };
        let join = if self.join.is_empty() { "no seeds".to_owned() } else { self.join.join(", ") };
        if self.contacts.is_empty() {
            writeln!(out, "         {bootstrap}, joins {join}")?;
        } else {
            let addresses = [self.join.as_slice(), self.contacts.as_slice()].concat().join(", ");
            writeln!(out, "         joins an existing cluster through {addresses}")?;
            if self.leadership == "quorum" {
                writeln!(out, "         `contacts` is set: bootstraps a new cluster only with -paused, for a restore")?;
            }
        }
        let tolerance = match self.leadership {
            "quorum" if self.witness.is_some() => "survives the loss of either 1 agent or Consul".to_owned(),
            "quorum" => format!("survives the loss of {} of the initial voters", (self.expect.max(1) - 1) / 2),
            _ => "two leaders are possible during a network partition".to_owned(),
        };
        let election = if self.leadership == "quorum" { "requires a quorum" } else { "requires no quorum" };
        writeln!(out, "         leader election {election}: {tolerance}")?;
        if let Some(path) = &self.witness {
            writeln!(out, "         Consul witness key: {path}")?;
        }
        let stored_data =
            if self.leadership == "quorum" { "tasks, events and Terraform state" } else { "tasks and events" };
        let at_rest = if self.state_encrypted { "encrypted (at_rest)" } else { "in plain text (see at_rest)" };
        writeln!(out, "         {stored_data} are on the disk of each agent, {at_rest}")?;
        writeln!(out, "         profile {}: lease {}, settle {}", self.profile, self.lease, self.settle)
    }
}
