//! An agent under measurement: its configuration, processes and counters.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use test_support::bodies::Cluster;
use test_support::{Agent, ApiClient, SiteConfig};

use super::process;

/// Derefs to the [`Agent`]. The guardian is looked up before a fault, so that the lookup is not measured. Both are
/// killed on drop.
#[derive(Debug)]
pub(crate) struct MeasuredAgent {
    agent: Agent,
    guardian: Option<u32>,
}

impl Deref for MeasuredAgent {
    type Target = Agent;
    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl DerefMut for MeasuredAgent {
    fn deref_mut(&mut self) -> &mut Agent {
        &mut self.agent
    }
}

impl MeasuredAgent {
    /// Creates an agent without starting it. Uses the binary in `QUORATE`, or else this build's binary.
    pub(crate) fn new(
        id: &str,
        parent: &Path,
        gossip: SocketAddr,
        addr: SocketAddr,
        namespace: Option<String>,
    ) -> Self {
        let mut agent = Agent::new(id, parent.join(id), gossip, ApiClient { addr, namespace });
        if let Some(program) = std::env::var_os("QUORATE") {
            agent.program = program.into();
        }
        Self { agent, guardian: None }
    }

    /// Writes the configuration, with a task that logs its start time to `record`.
    pub(crate) fn configure(&self, config: &SiteConfig, join: &[String], record: &Path) {
        let exe = std::env::current_exe().expect("this program");
        let script = r#"exec "$0" mark "$1" "$AGENT""#;
        let words = ["sh", "-c", script, &exe.display().to_string(), &record.display().to_string()];
        let env = format!("run_env {{ set {{ AGENT = {:?} }} }}", self.id);
        // Without a condition it runs once for every leader.
        let task = format!("\ntask {{\n  name    = \"mark\"\n  command = {words:?}\n  {env}\n}}\n");
        let text = config.head(self, join) + &task + &config.more;
        std::fs::write(self.config(), text).expect("write the configuration");
    }

    /// Returns the PIDs of the agent and its guardian, if they are running.
    pub(crate) fn pids(&mut self) -> Vec<u32> {
        self.guardian = self.guardian.or_else(|| Some(self.find_guardian()?.pid));
        self.is_running().then(|| self.pid()).into_iter().chain(self.guardian).collect()
    }

    /// Sends a signal to the agent's process only.
    pub(crate) fn signal_agent(&self, signal: Signal) {
        self.process().signal(signal);
    }

    /// SIGKILL for the guardian and the process, as when a host dies.
    pub(crate) fn kill_with_guardian(&mut self) {
        let pids = self.pids();
        // Stop the agent first. Otherwise the one that is killed later could tell the other agents about the death.
        pids.iter().take(1).for_each(|agent| process::signal(*agent, Signal::STOP));
        for pid in pids.iter().rev() {
            process::signal(*pid, Signal::KILL);
        }
    }

    /// Waits for the process to exit, and restarts it.
    pub(crate) fn restart_after_exit(&mut self) {
        self.wait_end();
        self.guardian = None;
        self.start();
    }

    /// Returns the `/status/cluster` response, if any.
    pub(crate) fn view(&self) -> Option<Cluster> {
        serde_json::from_str(&self.body("/status/cluster")?).ok()
    }

    /// The sum of a counter over its labels that contain `label`.
    pub(crate) fn counter(&self, name: &str, label: &str) -> f64 {
        let text = self.body("/metrics").unwrap_or_default();
        let lines = text.lines().filter(|line| line.starts_with(&format!("quorate_{name}")) && line.contains(label));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Length of the log in bytes.
    pub(crate) fn log_length(&self) -> u64 {
        std::fs::metadata(self.log_file()).map_or(0, |log| log.len())
    }

    /// The part of the log after that length.
    pub(crate) fn log_since(&self, length: u64) -> String {
        let log = std::fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(log.get(usize::try_from(length).unwrap_or(0)..).unwrap_or_default()).into_owned()
    }

    /// Sends a signal to the guardian only.
    pub(crate) fn signal_guardian(&mut self, signal: Signal) {
        self.pids();
        process::signal(self.guardian.expect("a running guardian"), signal);
    }

    fn body(&self, path: &str) -> Option<String> {
        self.ask("GET", path, Duration::from_secs(3))
            .filter(|response| response.status == 200)
            .map(|response| response.body)
    }
}

impl Drop for MeasuredAgent {
    fn drop(&mut self) {
        self.kill_with_guardian();
    }
}
