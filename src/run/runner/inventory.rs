//! Runs the program of an inventory, with the environment, secrets, user and limits of a command.
//!
//! A poll is no run: it needs no lease, and has no log or journal entry. Each inventory has a guardian of its own, which
//! ends the program at its timeout and when the agent dies. The guardian of the runs would list each poll on disk, and
//! would wait for it before it releases the tasks of a dead agent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, mpsc};

use super::output_tail::OutputTail;
use super::secrets::{Environment, RunSecrets};
use crate::clock;
use crate::guardian::{Cause, Exit, Guardian, GuardianError, GuardianEvent, RunKey, Spawn, Stream};
use crate::source::inventory::output::{self, BYTES_MAX, OutputError};
use crate::source::inventory::{Lister, Settings};
use crate::task::{Fault, Instance, TaskSpec, duration};

/// How many bytes a fault has of an error, and of the end of the program's standard error.
const TEXT_MAX: usize = 512;

/// What fetches the instances of an inventory with these settings. `exe`: the agent's own program.
pub(crate) fn lister(settings: &Settings, environment: Environment, exe: PathBuf) -> Arc<dyn Lister> {
    let (task, settings) = (settings.as_task(), settings.clone());
    Arc::new(InventoryProgram { task, settings, environment, exe, guardian: Mutex::default() })
}

/// The program of one inventory.
struct InventoryProgram {
    task: TaskSpec,
    settings: Settings,
    environment: Environment,
    exe: PathBuf,
    /// A poll takes it, and puts it back when the program has ended. A guardian that is dropped ends its program.
    guardian: Mutex<Option<(Guardian, mpsc::Receiver<GuardianEvent>)>>,
}

/// Each text follows the name of the program.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("cannot start: {0}")]
    Start(String),
    #[error("was ended, because its guardian is gone")]
    GuardianLost,
    #[error("did not end within its `timeout` of {}", duration::show(*.0))]
    Timeout(Duration),
    #[error("needed more memory than `limits` allows")]
    Memory,
    #[error("ended with {0}")]
    Exit(Exit),
    #[error("printed more than the limit of {} MiB", BYTES_MAX >> 20)]
    TooLong,
    #[error("printed no valid list: {0}")]
    Output(#[from] OutputError),
}

impl InventoryProgram {
    async fn poll(&self) -> Result<Vec<Instance>, Fault> {
        let program = self.address();
        let unready = |why: &str| Fault::new(format_args!("{program} cannot start: {why}"));
        let read = tokio::time::timeout(self.settings.timeout, self.environment.read_for_inventory(&self.task)).await;
        let read = read.map_err(|_| unready("its secrets were not read within its `timeout`"))?;
        let (secrets, _leases) = read.map_err(|stopped| unready(stopped.text()))?;
        let mut stderr = OutputTail::default();
        let result = match self.execute(&secrets, &mut stderr).await {
            Ok(stdout) => tokio::task::spawn_blocking(move || Ok(output::parse(&stdout)?)).await.map_err(Fault::new)?,
            Err(error) => Err(error),
        };
        result.map_err(|error| {
            let shown = |bytes: &[u8]| {
                String::from_utf8_lossy(&secrets.mask.hide(bytes)).split_whitespace().collect::<Vec<_>>().join(" ")
            };
            let error = error.to_string();
            let (error, said) = (shown(error.as_bytes()), shown(stderr.printed(&secrets.mask)));
            let error = &error[..error.floor_char_boundary(TEXT_MAX)];
            let said = &said[said.ceil_char_boundary(said.len().saturating_sub(TEXT_MAX))..];
            Fault::new(format_args!("{program} {error}{}{said}", if said.is_empty() { "" } else { ": " }))
        })
    }

    /// The standard output of a program that succeeds.
    async fn execute(&self, secrets: &RunSecrets, stderr: &mut OutputTail) -> Result<Vec<u8>, PollError> {
        let mut idle = self.guardian.lock().await;
        let (guardian, mut events) = match idle.take().filter(|(_, events)| !events.is_closed()) {
            Some(started) => started,
            None => Guardian::start_reaped(&self.exe).map_err(|error| PollError::Start(error.to_string()))?,
        };
        let mut spawn = Spawn::new(RunKey::new("", uuid::Uuid::new_v4()), &self.settings.command, ".");
        spawn.env = self.environment.of_run(&self.task, secrets);
        spawn.env.push(("QUORATE_INVENTORY".into(), self.settings.name.clone().into()));
        (spawn.launch, spawn.grace, spawn.lossless) = (secrets.launch(), Duration::ZERO, true);
        guardian.spawn_for(spawn, self.settings.timeout, clock::now()).await.map_err(|error| match error {
            GuardianError::Refused(why) => PollError::Start(why.to_string()),
            other => PollError::Start(other.to_string()),
        })?;
        let mut stdout = Vec::new();
        let result = loop {
            match events.recv().await {
                Some(GuardianEvent::Output { stream: Stream::Stderr, bytes, lost, .. }) => stderr.push(&bytes, lost),
                Some(GuardianEvent::Output { bytes, .. }) if stdout.len() + bytes.len() > BYTES_MAX => {
                    return Err(PollError::TooLong);
                }
                Some(GuardianEvent::Output { bytes, .. }) => stdout.extend(bytes),
                Some(GuardianEvent::Exited { by: Cause::Deadline, .. }) => {
                    break Err(PollError::Timeout(self.settings.timeout));
                }
                // A part of a pipeline may have been killed, whatever the exit code is.
                Some(GuardianEvent::Exited { out_of_memory: true, .. }) => break Err(PollError::Memory),
                Some(GuardianEvent::Exited { exit: Exit::Code(0), .. }) => break Ok(stdout),
                Some(GuardianEvent::Exited { exit, .. }) => break Err(PollError::Exit(exit)),
                Some(GuardianEvent::Ready { .. }) => {}
                Some(GuardianEvent::Lost { .. }) | None => return Err(PollError::GuardianLost),
            }
        };
        *idle = Some((guardian, events));
        result
    }
}

impl Lister for InventoryProgram {
    fn address(&self) -> String {
        self.settings.command.first().cloned().unwrap_or_default()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Instance>, Fault>> {
        Box::pin(self.poll())
    }
}
