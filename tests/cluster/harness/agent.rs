//! One agent: its directory, its file, its process, its guardian.

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::Signal;

use super::http::ApiClient;
use super::net;
use super::processes::{self, Process};
use super::wait::eventually;

/// See the module. Derefs to the [`ApiClient`] to its API.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) id: String,
    pub(crate) dir: PathBuf,
    pub(crate) gossip: SocketAddr,
    pub(crate) env: Vec<(String, String)>,
    /// A command that gets the agent's command line as its last arguments, and becomes the agent.
    pub(crate) launcher: Vec<String>,
    api_client: ApiClient,
    child: Option<Child>,
    /// All guardians that this agent has had. They must not outlive the test.
    guardians: Vec<Process>,
}

impl Deref for Agent {
    type Target = ApiClient;
    fn deref(&self) -> &ApiClient {
        &self.api_client
    }
}

impl Agent {
    pub(crate) fn new(id: &str, dir: PathBuf, gossip: SocketAddr, api_client: ApiClient) -> Self {
        std::fs::create_dir_all(&dir).expect("make the agent's directory");
        Self {
            id: id.to_owned(),
            dir,
            gossip,
            env: Vec::new(),
            launcher: Vec::new(),
            api_client,
            child: None,
            guardians: Vec::new(),
        }
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.dir.join("quorate.hcl")
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// All that the agent has ever logged.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// Waits until the agent has logged these words. A thread of its own writes the log a moment later.
    pub(crate) fn wait_log(&self, words: &str) {
        eventually(&format!("{} logs {words:?}", self.id), || self.log().contains(words));
    }

    /// The way to its API, for other threads.
    pub(crate) fn api_client(&self) -> ApiClient {
        self.api_client.clone()
    }

    /// Lets [`Self::set_clock`] move the wall clock, from the next start on. A change takes up to two seconds.
    pub(crate) fn use_fake_clock(&mut self) {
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
    pub(crate) fn set_clock(&self, seconds: i64) {
        let next = self.dir.join("next-clock");
        std::fs::write(&next, format!("{seconds:+}")).expect("write the clock's offset");
        std::fs::rename(next, self.dir.join("clock")).expect("move the clock");
    }

    /// `quorate start -config-file ..`, logging to its file.
    pub(crate) fn start(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.id);
        let log = OpenOptions::new().create(true).append(true).open(self.log_file()).expect("open the log");
        let mut words = self.launcher.iter().map(Path::new).chain([binary()]);
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).args(["start", "-config-file"]).arg(self.config()).current_dir(&self.dir);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a second handle")).stderr(log);
        let mut spawn = || command.spawn().expect("start an agent");
        self.child = Some(match &self.api_client.namespace {
            None => spawn(),
            Some(namespace) => net::inside(namespace, spawn),
        });
    }

    /// Waits until its API answers and its guardian is known.
    pub(crate) fn wait_up(&mut self) {
        let (api_client, id) = (self.api_client(), self.id.clone());
        eventually(&format!("the API of {id} answers"), || {
            assert!(self.is_running(), "{id} ended: {}", tail(&self.log(), 20));
            api_client.get("/livez").is_some()
        });
        self.find_guardian();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("a running agent").id()
    }

    pub(crate) fn find_guardian(&mut self) -> Option<Process> {
        let guardian = self.child.as_ref().and_then(|child| processes::guardian_of(child.id()));
        self.guardians.extend(guardian.filter(|g| !self.guardians.contains(g)));
        guardian
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.find_guardian();
        Process::of(self.pid()).expect("a running agent").signal(signal);
    }

    /// Sends SIGKILL and reaps the process.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait_end();
    }

    /// Kills the agent and its guardian with SIGKILL, so that neither can send a message.
    pub(crate) fn kill_with_guardian(&mut self) {
        let guardian = self.find_guardian().expect("a guardian");
        // Each of the two would report the death of the other.
        self.signal(Signal::STOP);
        guardian.signal(Signal::KILL);
        self.kill();
    }

    pub(crate) fn wait_end(&mut self) -> ExitStatus {
        let id = self.id.clone();
        eventually(&format!("{id} ends"), || !self.is_running());
        self.child.take().expect("a started agent").wait().expect("its status")
    }

    /// Kills the agent. The guardians stay alive, because they end its runs.
    pub(super) fn clear_away(&mut self) {
        if let Some(mut child) = self.child.take() {
            self.guardians.extend(processes::guardian_of(child.id()));
            drop(child.kill());
            drop(child.wait());
        }
    }

    pub(super) fn living_guardians(&self) -> Vec<Process> {
        self.guardians.iter().copied().filter(|guardian| guardian.is_alive()).collect()
    }
}

pub(crate) fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// The last lines of a text.
pub(crate) fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// The library that moves the wall clock of a process.
pub(crate) fn faketime() -> PathBuf {
    format!("/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH).into()
}
