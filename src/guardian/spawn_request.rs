//! A run that the agent requests, and its conversion to a message.

use std::ffi::{OsStr, OsString};
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_core::task::speculative::base_task_name;
use quorate_proto::Epoch;

use super::environment::{EPOCH, RUN_ID, TASK};
use super::launch;
use super::message::{EncodedSpawn, Expiry, LaunchOptions, RunKey};

/// A request to start a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spawn {
    /// The run's unique key.
    pub run: RunKey,
    /// Program and arguments. A program without a slash is looked up in the `PATH` of `env`.
    pub argv: Vec<OsString>,
    /// The complete environment; nothing is inherited. The guardian adds `QUORATE_RUN_ID`, `QUORATE_TASK` and
    /// `QUORATE_EPOCH`.
    pub env: Vec<(OsString, OsString)>,
    /// The working directory.
    pub cwd: PathBuf,
    /// Data to write to standard input, which is then closed.
    pub stdin: Vec<u8>,
    /// The user, privileges and limits to set before the program starts.
    pub launch: LaunchOptions,
    /// The grace period between SIGINT and SIGKILL.
    pub grace: Duration,
    /// Whether another agent may repeat the run. That agent measures the grace period from lease expiry, so the
    /// guardian must too, even if the machine was paused at the time.
    pub has_successor: bool,
    /// Bytes buffered per output stream while the agent is not reading. The oldest are dropped first.
    pub buffer_size: u32,
    /// Whether the process blocks while the standard output buffer is full, instead of losing output.
    pub lossless: bool,
    /// Whether a stop sends SIGINT twice. Terraform then stops waiting for its providers, and still releases its lock.
    /// That is safe only for a plan.
    pub second_interrupt: bool,
}

impl Spawn {
    /// Creates a request with empty standard input, a 30 s grace period and 64 KiB output buffers.
    pub fn new(run: RunKey, argv: impl IntoIterator<Item = impl Into<OsString>>, cwd: impl Into<PathBuf>) -> Self {
        Self {
            run,
            argv: argv.into_iter().map(Into::into).collect(),
            env: Vec::new(),
            cwd: cwd.into(),
            stdin: Vec::new(),
            launch: LaunchOptions::default(),
            grace: Duration::from_secs(30),
            has_successor: false,
            buffer_size: 64 * 1024,
            lossless: false,
            second_interrupt: false,
        }
    }

    pub(super) fn into_encoded(self, epoch: Epoch, expires_at: Expiry, start_by: Expiry) -> EncodedSpawn {
        let encode_pair = |(name, value): (OsString, OsString)| (name.into_vec(), value.into_vec());
        EncodedSpawn {
            run: self.run,
            argv: self.argv.into_iter().map(OsStringExt::into_vec).collect(),
            env: self.env.into_iter().map(encode_pair).collect(),
            cwd: self.cwd.into_os_string().into_vec(),
            stdin: self.stdin,
            launch: self.launch,
            grace: self.grace,
            has_successor: self.has_successor,
            output_buffer_size: self.buffer_size,
            lossless: self.lossless,
            second_interrupt: self.second_interrupt,
            epoch,
            expiry: expires_at,
            start_by,
        }
    }
}

impl EncodedSpawn {
    /// Builds the command, with its own process group and the variables that identify the run. Does not set the
    /// streams. `cgroups` are the limit cgroups to enter first. For `error_fd`, see `launch`.
    pub(super) fn command(&self, cgroups: &[PathBuf], error_fd: RawFd) -> Command {
        use std::os::unix::process::CommandExt;
        let directory = Path::new(OsStr::from_bytes(&self.cwd));
        // Use the running binary, even if it was replaced on disk.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("quorate")
            .args(launch::launcher_args(&self.launch, directory, cgroups, error_fd))
            .args(self.argv.iter().map(|arg| OsStr::from_bytes(arg)))
            .env_clear()
            .envs(self.env.iter().map(|(name, value)| (launch::prefixed_name(name), OsStr::from_bytes(value))))
            .env(RUN_ID, self.run.id().to_string())
            .env(TASK, base_task_name(&self.run.task))
            .env(EPOCH, self.epoch.to_string())
            .process_group(0);
        command
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_privileged_launcher_gets_no_variable_of_the_run_under_its_own_name() {
        let mut spawn = Spawn::new(RunKey::new("edge", uuid::Uuid::nil()), ["true"], "/");
        spawn.env = ["LD_PRELOAD", "PATH", "QUORATE_EPOCH"].map(|name| (name.into(), "x".into())).to_vec();
        let expires_at = Expiry { boot: Duration::ZERO, mono: Duration::ZERO };
        let command = spawn.into_encoded(Epoch(1), expires_at, expires_at).command(&[], 7);
        let names: BTreeSet<&str> = command.get_envs().filter_map(|(name, _)| name.to_str()).collect();
        let expected = ["RUN:LD_PRELOAD", "RUN:PATH", "RUN:QUORATE_EPOCH", EPOCH, RUN_ID, TASK];
        assert_eq!(names, BTreeSet::from(expected));
    }
}
