//! Resolved task definitions, independent of configuration syntax.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::consul_query::{CatalogQuery, KvQuery, RegexpQuery, ServiceQuery};
pub use super::drift::Drift;
pub use super::inherited::{GlobalDefault, InheritedDefaults};
pub use super::retry_later::RetryLater;
pub use super::review::{Approval, ReviewSettings};
use super::run_data::{InputData, input_blocks};
pub use super::run_on::{Executor, Executors, RunOn};
pub use super::run_options::{Inherit, Limits, REDACTED, RunAs, RunEnv, RunOptions};
use crate::definition::{InventoryQuery, Query, SourceId};
use crate::ids::TaskName;

/// A task definition: what to run, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSpec {
    /// The task name: `[A-Za-z_][A-Za-z0-9_-]*`, at most 64 characters, and case-insensitively unique.
    pub name: TaskName,
    /// A human-readable description.
    pub description: String,
    /// Whether the task is allowed to run.
    pub enabled: bool,
    /// The condition that triggers the task.
    pub condition: Condition,
    /// Additional inputs that do not trigger runs (`module_input`).
    pub inputs: Vec<ModuleInput>,
    /// The command or module to run.
    pub work: Work,
    /// The buffer period. If `None`, each trigger causes a run immediately. Always `None` for `schedule`.
    pub buffer: Option<Buffer>,
    /// The retry policy for failed attempts.
    pub retry: Retry,
    /// When to suspend (park) the task after repeated failures. `None` means never, as in CTS.
    pub park: Option<Park>,
    /// Thresholds that stop the task from applying suspicious input changes.
    pub guards: Guards,
    /// How long a run has between SIGINT and SIGKILL.
    pub grace: Duration,
    /// The maximum duration of a run, if any.
    pub timeout: Option<Duration>,
    /// The task's working directory.
    pub working_dir: PathBuf,
    /// Run options. The default is not stored.
    #[serde(default, skip_serializing_if = "RunOptions::is_default")]
    pub run: RunOptions,
}

impl TaskSpec {
    /// Creates a task with default settings. It has no condition, so it runs when a new leader is elected and on
    /// request.
    pub fn new(name: &str, work: Work) -> Self {
        Self {
            name: name.into(),
            description: String::new(),
            enabled: true,
            condition: Condition::None,
            inputs: Vec::new(),
            work,
            buffer: None,
            retry: Retry::default(),
            park: None,
            guards: Guards::default(),
            grace: Duration::from_secs(10),
            timeout: None,
            working_dir: name.into(),
            run: RunOptions::default(),
        }
    }

    /// Returns the module source, or `None` for a command task.
    pub fn module(&self) -> Option<&str> {
        if let Work::Terraform(work) = &self.work { Some(&work.module) } else { None }
    }

    /// Returns the task's providers that have the form `name.alias`.
    pub fn provider_aliases(&self) -> impl Iterator<Item = &String> {
        let providers = if let Work::Terraform(work) = &self.work { work.providers.as_slice() } else { &[] };
        providers.iter().filter(|id| id.contains('.'))
    }

    /// Whether the task runs only on its schedule and on request. This holds for scheduled commands, such as backups or
    /// restarts. A module must track its configuration, so it also runs when it is created and when a leader is elected
    /// (as in CTS).
    pub fn runs_only_on_schedule(&self) -> bool {
        matches!((&self.condition, &self.work), (Condition::Schedule { .. }, Work::Command { .. }))
    }

    /// Whether the task corrects drift with *repeats*: a command has no plan, so it runs again whenever it was idle for
    /// the interval in its `drift` block.
    pub fn repeats(&self) -> bool {
        self.module().is_none() && self.condition.watches_data() && self.run.drift.is_some_and(|drift| drift.corrects)
    }

    /// Whether a condition trigger can be skipped if the run's inputs are unchanged. A task that does not receive the
    /// data it watches reads it directly, and is never skipped.
    pub fn skips_unchanged(&self) -> bool {
        !self.run.applies_unchanged && input_blocks(self).iter().all(|part| part.rendered)
    }

    /// Whether the task uses or watches the cluster membership.
    pub fn uses_members(&self) -> bool {
        self.condition.watches_members() || self.inputs.contains(&ModuleInput::Members)
    }

    /// Returns the tasks whose outputs this task consumes.
    pub fn output_dependencies(&self) -> impl Iterator<Item = &TaskName> {
        self.inputs
            .iter()
            .filter_map(|it| if let ModuleInput::Outputs(tasks) = it { Some(tasks) } else { None })
            .flatten()
    }

    /// Returns the task's direct dependencies, through `after` or outputs.
    pub fn depends_on(&self) -> impl Iterator<Item = &TaskName> {
        let after = &self.run.rollout.after;
        after.iter().chain(self.output_dependencies().filter(|task| !after.contains(*task)))
    }

    /// Returns the task's distinct queries in variables file order, with the condition's queries first.
    pub fn queries(&self) -> Vec<Query> {
        let mut queries = self.condition.queries();
        for query in self.inputs.iter().flat_map(ModuleInput::queries) {
            if !queries.contains(&query) {
                queries.push(query);
            }
        }
        queries
    }

    /// The services of the task's conditions and module inputs.
    pub fn services(&self) -> impl Iterator<Item = &Services> {
        self.condition.services().chain(self.inputs.iter().filter_map(|input| match input {
            ModuleInput::Services(services) => Some(services),
            _ => None,
        }))
    }

    /// Returns the distinct queries whose results the module or command receives.
    pub(crate) fn input_queries(&self) -> Vec<Query> {
        let blocks = input_blocks(self).into_iter().filter(|block| block.rendered);
        let queries = blocks.flat_map(|block| match block.data {
            InputData::Services(services) => services.queries(),
            InputData::Catalog(catalog) => vec![catalog.clone().into()],
            InputData::Kv(kv) => vec![kv.clone().into()],
            InputData::Members | InputData::Outputs => Vec::new(),
        });
        queries.collect_set().into_iter().collect()
    }

    /// Returns the queries for the `services` input, each with the `cts_user_defined_meta` for its instances.
    pub fn input_service_queries(&self) -> Vec<(Query, &BTreeMap<String, String>)> {
        let blocks = input_blocks(self).into_iter().filter(|block| block.rendered);
        let services = blocks.filter_map(|block| match block.data {
            InputData::Services(services) => Some(services),
            _ => None,
        });
        services.flat_map(Services::queries_with_meta).collect()
    }

    /// The task's queries to inventories.
    pub fn inventory_queries(&self) -> impl Iterator<Item = &InventoryQuery> {
        self.services().filter_map(|services| match services {
            Services::Inventory { query, .. } => Some(query),
            _ => None,
        })
    }

    /// Whether the task is a *pool*, which keeps running while one of its `services` sources is down. A pool has
    /// instances and several conditions, or deprecated `service` blocks for several datacenters.
    pub fn is_pool(&self) -> bool {
        self.services().any(|services| self.condition.has_multiple_blocks() || services.spans_datacenters())
    }

    /// Returns the sources that the task queries.
    pub fn sources(&self) -> BTreeSet<SourceId> {
        self.queries().iter().map(Query::source).collect_set()
    }
}

/// The condition that triggers a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// A cron schedule in CTS's dialect.
    Schedule {
        /// The validated cron expression, as configured.
        cron: String,
        /// The time zone name. `None` uses the leader's local time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timezone: Option<String>,
    },
    /// A change of the cluster's own membership.
    Members {
        /// Whether to also pass the members to the task as input.
        use_as_module_input: bool,
    },
    /// Any change in the service query results.
    Services {
        /// The services to watch.
        services: Services,
        /// Whether to also pass the services to the task as input.
        use_as_module_input: bool,
    },
    /// A change of the set of service names.
    CatalogServices {
        /// The service names to watch.
        catalog: CatalogQuery,
        /// Whether to also pass the names and tags to the task as input.
        use_as_module_input: bool,
    },
    /// A change of a key, or of any key under a prefix.
    ConsulKv {
        /// The keys to watch.
        kv: KvQuery,
        /// Whether to also pass the key-value pairs to the task as input.
        use_as_module_input: bool,
    },
    /// No condition: the task runs when a new leader is elected, and on request.
    None,
    /// Two or more `condition` blocks, each of which triggers the task. None of them is a schedule.
    Multiple(Vec<Self>),
}

impl Condition {
    /// The maximum number of `condition` blocks in a task.
    pub const MAX_BLOCKS: usize = 64;

    /// Combines the `condition` blocks of a task. A single block keeps its stored form, and so its hash.
    pub fn from_blocks(mut blocks: Vec<Self>) -> Self {
        if blocks.len() > 1 { Self::Multiple(blocks) } else { blocks.pop().unwrap_or(Self::None) }
    }

    /// The individual blocks, in configuration order.
    pub fn blocks(&self) -> &[Self] {
        match self {
            Self::None => &[],
            Self::Multiple(blocks) => blocks,
            single => std::slice::from_ref(single),
        }
    }

    /// Whether the task has more than one `condition` block.
    pub fn has_multiple_blocks(&self) -> bool {
        matches!(self, Self::Multiple(_))
    }

    /// Whether changes to data trigger the task, rather than a schedule or nothing.
    pub fn watches_data(&self) -> bool {
        !matches!(self, Self::Schedule { .. } | Self::None)
    }

    /// Whether a change of the cluster membership triggers the task.
    pub fn watches_members(&self) -> bool {
        self.blocks().iter().any(|block| matches!(block, Self::Members { .. }))
    }

    /// The services of each `services` block.
    pub fn services(&self) -> impl Iterator<Item = &Services> {
        self.blocks().iter().filter_map(|block| match block {
            Self::Services { services, .. } => Some(services),
            _ => None,
        })
    }

    /// Returns the queries that the condition watches.
    pub fn queries(&self) -> Vec<Query> {
        match self {
            Self::Services { services, .. } => services.queries(),
            Self::CatalogServices { catalog, .. } => vec![Query::from(catalog.clone())],
            Self::ConsulKv { kv, .. } => vec![Query::from(kv.clone())],
            Self::Schedule { .. } | Self::Members { .. } | Self::None => Vec::new(),
            Self::Multiple(blocks) => {
                let mut seen = BTreeSet::new();
                blocks.iter().flat_map(Self::queries).filter(|query| seen.insert(query.clone())).collect()
            }
        }
    }

    /// The label of a single block, as CTS writes it.
    pub fn kind(&self) -> Option<&'static str> {
        match self {
            Self::Schedule { .. } => Some("schedule"),
            Self::Members { .. } => Some("members"),
            Self::Services { .. } => Some("services"),
            Self::CatalogServices { .. } => Some("catalog-services"),
            Self::ConsulKv { .. } => Some("consul-kv"),
            Self::None | Self::Multiple(_) => None,
        }
    }
}

/// A task input that does not trigger runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ModuleInput {
    /// The cluster's members.
    Members,
    /// Services with their instances.
    Services(Services),
    /// Keys and values.
    ConsulKv(KvQuery),
    /// The outputs of these tasks.
    Outputs(BTreeSet<TaskName>),
}

impl ModuleInput {
    /// Returns the queries that supply this input.
    pub fn queries(&self) -> Vec<Query> {
        match self {
            Self::Members | Self::Outputs(_) => Vec::new(),
            Self::Services(services) => services.queries(),
            Self::ConsulKv(kv) => vec![Query::from(kv.clone())],
        }
    }
}

/// The services that a task watches or uses as input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Services {
    /// Named services, with one query each. `names = [..]` gives them all the same options; the deprecated `services`
    /// list can set per-service options through `service` blocks.
    Names(Vec<NamedService>),
    /// All services whose names match a regexp.
    Regexp {
        /// The regexp and query options.
        query: RegexpQuery,
        /// `cts_user_defined_meta`, copied to every service.
        meta: BTreeMap<String, String>,
    },
    /// Services from an inventory. The other variants query Consul.
    Inventory {
        /// The inventory and the services to select.
        query: InventoryQuery,
        /// `cts_user_defined_meta`, copied to every service.
        meta: BTreeMap<String, String>,
    },
}

/// A named service and its user-defined metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedService {
    /// The query for the service.
    pub query: ServiceQuery,
    /// `cts_user_defined_meta`, copied to every instance.
    pub meta: BTreeMap<String, String>,
}

impl Services {
    fn spans_datacenters(&self) -> bool {
        matches!(self, Self::Names(services) if services.iter().any(|it| it.query.datacenter != services[0].query.datacenter))
    }

    /// Whether the instances get Consul's weights.
    pub fn has_weights(&self) -> bool {
        match self {
            Self::Names(services) => services.iter().any(|it| it.query.weights),
            Self::Regexp { query, .. } => query.weights,
            Self::Inventory { .. } => false,
        }
    }

    /// Returns one query per named Consul service, or a single query for a regexp or inventory.
    pub fn queries(&self) -> Vec<Query> {
        self.queries_with_meta().into_iter().map(|(query, _)| query).collect()
    }

    /// Returns the queries, each with the `cts_user_defined_meta` for its instances.
    pub fn queries_with_meta(&self) -> Vec<(Query, &BTreeMap<String, String>)> {
        match self {
            Self::Names(services) => services.iter().map(|it| (it.query.clone().into(), &it.meta)).collect(),
            Self::Regexp { query, meta } => vec![(query.clone().into(), meta)],
            Self::Inventory { query, meta } => vec![(Query::Inventory(query.clone()), meta)],
        }
    }
}

/// When to suspend (park) a task that keeps failing. If triggered while parked, the task runs once when the delay
/// expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Park {
    /// The number of consecutive failed runs, each including its retries, after which the task is parked.
    pub after: u32,
    /// The initial delay, which doubles with each further failed run.
    pub base: Duration,
    /// The maximum delay.
    pub cap: Duration,
}

/// Thresholds that stop a task from applying a loss of instances. Disabled by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guards {
    /// The minimum total number of instances required to run.
    pub min_instances: Option<u32>,
    /// The task does not run if more than this percentage of the last applied instances are gone.
    pub max_change_percent: Option<u8>,
}

/// The command or module to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// A command, executed without a shell. Receives its input as JSON on stdin and in the file at `QUORATE_INPUT`.
    Command {
        /// The program and its arguments. Empty for a task that only writes its templates.
        argv: Vec<String>,
    },
    /// A Terraform module.
    Terraform(TerraformWork),
}

/// A Terraform module with its inputs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerraformWork {
    /// Module source; a local path is absolute here.
    pub module: String,
    /// Registry module version; empty when none.
    pub version: String,
    /// `name` or `name.alias` of providers.
    pub providers: Vec<String>,
    /// Maps each variable name to an HCL or JSON literal, or to a template that renders the value.
    pub variables: BTreeMap<String, String>,
}

impl fmt::Debug for TerraformWork {
    /// Omits the variable values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variables: Vec<&String> = self.variables.keys().collect();
        let mut builder = f.debug_struct("TerraformWork");
        builder
            .field("module", &super::address::redact_credentials(&self.module))
            .field("version", &self.version)
            .field("providers", &self.providers);
        builder.field("variables", &variables).finish()
    }
}

/// A buffer period, which coalesces several triggers into one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buffer {
    /// The delay after a trigger. Each new trigger restarts it.
    pub min: Duration,
    /// The maximum delay after the first trigger.
    pub max: Duration,
}

impl Buffer {
    /// The default buffer period, as in CTS.
    pub const DEFAULT: Self = Self { min: Duration::from_secs(5), max: Duration::from_secs(20) };
}

/// The retry policy for failed attempts. The defaults match CTS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// The number of attempts after the first. Defaults to 2.
    pub retries: u32,
    /// The initial backoff, which doubles with each retry and gets up to 50% jitter added. Defaults to 1 s.
    pub base: Duration,
    /// The maximum backoff. Defaults to 15 min.
    pub cap: Duration,
}

impl Default for Retry {
    fn default() -> Self {
        Self { retries: 2, base: Duration::from_secs(1), cap: Duration::from_mins(15) }
    }
}
