//! Checks whether this machine can run an agent with a valid configuration, for `start` and `config check`.
//!
//! The checks create nothing and contact no server: they read files and try to listen on addresses. A problem that
//! exists only while another process runs is a note; everything else is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;

use quorate_agent::{StartError, check};
use quorate_api::Addr;
use quorate_base::secret::has_secret_argument;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::settings::LeadershipMode;
use quorate_config::{ADMIN_SOCKET, Settings};
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::revision::ModuleDefinition;
use quorate_report::audit::{self, LogFile};
use quorate_report::notify;
use quorate_report::syslog::{Socket, Syslog};
use quorate_report::telemetry;
use quorate_run::runner::machine::{DEFAULT_PATH, check_command};
use quorate_source::{consul, vault};
use quorate_terraform::revision::{LocalModules, VariableFiles};
use quorate_terraform::template::{self, Lookup, RenderError, RunTemplates};
use quorate_terraform::{handler, module_syntax, module_variables, unlisted_providers, workspace};

use super::exit::Exit;
use super::listeners;
use super::start_problem::{Impact, StartProblem, format_error_chain};

/// The resources that the agent will use at startup.
#[derive(Debug, Clone, Copy)]
pub struct StartResources {
    /// Whether to check the data directory. `start` skips this, because it opens the directory next and reports errors
    /// then.
    pub data_dir: bool,
    /// Whether to check the API and gossip addresses.
    pub listeners: bool,
}

/// Returns all problems that would affect startup or runs on this machine.
pub fn start_problems(
    settings: &Settings,
    env: &BTreeMap<String, String>,
    resources: StartResources,
) -> Vec<StartProblem> {
    let mut problems = Vec::from_iter(quorate_base::clock::local_zone().problem.map(StartProblem::warning));
    let mut add = |outcome: Result<(), StartProblem>| problems.extend(outcome.err());
    let mut agent_pid = None;
    if resources.data_dir
        && let Err(error) = check::data_dir(&settings.data_dir, &settings.id)
    {
        agent_pid = error.running_agent();
        add(Err(if error.is_in_use() {
            let process = agent_pid.map_or_default(|pid| format!(" (process ID {pid})"));
            StartProblem { text: format!("an agent is running with this data_dir{process}"), impact: Impact::InUse }
        } else {
            StartProblem::from_start_error(&error)
        }));
    }
    // A restart frees the addresses of the running agent.
    let unless_own = |addr: &Addr, problem: StartProblem| match (problem.impact, agent_pid) {
        (Impact::InUse, Some(pid)) if listeners::is_used_only_by(addr, pid) => Ok(()),
        _ => Err(problem),
    };
    if resources.listeners {
        add(check_leadership_mode(settings));
        add(check_api_address(settings).or_else(|problem| unless_own(&settings.api.addr, problem)));
        add(check_admin_socket(settings));
        if let Some(ha) = &settings.cluster {
            add(check_port_conflict(&settings.api.addr, ha.bind));
            add(check::network(ha.bind, ha.advertise)
                .or_else(|error| unless_own(&Addr::Tcp(ha.bind), StartProblem::from_start_error(&error))));
        }
    }
    if let Some(audit) = settings.api.audit.as_ref().filter(|_| resources.listeners) {
        add(check_audit_trail(audit, settings.reporting.log.syslog.as_ref()));
    }
    if settings.tasks.iter().any(|task| matches!(task.work, Work::Terraform(_))) {
        let dir = &settings.runs.working_dir;
        add(check::directory(dir).map_err(|error| {
            StartProblem::error(format!("the working directory {} cannot be used: {error}", dir.display()))
        }));
    }
    if let Some(consul) = &settings.sources.consul {
        add(consul::Client::check(consul).map_err(|error| StartProblem::from_start_error(&StartError::Consul(error))));
    }
    for block in &settings.reporting.notify {
        add(notify::Sender::new(block.clone(), Vec::new()).map(drop).map_err(|reason| {
            StartProblem::from_start_error(&StartError::Notify { name: block.name.clone(), why: reason.to_string() })
        }));
    }
    if let Some(telemetry) = &settings.reporting.telemetry {
        let exporter = telemetry::Exporter::new(telemetry, Vec::new());
        add(exporter.map(drop).map_err(|reason| StartProblem::from_start_error(&StartError::Telemetry(reason))));
    }
    let template_lookups = template::lookups(&settings.terraform, settings.sources.vault.is_some());
    if let Some(vault) = &settings.sources.vault {
        let needs_vault = template_lookups.as_ref().is_ok_and(|lookups| lookups.keys().any(Lookup::is_vault));
        add(vault::Client::check(vault).map_err(|error| StartProblem {
            text: error.to_string(),
            // Vault is needed only if there is a secret to read.
            impact: if needs_vault { Impact::Fatal(Exit::Error) } else { Impact::Warning },
        }));
    }
    // Every module needs the backend. An unset variable in a provider block fails only the tasks that list the block.
    let mut errors = Vec::from_iter(template_lookups.err().map(|error| error.to_string()));
    errors.extend(template::local_errors(settings.terraform.for_tasks(&[]), env).iter().map(ToString::to_string));
    let block_errors =
        template::local_errors(quorate_terraform::Settings { backend: None, ..settings.terraform.clone() }, env);
    errors.extend(
        block_errors.iter().filter(|error| !matches!(error, RenderError::MissingValue(..))).map(ToString::to_string),
    );
    for text in errors {
        add(Err(StartProblem { text, impact: Impact::Fatal(Exit::Error) }));
    }
    for inventory in &settings.sources.inventories {
        for reason in check::inventory_problems(inventory, &run_search_path(&inventory.as_task(), settings, env)) {
            add(Err(StartProblem::warning(format!("inventory {:?} cannot be polled: {reason}", inventory.name))));
        }
    }
    problems.extend(settings.tasks.iter().flat_map(|task| task_problems(task, settings, env)));
    problems.extend(settings.tasks.iter().flat_map(|task| provider_warnings(task, settings)));
    if resources.listeners {
        problems.extend(super::registration::unreachable_check_warning(settings).map(StartProblem::warning));
    }
    problems
}

/// Returns the problems that would fail a task's runs on this machine, as far as they can be found without a server.
pub(super) fn task_problems(task: &TaskSpec, settings: &Settings, env: &BTreeMap<String, String>) -> Vec<StartProblem> {
    let mut reasons = if settings.may_run(task) { missing_secrets(task, settings, env) } else { Vec::new() };
    reasons.extend(module_errors(task));
    // Skip a task that may run on other members, which have their own programs and directories.
    if task.run.run_on.is_default() {
        reasons.extend(check::task_problems(task, &run_search_path(task, settings, env)));
    }
    if let Work::Terraform(work) = &task.work {
        reasons.extend(workspace::check(task, work, &settings.terraform).err().map(|error| error.to_string()));
        let mut env = env.clone();
        env.extend(task.run.env.clone().unwrap_or_default().merged_over(&settings.runs.env).set);
        reasons.extend(handler::for_task(&settings.terraform, work, &env).err().map(|error| error.to_string()));
    }
    reasons.iter().map(|reason| cannot_run(task, reason)).collect()
}

/// Returns warnings about the providers that a task's local module uses without their blocks. A deployment gets them from
/// its plan instead, which covers any module.
fn provider_warnings(task: &TaskSpec, settings: &Settings) -> Vec<StartProblem> {
    let warnings = match &task.work {
        Work::Terraform(work) if settings.may_run(task) => {
            unlisted_providers::in_local_module(work, &settings.terraform)
        }
        _ => Vec::new(),
    };
    warnings.iter().map(|text| StartProblem::warning(format!("task {:?}: {text}", task.name))).collect()
}

/// Returns why this machine cannot start a task's command, if its program or script is missing.
pub(super) fn missing_program(task: &TaskSpec, settings: &Settings, env: &BTreeMap<String, String>) -> Option<String> {
    let Work::Command { argv } = &task.work else { return None };
    check_command(argv, &run_search_path(task, settings, env)).err().map(|error| error.to_string())
}

/// Returns the syntax errors in a task's local module, and the variables that do not match the task's.
pub fn module_errors(task: &TaskSpec) -> impl Iterator<Item = String> {
    module_syntax::errors(task).into_iter().chain(module_variables::mismatches(task))
}

/// Returns warnings about what the cluster will store with these tasks.
pub fn storage_warnings(tasks: &[TaskSpec], settings: &Settings) -> Vec<StartProblem> {
    module_file_warnings(tasks, settings).into_iter().chain(secret_argument_warnings(tasks)).collect()
}

/// Returns warnings about the local module files that will be stored with task revisions. An agent reports the same
/// warnings when it stores a revision.
fn module_file_warnings(tasks: &[TaskSpec], settings: &Settings) -> Vec<StartProblem> {
    if settings.cluster.as_ref().is_some_and(|ha| ha.cluster.mode == LeadershipMode::Alive) {
        return Vec::new();
    }
    let variable_files = VariableFiles::from_paths(&settings.metadata.variable_files);
    let sources = LocalModules::new(&settings.data_dir, &settings.runs.working_dir, variable_files);
    let directory = |task: &TaskSpec| {
        let Work::Terraform(work) = &task.work else { return None };
        ModuleDefinition { module: work.module.clone(), ..ModuleDefinition::default() }.directory().map(str::to_owned)
    };
    let directories: BTreeSet<String> = tasks.iter().filter_map(directory).collect_set();
    directories.iter().flat_map(|path| sources.warnings(path)).map(StartProblem::warning).collect()
}

/// Returns warnings about stored command arguments that look like secrets, without quoting them.
fn secret_argument_warnings(tasks: &[TaskSpec]) -> Vec<StartProblem> {
    let warning = |task: &TaskSpec| {
        let (key, argv) = match &task.work {
            Work::Command { argv } => ("command", argv),
            Work::Terraform(_) => ("policy", &task.run.review.policy),
        };
        has_secret_argument(argv.get(1..)?).then(|| {
            format!(
                "task {:?}: an argument of `{key}` looks like a secret. Arguments are stored with the task, so all agents \
                 and snapshots have them: pass a secret with `run_env {{ set }}`, whose values stay on this agent",
                task.name
            )
        })
    };
    tasks.iter().filter_map(warning).map(StartProblem::warning).collect()
}

/// Creates a warning that a task's runs will fail. The agent still starts.
fn cannot_run(task: &TaskSpec, reason: &str) -> StartProblem {
    StartProblem { text: format!("task {:?} cannot run: {reason}", task.name), impact: Impact::TaskFails }
}

/// Returns the `PATH` of a task's runs.
fn run_search_path(task: &TaskSpec, settings: &Settings, env: &BTreeMap<String, String>) -> String {
    let env_overrides = task.run.env.clone().unwrap_or_default().merged_over(&settings.runs.env).set;
    env_overrides.get("PATH").or_else(|| env.get("PATH")).map_or(DEFAULT_PATH, String::as_str).to_owned()
}

/// Returns an error for each missing file or environment variable that the task's templates reference.
fn missing_secrets(task: &TaskSpec, settings: &Settings, env: &BTreeMap<String, String>) -> Vec<String> {
    let variables = match &task.work {
        Work::Terraform(work) => work.variables.clone(),
        Work::Command { .. } => BTreeMap::new(),
    };
    let env_overrides = task.run.env.clone().unwrap_or_default().merged_over(&settings.runs.env).set;
    let settings =
        quorate_terraform::Settings { backend: None, ..settings.terraform.for_tasks(std::slice::from_ref(task)) };
    let task = task.name.to_string();
    let templates = RunTemplates { task, settings, variables, run_env: env_overrides, ..RunTemplates::default() };
    template::local_errors(templates, env).iter().map(ToString::to_string).collect()
}

/// Rejects data from `leadership = "alive"` in the other mode. It has no voters, so no agent could ever lead.
fn check_leadership_mode(settings: &Settings) -> Result<(), StartProblem> {
    let Some(ha) = settings.cluster.as_ref().filter(|ha| ha.cluster.mode != LeadershipMode::Alive) else {
        return Ok(());
    };
    if !check::is_bootstrapped_alive(&settings.data_dir, &ha.cluster.name) {
        return Ok(());
    }
    Err(StartProblem::error(format!(
        "the data in {0} was bootstrapped with `leadership = \"alive\"`, and has no voters that could elect a leader. Restore \
         that line in the `gossip` block, or move to a new cluster with `quorate snapshot save -data-dir {0} FILE`: see \
         \"Leave alive mode\" in docs/recovery.md",
        settings.data_dir.display()
    )))
}

fn check_api_address(settings: &Settings) -> Result<(), StartProblem> {
    quorate_api::listen::check(&settings.api.addr).map_err(|source| {
        let in_use = source.kind() == ErrorKind::AddrInUse;
        let text = format_error_chain(&quorate_api::ServeError::Bind { addr: settings.api.addr.clone(), source });
        if in_use { StartProblem { text, impact: Impact::InUse } } else { StartProblem::error(text) }
    })
}

/// Checks that the API can listen on the administrator socket in the data directory. Only access control needs it.
fn check_admin_socket(settings: &Settings) -> Result<(), StartProblem> {
    if settings.api.access.is_none() {
        return Ok(());
    }
    let path = settings.data_dir.join(ADMIN_SOCKET);
    let addr = Addr::Unix(std::path::absolute(&path).unwrap_or_else(|_| path.clone()));
    if addr == settings.api.addr {
        let text = format!("http_addr is {addr}, which is the local administrator socket: choose another path");
        return Err(StartProblem::error(text));
    }
    match quorate_api::listen::check(&addr) {
        // The data directory is created at startup, and only the agent that holds its lock listens there.
        Err(source) if !matches!(source.kind(), ErrorKind::NotFound | ErrorKind::AddrInUse) => {
            Err(StartProblem::error(format_error_chain(&quorate_api::ServeError::AdminSocket { path, source })))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Checks that the API and gossip do not use the same TCP port.
fn check_port_conflict(api: &Addr, gossip: SocketAddr) -> Result<(), StartProblem> {
    let collides =
        |api: &SocketAddr| api.port() == gossip.port() && api.port() != 0 && listeners::overlap(api.ip(), gossip.ip());
    api.tcp().filter(collides).map_or(Ok(()), |api| {
        Err(StartProblem::error(format!(
            "the API (http_addr {api}) and gossip (bind {gossip}) have the same port: give each its own, such as 8558 and 8559"
        )))
    })
}

/// Checks whether the audit trail can be written, without changing anything.
fn check_audit_trail(settings: &audit::Settings, syslog: Option<&Syslog>) -> Result<(), StartProblem> {
    if let Some(file) = &settings.file {
        LogFile::check(file).map_err(|error| {
            let path = file.path.display();
            let is_read_only = error.kind() == ErrorKind::ReadOnlyFilesystem;
            let advice = if is_read_only { "; under systemd, add its directory to ReadWritePaths" } else { "" };
            StartProblem::error(format!("the audit trail cannot be written to {path}: {error}{advice}"))
        })?;
    }
    if settings.syslog {
        let mut socket = Socket::new(syslog.and_then(|syslog| syslog.path.clone()));
        socket.connect().map_err(|error| {
            let text = format!("the audit trail cannot be written to the syslog: {error}");
            // Syslog may start later. With `required`, the agent would reject all changes until then.
            if settings.required { StartProblem::error(text) } else { StartProblem::warning(text) }
        })?;
    }
    Ok(())
}
