//! The agent process: loads the configuration, checks the machine, starts the agent and its API, and handles signals,
//! reloads and the service manager until shutdown.
//!
//! Flag parsing and command output are in `cli`.

mod auto_reload;
mod credentials;
mod descriptors;
pub mod env;
pub mod exit;
mod image_volume;
pub mod inventories;
pub mod listeners;
mod objects;
mod pending_restart;
pub mod preflight;
mod providers;
mod registration;
mod reload;
mod service_manager;
mod settings;
mod signals;
pub mod start_problem;
pub mod state_relay;
pub mod stored_id;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Agent;
use quorate_agent::driver::Seeds;
use quorate_agent::settings::Mode;
use quorate_base::runtime;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::Work;
use quorate_core::task::TaskName;
use quorate_guardian::core_dumps;
use quorate_proto::identity::AgentRole;
use quorate_proto::seal::RingError;
use quorate_proto::{BootNonce, Instance};
use quorate_report::audit::sinks;
use quorate_report::logging;
use quorate_run::state::RunCredentials;
use quorate_run::state::service::ClusterState;
use quorate_source::consul;
use quorate_terraform::binary::{self, BinaryError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::auto_reload::AutoReload;
use self::env::Environment;
use self::exit::Exit;
use self::objects::TaskObjectCodec;
use self::preflight::StartResources;
use self::providers::TemplateClients;
use self::reload::ConfigReloader;
use self::service_manager::ServiceManager;
use self::start_problem::{Impact, StartProblem, format_error_chain};

/// Threads for everything but gossip, the disk and HTTP.
const WORKER_THREADS: usize = 2;
/// Threads for blocking calls: DNS lookups and workspace file I/O.
const BLOCKING_THREADS: usize = 16;
/// Stack size of each thread.
const STACK_SIZE: usize = 1 << 20;

/// Why no agent was started. Nothing has changed.
#[derive(Debug)]
pub enum LaunchError {
    /// The configuration is invalid.
    Configuration(quorate_config::Report),
    /// The mode is incompatible with the configuration, for this reason.
    Mode(String),
}

/// Daemon flags that have no configuration key.
#[derive(Debug, Clone, Copy)]
pub struct Flags {
    /// Whether to reload when the configuration files change.
    pub auto_reload: bool,
    /// Whether a cluster that this agent bootstraps starts paused.
    pub paused: bool,
}

/// What `-once` or `-inspect` has to show. The log has it too, but with each message on one line.
#[derive(Debug, Default)]
pub struct Results {
    /// The inspected tasks, and their plans.
    pub plans: Vec<(TaskName, String)>,
    /// The error of the task that failed.
    pub failure: Option<String>,
}

/// Starts an agent with the configuration in `files`, and runs it until it stops.
pub fn run(
    files: &[PathBuf],
    overrides: quorate_config::Overrides,
    mode: Mode,
    flags: Flags,
    results: &mut Results,
) -> Result<Exit, LaunchError> {
    let core_dumps_result = core_dumps::disable(None);
    env::load_hidden();
    let auto_reload = flags.auto_reload.then(|| AutoReload::new(files.to_vec()));
    let environment = Environment::read();
    let mut settings =
        quorate_config::load(files, &overrides, &environment.env, &environment.hostname, &environment.cwd)
            .map_err(LaunchError::Configuration)?;
    // This re-executes the binary, so it must happen before any thread starts or any file is opened.
    let mut secret_names = settings.metadata.env_names.all();
    secret_names.extend(service_manager::VARIABLES.map(str::to_owned));
    let reexec_result = env::reexec_without_secrets(&secret_names);
    quorate_agent::fail_stop::install_panic_hook();
    let log_guards = logging::start(&settings.reporting.log);
    if let Err(error) = reexec_result {
        tracing::warn!(%error, "failed to remove secrets from the environment: same-user processes can read them");
    }
    if let Err(error) = core_dumps_result {
        tracing::warn!(%error, "failed to disable core dumps, which would contain the cluster's encryption keys");
    }
    for warning in &settings.metadata.warnings {
        log_diagnostic(warning);
    }
    if let Some(reason) = mode_error(&mode, &settings) {
        return Err(LaunchError::Mode(reason));
    }
    if mode == Mode::Daemon
        && let Some(volume) = environment.env.get(image_volume::VARIABLE)
    {
        image_volume::link(&settings.data_dir, volume.as_ref());
    }
    if mode == Mode::Daemon
        && let Some(message) = stored_id::restore(&mut settings)
    {
        tracing::info!("{message}");
    }
    if let Some(exit) =
        report_problems(&preflight::start_problems(&settings, &environment.env, resources_for_mode(&mode)))
    {
        drop(log_guards);
        return Ok(exit);
    }
    let objects = TaskObjectCodec::new(settings.clone());
    let manager = ServiceManager::find();
    let reloader = ConfigReloader::new(files.to_vec(), overrides, &settings, manager.clone(), objects.clone());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .max_blocking_threads(BLOCKING_THREADS)
        .thread_stack_size(STACK_SIZE)
        .thread_name("agent")
        .enable_all()
        .build();
    let exit = match runtime {
        Ok(runtime) => {
            let clients = runtime.block_on(TemplateClients::connect(&settings.sources));
            let exit = match mode {
                Mode::Daemon => {
                    runtime.block_on(serve(settings, flags, objects, reloader, auto_reload, manager, clients.clone()))
                }
                mode => runtime.block_on(run_once(settings, objects, mode, clients.clone(), results)),
            };
            runtime.block_on(clients.close());
            runtime.shutdown_timeout(Duration::from_secs(1));
            exit
        }
        Err(error) => {
            tracing::error!(%error, "failed to start the agent's threads");
            Exit::Error
        }
    };
    drop(log_guards);
    Ok(exit)
}

/// Returns the resources to check for a mode. The data directory is skipped: a daemon opens it next and reports errors
/// then, and the other modes use a temporary directory.
fn resources_for_mode(mode: &Mode) -> StartResources {
    StartResources { data_dir: false, listeners: *mode == Mode::Daemon }
}

/// Logs all problems. Returns an exit code if any of them prevents startup.
fn report_problems(problems: &[StartProblem]) -> Option<Exit> {
    let mut first_exit = None;
    for problem in problems {
        match problem.impact {
            Impact::Fatal(exit) => {
                tracing::error!("{}", problem.text);
                first_exit.get_or_insert(exit);
            }
            Impact::TaskFails | Impact::Warning => tracing::warn!("{}", problem.text),
            Impact::InUse => {}
        }
    }
    first_exit
}

/// Runs the daemon until it stops.
async fn serve(
    settings: quorate_config::Settings,
    flags: Flags,
    objects: TaskObjectCodec,
    reloader: ConfigReloader,
    auto_reload: Option<AutoReload>,
    manager: ServiceManager,
    clients: TemplateClients,
) -> Exit {
    log_startup(&settings);
    let (settings, clients) = match providers::render_for_daemon(settings, &env::utf8_vars(), clients).await {
        Ok(rendered) => rendered,
        Err(error) => {
            tracing::error!("{error}");
            return Exit::Error;
        }
    };
    let http = settings::for_api(&settings);
    let config = settings.clone();
    let mut agent_settings = match settings::for_agent(settings, objects, Some(Arc::new(reloader)), clients) {
        Ok(agent_settings) => agent_settings,
        Err(error) => return report_keyring_error(error),
    };
    agent_settings.cluster.bootstraps_paused = flags.paused;
    let agent = match Agent::start(agent_settings, seeds()).await {
        Ok(agent) => agent,
        Err(error) => {
            tracing::error!("{}", format_error_chain(&error));
            return Exit::Config;
        }
    };
    let open_audit_trail =
        |audit| sinks::start(audit, config.reporting.log.syslog.as_ref(), agent.handle.metrics.clone());
    let audit = match config.api.audit.as_ref().map(open_audit_trail).transpose() {
        Ok(audit) => audit,
        Err(error) => {
            tracing::error!("failed to open the audit trail: {error}");
            agent.shutdown.cancel();
            drop(agent.done.await);
            return Exit::Config;
        }
    };
    let http = quorate_api::Settings { limits: descriptors::raise_limit(http.limits), audit: audit.clone(), ..http };
    // Signals must be caught before the API can report the agent as ready.
    let signals = runtime::spawn(signals::wait(agent.shutdown.clone(), agent.reload.clone(), audit, manager.clone()));
    let stop_http = CancellationToken::new();
    let server = match quorate_api::serve(&http, agent.handle.clone(), agent.forwarded, stop_http.clone()) {
        Ok(server) => server,
        Err(error) => {
            tracing::error!("{}", format_error_chain(&error));
            agent.shutdown.cancel();
            drop(agent.done.await);
            return Exit::Config;
        }
    };
    if let Some(auto_reload) = auto_reload {
        runtime::spawn(auto_reload.run(agent.reload.clone()));
    }
    tracing::info!(
        address = %server.addr(), tls = http.tls.is_some(),
        "the HTTP API listens{}", credentials::describe_authentication(&config, &http)
    );
    if http.insecure {
        tracing::warn!(
            address = %server.addr(),
            "INSECURE: any client that can reach the API can run and change everything as this agent's user \
             (insecure = true)"
        );
    }
    manager.ready();
    runtime::spawn(manager.clone().run_notifier(agent.handle.clone(), agent.watchdog.clone()));
    let registration = match registration::register(
        &config,
        agent.handle.clone(),
        server.addr().tcp().map(|addr| addr.port()),
        http.tls.is_some(),
        retry_seed(),
    )
    .await
    {
        Ok(registration) => registration,
        Err(error) => {
            tracing::error!("{}", format_error_chain(&error));
            None
        }
    };
    let stop_state_listener = CancellationToken::new();
    if config.role() == AgentRole::Agent {
        start_state_listener(
            agent.state_socket,
            agent.state.clone(),
            agent.credentials.clone(),
            &agent.state_listener_addr,
            &stop_state_listener,
        );
    }
    let outcome = agent.done.await;
    signals.abort();
    // The agent may have stopped without a signal.
    manager.stopping();
    stop_state_listener.cancel();
    // After an error, the registration may belong to another agent with the same ID.
    if let Some(registration) = registration.filter(|_| matches!(outcome, Ok(Ok(())))) {
        registration.deregister().await;
    }
    stop_http.cancel();
    if let Err(error) = server.stopped().await {
        tracing::warn!(%error, "the HTTP API did not stop cleanly");
    }
    report_exit(outcome)
}

/// Starts the listener through which local runs store Terraform state in the cluster.
fn start_state_listener(
    socket: Option<std::net::TcpListener>,
    state: Arc<ClusterState>,
    credentials: RunCredentials,
    listener_addr: &watch::Sender<Option<SocketAddr>>,
    stop: &CancellationToken,
) {
    let result = match socket {
        Some(socket) => quorate_api::serve_runs_on(socket, state, credentials, stop.clone()),
        None => quorate_api::serve_runs(0, state, credentials, stop.clone()),
    };
    match result {
        Ok(listener) => {
            tracing::debug!(address = %listener.addr(), "Terraform state listener started");
            listener_addr.send_replace(Some(listener.addr()));
        }
        Err(error) => tracing::error!("cannot store Terraform state in the cluster: {}", format_error_chain(&error)),
    }
}

/// Logs the most important settings.
fn log_startup(settings: &quorate_config::Settings) {
    tracing::info!(version = env!("CARGO_PKG_VERSION"), id = %settings.id, tasks = settings.tasks.len(), "quorate");
    let Some(ha) = &settings.cluster else {
        tracing::info!("running as a single agent, which is always the leader");
        return;
    };
    let timing = &ha.cluster.timing;
    tracing::info!(
        cluster = ha.cluster.name, expect = ha.cluster.expect, profile = %ha.profile, seeds = ha.cluster.seeds.join(","),
        lease = ?timing.lease.grant, settle = ?timing.lease.settle, "high availability is enabled"
    );
    if settings.role() == AgentRole::Witness {
        tracing::info!(
            "role = \"witness\": this agent votes and replicates data; it never becomes the leader, runs no \
             tasks, and therefore starts no guardian"
        );
    }
    if ha.cluster.mode == LeadershipMode::Alive {
        tracing::warn!(
            "leadership = \"alive\": no quorum is required, so two agents may run the same task during a \
             network partition; use it only for tasks that are safe to run twice or whose resource checks the \
             epoch"
        );
    }
    if !ha.at_rest.as_ref().is_some_and(quorate_config::AtRest::encrypts) {
        tracing::info!(
            "stored data (tasks, events, Terraform state) is in plain text on the agents' disks; `at_rest` encrypts it"
        );
    }
    if ha.keys.is_empty() {
        tracing::warn!("traffic between agents is not encrypted (encrypt = \"none\", or loopback without a key)");
    }
}

fn report_keyring_error(error: RingError) -> Exit {
    tracing::error!("invalid gossip encryption keys (encrypt, encrypt_file): {error}");
    Exit::Config
}

/// Generates all random seeds for this process.
#[expect(
    clippy::disallowed_methods,
    reason = "the only source of random seeds; all other code takes them as arguments"
)]
fn seeds() -> Seeds {
    Seeds {
        instance: Instance(rand::random()),
        boot: BootNonce(rand::random()),
        session: rand::random(),
        encryption: rand::random(),
        guardian_encryption: rand::random(),
        core: rand::random(),
        tasks: rand::random(),
    }
}

/// Returns a seed for retry jitter, so that agents that start together do not retry in lockstep.
fn retry_seed() -> u64 {
    u64::from_le_bytes(seeds().session)
}

/// Logs a configuration diagnostic at the level of its severity.
fn log_diagnostic(diagnostic: &quorate_config::Diagnostic) {
    let help = diagnostic.help.as_deref();
    let location = diagnostic.location().map(|(file, line, column)| format!("{file}:{line}:{column}"));
    if diagnostic.severity == quorate_config::Severity::Note {
        tracing::info!(place = location, help, "configuration: {}", diagnostic.message);
    } else {
        tracing::warn!(place = location, help, "configuration: {}", diagnostic.message);
    }
}

/// Returns why `-once` or `-inspect` cannot run. Both require a single-agent configuration and valid task names.
fn mode_error(mode: &Mode, settings: &quorate_config::Settings) -> Option<String> {
    if *mode == Mode::Daemon {
        return None;
    }
    if let Some(ha) = &settings.cluster {
        return Some(format!(
            "-once and -inspect are for a single agent, but the configuration has a gossip block (cluster \
             {})\nuse the running cluster instead: quorate task retry NAME",
            ha.cluster.name
        ));
    }
    let Mode::Inspect(names) = mode else { return None };
    let unknown = names.iter().find(|name| !settings.tasks.iter().any(|task| task.name == **name))?;
    Some(format!("-inspect-task {unknown}: there is no such task in the configuration"))
}

/// Runs or inspects the tasks once, without the API and without a registration. Removes its temporary data at the end.
async fn run_once(
    mut settings: quorate_config::Settings,
    objects: TaskObjectCodec,
    mode: Mode,
    mut clients: TemplateClients,
    results: &mut Results,
) -> Exit {
    if let Some(consul) = &settings.sources.consul {
        let result = match consul::Client::new(consul).await {
            Ok(client) => consul::watcher::wait_for_leader(&client).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::error!("error setting up controller: {error}");
            return Exit::Config;
        }
    }
    if let Err(error) = find_terraform(&mut settings, &mode).await {
        tracing::error!("error setting up driver: {error}");
        return Exit::Driver;
    }
    (settings, clients) = match providers::render_at_startup(settings, &env::utf8_vars(), clients).await {
        Ok(rendered) => rendered,
        Err(error) => {
            tracing::error!("{error}");
            return Exit::Error;
        }
    };
    let temp_data_dir = std::env::temp_dir().join(format!("quorate-{}", std::process::id()));
    settings.data_dir.clone_from(&temp_data_dir);
    settings.api.addr = std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into();
    let agent_settings = match settings::for_agent(settings, objects, None, clients) {
        Ok(agent_settings) => quorate_agent::Settings { mode, ..agent_settings },
        Err(error) => return report_keyring_error(error),
    };
    let agent = match Agent::start(agent_settings, seeds()).await {
        Ok(agent) => agent,
        Err(error) => {
            tracing::error!("{}", format_error_chain(&error));
            return Exit::Config;
        }
    };
    let signals =
        runtime::spawn(signals::wait(agent.shutdown.clone(), agent.reload.clone(), None, ServiceManager::default()));
    let outcome = agent.done.await;
    signals.abort();
    results.plans.clone_from(&agent.plans.borrow());
    if let Ok(Err(error)) = &outcome {
        results.failure = Some(error.to_string());
    }
    if let Err(error) = std::fs::remove_dir_all(&temp_data_dir) {
        tracing::debug!(%error, "failed to remove the temporary data directory: {}", temp_data_dir.display());
    }
    report_exit(outcome)
}

/// Finds or downloads Terraform if one of the chosen tasks needs it, so that the exit code shows that it is missing.
async fn find_terraform(settings: &mut quorate_config::Settings, mode: &Mode) -> Result<(), BinaryError> {
    let is_selected = |task: &TaskSpec| match mode {
        Mode::Inspect(names) => task.enabled && (names.is_empty() || names.contains(&task.name)),
        Mode::Daemon | Mode::Once { .. } => true,
    };
    if settings.tasks.iter().any(|task| matches!(task.work, Work::Terraform(_)) && is_selected(task)) {
        let terraform = binary::find_or_install_in(&env::all(), &settings.terraform).await?;
        settings.terraform.path = Some(terraform.path);
    }
    Ok(())
}

/// Logs why the agent stopped, and returns the exit code.
fn report_exit(outcome: Result<Result<(), quorate_agent::FatalError>, tokio::task::JoinError>) -> Exit {
    match outcome {
        Ok(Ok(())) => {
            tracing::info!("graceful shutdown");
            Exit::Ok
        }
        Ok(Err(fatal_error)) => {
            tracing::error!("stopped: {fatal_error}");
            Exit::Error
        }
        Err(error) => {
            tracing::error!(%error, "the agent stopped unexpectedly");
            Exit::Error
        }
    }
}
