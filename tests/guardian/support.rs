//! Shared test code: a client of the guardian, leases, and readers of `/proc`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use quorate::clock;
use quorate::cluster::Lease;
use quorate::guardian::{Containment, Exit, ExitCause, Guardian, GuardianError, GuardianEvent, RunKey, Spawn, Stream};
use quorate_proto::Epoch;
use rustix::process::{Pid, Signal, kill_process};
use test_support::processes::{self, state};
use test_support::wait::LIMIT;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;

/// Both containment modes.
pub(crate) const BOTH: [Containment; 2] = [Containment::BestAvailable, Containment::NoCgroups];

/// The agent's side of a guardian, in this process.
pub(crate) struct GuardianClient {
    pub(crate) guardian: Guardian,
    pub(crate) notices: mpsc::Receiver<GuardianEvent>,
}

/// A run's exit status and output.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) exit: Exit,
    pub(crate) by: ExitCause,
    pub(crate) swept: u32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) lost: u64,
}

/// Returns a lease that starts now.
pub(crate) fn lease(epoch: u64, length: Duration) -> Lease {
    Lease::fabricated(Epoch(epoch), clock::now(), length)
}

/// A lease that no test outlives.
pub(crate) fn long_lease() -> Lease {
    lease(1, Duration::from_mins(10))
}

/// Returns a unique number. As a `sleep` argument, it identifies a process regardless of its environment.
pub(crate) fn marker() -> String {
    format!("99999.{}", Uuid::new_v4().as_u128())
}

/// Returns a run of a unique task: `sh -c script` with a `PATH` and a 300 ms grace period.
pub(crate) fn shell(script: &str) -> Spawn {
    let id = Uuid::new_v4();
    let mut spawn = Spawn::new(RunKey::new(format!("task-{id}"), id), ["sh", "-c", script], "/");
    spawn.env.push((OsString::from("PATH"), std::env::var_os("PATH").unwrap_or_default()));
    spawn.grace = Duration::from_millis(300);
    spawn
}

impl GuardianClient {
    pub(crate) fn start(containment: Containment) -> Self {
        let exe = Path::new(env!("CARGO_BIN_EXE_quorate"));
        let (guardian, notices) = Guardian::start_with(exe, containment).expect("start the guardian");
        Self { guardian, notices }
    }

    pub(crate) async fn spawn(&self, spawn: Spawn, lease: &Lease) -> Result<u32, GuardianError> {
        timeout(LIMIT, self.guardian.spawn(spawn, lease, Duration::ZERO, clock::now()))
            .await
            .expect("an answer in time")
    }

    pub(crate) async fn notice(&mut self) -> GuardianEvent {
        timeout(LIMIT, self.notices.recv()).await.expect("a notice in time").expect("an open channel")
    }

    /// Waits until the guardian has started, so that its start does not use up a short lease.
    pub(crate) async fn ready(&mut self) {
        assert!(matches!(self.notice().await, GuardianEvent::Ready { .. }));
    }

    /// Waits until a run has printed `up`.
    pub(crate) async fn up(&mut self) {
        loop {
            match self.notice().await {
                GuardianEvent::Output { bytes, .. } if String::from_utf8_lossy(&bytes).contains("up") => return,
                GuardianEvent::Output { .. } | GuardianEvent::Ready { .. } => {}
                other => panic!("not up: {other:?}"),
            }
        }
    }

    pub(crate) async fn ended(&mut self, key: &RunKey) -> Ended {
        let (mut stdout, mut stderr, mut all_lost) = (Vec::new(), Vec::new(), 0);
        loop {
            match self.notice().await {
                GuardianEvent::Output { run, stream, bytes, dropped_bytes } if run == *key => {
                    all_lost += dropped_bytes;
                    match stream {
                        Stream::Stdout => stdout.extend(bytes),
                        Stream::Stderr => stderr.extend(bytes),
                    }
                }
                GuardianEvent::Exited { run, exit, cause, terminated_count, .. } if run == *key => {
                    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
                    return Ended { exit, by: cause, swept: terminated_count, stdout, stderr, lost: all_lost };
                }
                GuardianEvent::Lost { reason } => panic!("the guardian is gone: {reason}"),
                GuardianEvent::Output { .. } | GuardianEvent::Exited { .. } | GuardianEvent::Ready { .. } => {}
            }
        }
    }

    /// Waits for the next run to exit.
    pub(crate) async fn next_end(&mut self) -> (RunKey, ExitCause) {
        loop {
            match self.notice().await {
                GuardianEvent::Exited { run, cause, .. } => return (run, cause),
                GuardianEvent::Lost { reason } => panic!("the guardian is gone: {reason}"),
                GuardianEvent::Output { .. } | GuardianEvent::Ready { .. } => {}
            }
        }
    }

    /// Executes a run to completion.
    pub(crate) async fn run(&mut self, spawn: Spawn) -> Ended {
        let key = spawn.run.clone();
        self.spawn(spawn, &long_lease()).await.expect("start the run");
        self.ended(&key).await
    }
}

/// Processes whose command line holds `marker`. A zombie has none, nor has a process in the middle of `exec`.
pub(crate) fn alive(marker: &str) -> Vec<u32> {
    processes::marked(marker).iter().map(|process| process.pid).collect()
}

/// Counts the marked processes that are running `sleep`. A shell that is about to execute it has the marker too.
pub(crate) fn sleeping(marker: &str) -> usize {
    alive(marker).into_iter().filter(|pid| processes::command_line(*pid).starts_with("sleep ")).count()
}

/// Whether a process exists and is not a zombie.
pub(crate) fn exists(pid: u32) -> bool {
    state(pid).is_some_and(|state| state != 'Z')
}

pub(crate) fn pid_of(pid: u32) -> Pid {
    Pid::from_raw(i32::try_from(pid).expect("a pid")).expect("a pid")
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    kill_process(pid_of(pid), signal).expect("signal a process of ours");
}
