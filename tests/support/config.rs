//! Writes configuration files as an operator would write them.

use std::fmt::Write as _;
use std::net::SocketAddr;

use crate::agent::Agent;
use crate::programs::new_key;
use crate::resource::Resource;

/// The value of the `leadership` setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Quorum,
    Alive,
}

/// The settings that all agents of a site share.
#[derive(Debug, Clone)]
pub struct SiteConfig {
    pub name: String,
    pub key: Option<String>,
    pub profile: String,
    pub settle: &'static str,
    pub expect: usize,
    pub mode: Mode,
    pub tasks: Vec<Task>,
    /// Text that is added at the end of each file.
    pub more: String,
    /// Text that is added to the block `cluster`.
    pub in_cluster: String,
}

/// A task whose runs write to the resource.
#[derive(Debug, Clone)]
pub struct Task {
    pub name: &'static str,
    pub milliseconds: u64,
    /// Whether the run has a grandchild that leaves the session and ignores SIGINT and SIGTERM.
    pub slow_to_stop: bool,
    pub grace: &'static str,
    /// A seven-field cron expression. With `None`, the task runs at the start of each leadership term.
    pub cron: Option<&'static str>,
}

impl Task {
    /// Runs once for every leader, and ends quickly.
    pub fn once(name: &'static str) -> Self {
        Self { name, milliseconds: 100, slow_to_stop: false, grace: "1s", cron: None }
    }

    /// Runs every second.
    pub fn ticking(name: &'static str) -> Self {
        Self { cron: Some("* * * * * * *"), ..Self::once(name) }
    }

    /// Runs for longer than any test lasts.
    pub fn long(name: &'static str) -> Self {
        Self { milliseconds: 600_000, ..Self::once(name) }
    }
}

impl SiteConfig {
    /// A cluster with a new key, in the mode `quorum`, without tasks.
    pub fn new(name: &str, expect: usize, profile: &str, settle: &'static str) -> Self {
        Self {
            name: name.to_owned(),
            key: Some(new_key()),
            profile: profile.to_owned(),
            settle,
            expect,
            mode: Mode::Quorum,
            tasks: Vec::new(),
            more: String::new(),
            in_cluster: String::new(),
        }
    }

    /// Returns an agent's configuration without its tasks.
    pub fn head(&self, agent: &Agent, join: &[String]) -> String {
        format!(
            r#"id          = "{id}"
http_addr   = "{http}"
data_dir    = "{dir}/data"
working_dir = "{dir}/tasks"

{cluster}"#,
            id = agent.id,
            http = agent.addr,
            dir = agent.dir.display(),
            cluster = self.high_availability(agent.gossip, join),
        )
    }

    /// Renders the `high_availability` block.
    pub fn high_availability(&self, gossip: SocketAddr, join: &[String]) -> String {
        let mode = match self.mode {
            Mode::Quorum => "quorum",
            Mode::Alive => "alive",
        };
        let key = self.key.as_ref().map_or(String::new(), |key| format!("encrypt    = \"{key}\""));
        format!(
            r#"high_availability {{
  cluster {{
    name = "{name}"
    {in_cluster}
    gossip {{
      bind       = "{gossip}"
      join       = {join:?}
      expect     = {expect}
      leadership = "{mode}"
      profile    = "{profile}"
      settle     = "{settle}"
      {key}
    }}
  }}
}}
"#,
            name = self.name,
            in_cluster = self.in_cluster,
            expect = self.expect,
            profile = self.profile,
            settle = self.settle,
        )
    }

    /// Returns an agent's full configuration. Also writes the agent ID to the file that its runs read.
    pub(crate) fn render(&self, agent: &Agent, join: &[String], resource: &Resource) -> String {
        std::fs::write(agent.dir.join("next-id"), &agent.id).expect("write the id");
        std::fs::rename(agent.dir.join("next-id"), agent.dir.join("id")).expect("move the id");
        let mut text = self.head(agent, join);
        for task in &self.tasks {
            let mut command = vec![resource.work.display().to_string(), resource.record.display().to_string()];
            command.extend(["-".to_owned(), task.milliseconds.to_string()]);
            command.extend(task.slow_to_stop.then(|| "stubborn".to_owned()));
            let condition =
                task.cron.map_or(String::new(), |cron| format!("condition \"schedule\" {{ cron = \"{cron}\" }}"));
            write!(
                text,
                "\ntask {{\n  name    = \"{}\"\n  command = {command:?}\n  grace   = \"{}\"\n  {condition}\n}}\n",
                task.name, task.grace
            )
            .expect("text");
        }
        text.push_str(&self.more);
        text
    }
}
