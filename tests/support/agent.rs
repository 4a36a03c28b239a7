//! One agent: its directory, configuration file, process and guardian.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;

use crate::http::ApiClient;
use crate::processes::{self, Process};
use crate::programs::{binary, isolated};
use crate::running::Running;
use crate::wait::{LIMIT, LONG_LIMIT, eventually, wait_for, within};

/// Number of lines of each log that a failure prints.
const TAIL: usize = 60;

/// A restartable agent process. Derefs to its [`ApiClient`].
///
/// The agent is killed on drop. If the test failed, the end of its log is printed.
#[derive(Debug)]
pub struct Agent {
    pub id: String,
    pub dir: PathBuf,
    /// Unspecified for a standalone agent.
    pub gossip: SocketAddr,
    pub env: Vec<(String, String)>,
    /// A command that gets the agent's command line as its last arguments, and becomes the agent.
    pub launcher: Vec<String>,
    /// The agent binary: this build's, unless a benchmark measures another one.
    pub program: PathBuf,
    api_client: ApiClient,
    /// The latest process, even if it has exited.
    process: Option<Running>,
    /// Whether the test stopped that process or waited for it to exit.
    is_stopped: AtomicBool,
    /// All guardians that this agent has had. They must not outlive the test.
    guardians: Mutex<Vec<Process>>,
}

impl Deref for Agent {
    type Target = ApiClient;
    fn deref(&self) -> &ApiClient {
        &self.api_client
    }
}

impl Agent {
    /// Creates a standalone agent without starting it.
    pub fn single(id: &str, dir: PathBuf, api_client: ApiClient) -> Self {
        Self::new(id, dir, (Ipv4Addr::UNSPECIFIED, 0).into(), api_client)
    }

    /// A member of a cluster. It is not started yet.
    pub fn new(id: &str, dir: PathBuf, gossip: SocketAddr, api_client: ApiClient) -> Self {
        std::fs::create_dir_all(&dir).expect("make the agent's directory");
        Self {
            id: id.to_owned(),
            dir,
            gossip,
            env: Vec::new(),
            launcher: Vec::new(),
            program: binary().to_owned(),
            api_client,
            process: None,
            is_stopped: AtomicBool::new(true),
            guardians: Mutex::default(),
        }
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("quorate.hcl")
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns the agent's full log, across restarts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// Waits for a log line that contains `words`, and returns it. The log is written asynchronously.
    #[track_caller]
    pub fn wait_log(&self, words: &str) -> String {
        eventually(&format!("{} logs {words:?}", self.id), || self.log().contains(words));
        self.line_with(words).unwrap_or_default()
    }

    fn line_with(&self, pattern: &str) -> Option<String> {
        self.log().lines().find(|line| line.contains(pattern)).map(str::to_owned)
    }

    /// Returns an API client for use on other threads.
    pub fn api_client(&self) -> ApiClient {
        self.api_client.clone()
    }

    /// Lets [`Self::set_clock`] move the wall clock, from the next start on. A change takes up to two seconds.
    pub fn use_fake_clock(&mut self) {
        assert!(faketime().exists(), "this test needs {}: install the package faketime", faketime().display());
        self.set_clock(0);
        let env = [
            ("LD_PRELOAD", faketime().display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.dir.join("clock").display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ];
        self.env.extend(env.map(|(name, value)| (name.to_owned(), value)));
    }

    /// Sets the wall clock this many seconds ahead of the real one.
    pub fn set_clock(&self, seconds: i64) {
        let next = self.dir.join("next-clock");
        std::fs::write(&next, format!("{seconds:+}")).expect("write the clock's offset");
        std::fs::rename(next, self.dir.join("clock")).expect("move the clock");
    }

    /// `quorate start -config-file ..`, with its launcher and its variables.
    pub fn start_command(&self) -> Command {
        let mut argv = self.launcher.iter().map(Path::new).chain([self.program.as_path()]);
        let mut command = isolated(argv.next().expect("a program"));
        command.args(argv).args(["start", "-config-file"]).arg(self.config()).current_dir(&self.dir);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the agent, logging to its log file.
    pub fn start(&mut self) {
        self.start_as(&mut self.start_command());
    }

    /// Starts the agent with a custom command line.
    pub fn start_as(&mut self, command: &mut Command) {
        assert!(self.is_stopped.swap(false, Ordering::Relaxed), "{} runs already", self.id);
        self.process = Some(Running::logging(command, self.namespace.as_deref(), &self.log_file()));
    }

    /// Waits until the API responds and the guardian is known.
    pub fn wait_up(&self) {
        eventually(&format!("the API of {} answers", self.id), || {
            self.assert_running();
            self.get("/livez").is_some()
        });
        self.find_guardian();
    }

    /// Waits until it logs where its API listens. From then on requests go there, unless that is a Unix socket.
    #[track_caller]
    pub fn wait_listening(&mut self) {
        let line = wait_for("the API listens", || {
            let line = self.line_with("the HTTP API listens");
            if line.is_none() {
                self.assert_running();
            }
            line
        });
        let address = line.split("address=").nth(1).and_then(|rest| rest.split_whitespace().next());
        if let Ok(addr) = address.expect("an address").parse() {
            self.api_client.addr = addr;
        }
    }

    /// Returns the agent's latest process.
    pub fn process(&self) -> &Running {
        self.process.as_ref().expect("a started agent")
    }

    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    pub fn find_guardian(&self) -> Option<Process> {
        let guardian = self.is_running().then(|| processes::guardian_of(self.pid()))??;
        let mut guardians = self.guardians.lock().unwrap();
        if !guardians.contains(&guardian) {
            guardians.push(guardian);
        }
        Some(guardian)
    }

    pub fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.ended().is_none())
    }

    /// Whether the agent is expected to be stopped. An unnoticed crash does not count.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    #[track_caller]
    pub fn assert_running(&self) {
        assert!(self.is_running(), "{} ended ({:?}): {}", self.id, self.process().ended(), tail(&self.log(), 20));
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        assert!(!self.is_stopped(), "{} is stopped", self.id);
        self.find_guardian();
        self.process().signal(signal);
    }

    /// Sends SIGTERM and returns the exit status.
    #[track_caller]
    pub fn stop(&self) -> ExitStatus {
        self.stop_with_signal(Signal::TERM)
    }

    /// Sends SIGINT and returns the exit status.
    #[track_caller]
    pub fn interrupt(&self) -> ExitStatus {
        self.stop_with_signal(Signal::INT)
    }

    /// Signals the agent and waits for it to exit. The agent stops its runs first, so this can take as long as
    /// Terraform.
    #[track_caller]
    fn stop_with_signal(&self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait_exit_within(LONG_LIMIT)
    }

    /// Sends SIGKILL and waits for the agent to exit.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
        self.process().kill();
        self.wait_end();
    }

    /// Kills the agent and its guardian with SIGKILL, so that neither can send a message.
    pub fn kill_with_guardian(&self) {
        let guardian = self.find_guardian().expect("a guardian");
        // Each of the two would report the death of the other.
        self.process().signal(Signal::STOP);
        guardian.signal(Signal::KILL);
        self.kill();
    }

    #[track_caller]
    pub fn wait_end(&self) -> ExitStatus {
        self.wait_exit_within(LIMIT)
    }

    #[track_caller]
    fn wait_exit_within(&self, limit: Duration) -> ExitStatus {
        within(limit, &format!("{} ends", self.id), || !self.is_running());
        self.is_stopped.store(true, Ordering::Relaxed);
        self.process().ended().expect("its status")
    }

    /// Kills the agent, if it runs. The guardians stay alive, because they end its runs.
    pub(crate) fn clean_up(&self) {
        self.find_guardian();
        self.process.iter().for_each(Running::kill);
    }

    pub(crate) fn live_guardians(&self) -> Vec<Process> {
        self.guardians.lock().unwrap().iter().copied().filter(|guardian| guardian.is_alive()).collect()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the end of the log of {}\n{}", self.id, tail(&without_routine(self.log()), TAIL));
        }
    }
}

/// Removes debug lines and lines about successful runs from a long log.
fn without_routine(log: String) -> String {
    if log.lines().count() <= TAIL {
        return log;
    }
    let routine = ["running task", "task completed", "run succeeded", "DEBUG"];
    let lines = log.lines().filter(|line| !routine.iter().any(|pattern| line.contains(pattern)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the last lines of a string.
pub fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// The library that moves the wall clock of a process.
pub fn faketime() -> PathBuf {
    format!("/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH).into()
}
