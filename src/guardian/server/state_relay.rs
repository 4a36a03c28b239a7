//! The process through which runs save their Terraform state when the agent is dead or stopped.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use quorate_base::journal::{self, Priority};

use crate::launch::{LAUNCH, prefixed_name};
use crate::message::StateRelay;
use crate::stderr::print_stderr;

/// The agent subcommand that runs the relay.
const SUBCOMMAND: &str = "state-relay";

/// The relay's settings and, once started, its process.
#[derive(Debug, Default)]
pub(super) struct Relay {
    settings: Option<StateRelay>,
    /// Prevents another start until the next [`Self::stop`].
    is_started: bool,
    /// The relay process. Dropping this closes its standard input, which makes it exit.
    process: Option<Child>,
}

impl Relay {
    /// Replaces the relay settings. Stops a running relay, which would not know about the agent's next run.
    pub(super) fn prepare(&mut self, relay: StateRelay) {
        self.stop();
        self.settings = Some(relay);
    }

    /// Stops the relay if it is running.
    pub(super) fn stop(&mut self) {
        (self.process, self.is_started) = (None, false);
    }

    /// Starts the relay unless it was already started. `socket` is the agent's listening socket for runs.
    pub(super) fn start(&mut self, socket: Option<&OwnedFd>) {
        let Some(relay) = self.settings.as_ref().filter(|_| !self.is_started) else { return };
        self.is_started = true;
        match start(relay, socket) {
            Ok(process) => self.process = Some(process),
            Err(error) => {
                print_stderr(
                    Priority::Error,
                    &format!("runs cannot save their Terraform state: failed to start the relay: {error}"),
                );
            }
        }
    }

    /// Returns the PID of the relay, which is not part of any run.
    pub(super) fn pid(&self) -> Option<i32> {
        self.process.as_ref().and_then(|process| i32::try_from(process.id()).ok())
    }
}

/// Spawns the relay through the launcher (see `launch`), because the disk with the agent binary may hang.
fn start(relay: &StateRelay, socket: Option<&OwnedFd>) -> io::Result<Child> {
    let output = socket.map(OwnedFd::try_clone).transpose()?.map_or_else(Stdio::null, Stdio::from);
    let mut command = Command::new("/proc/self/exe");
    command.arg0("quorate").args(["guardian", LAUNCH, "--"]).arg(OsStr::from_bytes(&relay.program)).arg(SUBCOMMAND);
    command.env_clear().stdin(Stdio::piped()).stdout(output).process_group(0);
    command.envs(journal::variable().map(|(name, value)| (prefixed_name(name.as_bytes()), value)));
    let mut process = command.spawn()?;
    if let Some(input) = &mut process.stdin {
        let length = u32::try_from(relay.input.len()).map_err(io::Error::other)?;
        input.write_all(&length.to_be_bytes())?;
        input.write_all(&relay.input)?;
    }
    Ok(process)
}
