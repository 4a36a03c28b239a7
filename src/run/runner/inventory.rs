//! Provides the environment and secrets for inventory polls, and runs their programs like task commands.
//!
//! A poll is not a run: it needs no lease, and has no log or journal entry. Each inventory has its own guardian, which
//! terminates the program on timeout or if the agent dies. The main guardian would record each poll on disk, and would
//! wait for it before releasing a dead agent's tasks.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::clock;
use quorate_base::credential::{Credential, is_single_line};
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{TaskSpec, duration};
use quorate_guardian::{Exit, ExitCause, Guardian, GuardianError, GuardianEvent, RunKey, Spawn, Stream};
use quorate_source::inventory::settings::TOKEN_VARIABLE;
use quorate_source::inventory::{self, BYTES_MAX, Failure, Host, Lister, PollEnvironment, ProgramOutput, Settings};
use quorate_terraform::template::{self, TextLocation};
use tokio::sync::{Mutex, mpsc};

use super::output_tail::OutputTail;
use super::secrets::{Environment, RunSecrets};

/// Creates the lister that fetches an inventory's instances. `exe` is the agent binary.
pub fn lister(settings: &Settings, environment: Environment, exe: PathBuf) -> Arc<dyn Lister> {
    let launcher = Arc::new(Launcher { timeout: settings.timeout, exe, guardian: Mutex::default() });
    let task = settings.as_task();
    let file_token = file_token(&task, &environment).unwrap_or_default();
    inventory::lister(settings, Arc::new(InventoryHost { task, environment, launcher, file_token }))
}

fn file_token(task: &TaskSpec, environment: &Environment) -> Option<Credential> {
    let text = task.run.env.as_ref()?.set.get(TOKEN_VARIABLE)?.clone();
    let location = TextLocation { block: format!("inventory {:?}", task.name), key: "token".to_owned() };
    let env = environment.agent_env.iter().filter_map(|(k, v)| Some((k.to_str()?.to_owned(), v.to_str()?.to_owned())));
    Some(template::credential("", (location, text), &env.collect_map(), |text| is_single_line(text.trim())))
}

/// Reads the secrets of one inventory.
struct InventoryHost {
    task: TaskSpec,
    environment: Environment,
    launcher: Arc<Launcher>,
    /// The token of a built-in inventory. Empty unless it has been read from a file.
    file_token: Credential,
}

/// Starts the programs of one inventory.
struct Launcher {
    timeout: Duration,
    exe: PathBuf,
    /// Taken by a poll, and returned once the program has exited. Dropping the guardian terminates the program.
    guardian: Mutex<Option<(Guardian, mpsc::Receiver<GuardianEvent>)>>,
}

/// The variables and secrets of one poll.
struct Poll<L> {
    variables: BTreeMap<OsString, OsString>,
    secrets: RunSecrets,
    launcher: Arc<Launcher>,
    _leases: L,
}

/// Why a poll's program failed. Each message is displayed after the program name.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("cannot start: {0}")]
    Start(String),
    #[error("was terminated because its guardian exited")]
    GuardianLost,
    #[error("did not finish within its `timeout` of {}", duration::show(*.0))]
    Timeout(Duration),
    #[error("needed more memory than `limits` allows")]
    OutOfMemory,
    #[error("failed with {0}")]
    Exit(Exit),
    #[error("printed more than the limit of {} MiB", BYTES_MAX >> 20)]
    OutputTooLarge,
}

impl Host for InventoryHost {
    fn environment(&self) -> BoxFuture<'_, Result<Arc<dyn PollEnvironment>, Failure>> {
        Box::pin(async {
            let start_failure = |reason: &str| {
                let reason = reason.replace(&format!("run_env.set.{TOKEN_VARIABLE}"), "its token");
                Failure::new(format_args!("the poll cannot start: {reason}"))
            };
            let (mut task, token) = (self.task.clone(), self.file_token.current());
            if let Some(env) = task.run.env.as_mut().filter(|_| !token.is_empty()) {
                env.set.remove(TOKEN_VARIABLE);
            }
            let read = async {
                let (secrets, leases) = self.environment.read_for_inventory(&task).await?;
                let env = self.environment.for_run(&self.task, &secrets);
                secrets.redact_environment(env.clone(), Path::new(".")).await.map(|()| (secrets, leases, env))
            };
            let result = tokio::time::timeout(self.launcher.timeout, read).await;
            let result = result.map_err(|_| start_failure("its secrets were not read within its `timeout`"))?;
            let (secrets, leases, env) = result.map_err(|error| start_failure(error.message()))?;
            if secrets.env_vars.get(TOKEN_VARIABLE).is_some_and(|token| token.trim().is_empty()) {
                return Err(start_failure("its token is empty"));
            }
            let mut variables = env.into_iter().collect_map();
            variables.insert("QUORATE_INVENTORY".into(), self.task.name.to_string().into());
            variables.extend((!token.is_empty()).then(|| (TOKEN_VARIABLE.into(), token.expose().into())));
            let poll = Poll { variables, secrets, launcher: Arc::clone(&self.launcher), _leases: leases };
            Ok(Arc::new(poll) as Arc<dyn PollEnvironment>)
        })
    }
}

impl<L: Send + Sync> PollEnvironment for Poll<L> {
    fn variable(&self, name: &str) -> Option<String> {
        let value = self.variables.get(OsStr::new(name))?.to_str()?.trim();
        (!value.is_empty()).then(|| value.to_owned())
    }

    fn redact(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.secrets.mask().redact(text.as_bytes())).into_owned()
    }

    fn run<'a>(
        &'a self,
        argv: &'a [String],
        extra_env: &'a [(String, String)],
    ) -> BoxFuture<'a, Result<ProgramOutput, Failure>> {
        let mut variables = self.variables.clone();
        variables.extend(extra_env.iter().map(|(name, value)| (name.into(), value.into())));
        let mut spawn = Spawn::new(RunKey::new("", uuid::Uuid::new_v4()), argv, ".");
        spawn.env = variables.into_iter().collect();
        spawn.launch = self.secrets.launch();
        spawn.grace = Duration::ZERO;
        spawn.lossless = true;
        Box::pin(async move {
            let mut tail = OutputTail::default();
            let result = self.launcher.execute(spawn, &mut tail).await;
            let stderr = self.redact(&String::from_utf8_lossy(tail.unredacted(self.secrets.mask())));
            let program = argv.first().map_or("", String::as_str);
            match result {
                Ok(stdout) => Ok(ProgramOutput { stdout, stderr }),
                Err(error) => Err(Failure::new(format_args!("{program} {error}")).with_output_tail(&stderr)),
            }
        })
    }
}

impl Launcher {
    /// Runs a program and returns its standard output on success.
    async fn execute(&self, spawn: Spawn, stderr: &mut OutputTail) -> Result<Vec<u8>, PollError> {
        let mut idle_guardian = self.guardian.lock().await;
        let (guardian, mut events) = match idle_guardian.take().filter(|(_, events)| !events.is_closed()) {
            Some(existing) => existing,
            None => Guardian::start_with_reaper(&self.exe).map_err(|error| PollError::Start(error.to_string()))?,
        };
        guardian.spawn_with_timeout(spawn, self.timeout, clock::now()).await.map_err(|error| match error {
            GuardianError::Rejected(reason) => PollError::Start(reason.to_string()),
            other => PollError::Start(other.to_string()),
        })?;
        let mut stdout = Vec::new();
        let result = loop {
            match events.recv().await {
                Some(GuardianEvent::Output { stream: Stream::Stderr, bytes, dropped_bytes: lost_bytes, .. }) => {
                    stderr.push(&bytes, lost_bytes);
                }
                Some(GuardianEvent::Output { bytes, .. }) if stdout.len() + bytes.len() > BYTES_MAX => {
                    return Err(PollError::OutputTooLarge);
                }
                Some(GuardianEvent::Output { bytes, .. }) => stdout.extend(bytes),
                Some(GuardianEvent::Exited { cause: ExitCause::Deadline, .. }) => {
                    break Err(PollError::Timeout(self.timeout));
                }
                // Part of a pipeline may have been killed, regardless of the exit code.
                Some(GuardianEvent::Exited { out_of_memory: true, .. }) => break Err(PollError::OutOfMemory),
                Some(GuardianEvent::Exited { exit: Exit::Code(0), .. }) => break Ok(stdout),
                Some(GuardianEvent::Exited { exit, .. }) => break Err(PollError::Exit(exit)),
                Some(GuardianEvent::Ready { .. }) => {}
                Some(GuardianEvent::Lost { .. }) | None => return Err(PollError::GuardianLost),
            }
        };
        *idle_guardian = Some((guardian, events));
        result
    }
}
