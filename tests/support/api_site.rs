//! Agent processes, accessed over TCP with a token and over their Unix sockets with the CLI.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Index, IndexMut};
use std::path::PathBuf;
use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::agent::Agent;
use crate::config::SiteConfig;
use crate::http::{ApiClient, Response};
use crate::ports::free_port;
use crate::programs::quorate;
use crate::wait::{LONG_LIMIT, until};

/// Agents `a1`, `a2`, .. at index 0, 1, .. in their own directory. A single agent runs standalone.
#[derive(Debug)]
pub struct ApiSite {
    agents: Vec<Agent>,
    pub dir: TempDir,
}

impl Index<usize> for ApiSite {
    type Output = Agent;
    fn index(&self, number: usize) -> &Agent {
        &self.agents[number]
    }
}

impl IndexMut<usize> for ApiSite {
    fn index_mut(&mut self, number: usize) -> &mut Agent {
        &mut self.agents[number]
    }
}

impl ApiSite {
    /// `count` agents with this text in every file, not started.
    pub fn new(count: usize, text: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-api-").tempdir().unwrap();
        let agent = |number: usize| {
            let (id, gossip) = (format!("a{}", number + 1), SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
            Agent::new(&id, dir.path().join(&id), gossip, ApiClient::local(free_port()))
        };
        let agents: Vec<Agent> = (0..count).map(agent).collect();
        let join: Vec<String> = agents.iter().map(|agent| agent.gossip.to_string()).collect();
        let config = (count > 1).then(|| SiteConfig::new("access", count, "calm", "5400ms"));
        for agent in &agents {
            let (id, addr) = (&agent.id, agent.addr);
            let head = format!("id = \"{id}\"\nhttp_addr = \"{addr}\"\ndata_dir = \"data\"\nlog_level = \"DEBUG\"\n");
            let cluster = config.as_ref().map_or_default(|config| config.high_availability(agent.gossip, &join));
            fs::write(agent.config(), format!("{head}{cluster}{text}")).unwrap();
        }
        Self { agents, dir }
    }

    /// Starts all agents and waits until the first one is the leader.
    pub fn bootstrap(&mut self) {
        self.agents.iter_mut().for_each(Agent::start);
        self.wait_leader(0);
    }

    /// Waits until this agent is the leader, and all agents that the test has not stopped follow it.
    pub fn wait_leader(&self, agent: usize) {
        let leader = &self.agents[agent];
        until(&format!("{} leads", leader.id), || leader.leads());
        let follows = format!("follows {}", leader.id);
        for other in self.agents.iter().filter(|other| other.id != leader.id && !other.is_stopped()) {
            until(&format!("{} {follows}", other.id), || {
                other.get("/leader").is_some_and(|it| it.body.contains(&follows))
            });
        }
    }

    /// Returns the status and body, or `None` if there was no response. A non-JSON body is returned as a string.
    pub fn send(
        &self,
        agent: usize,
        method: &str,
        path: &str,
        token: Option<&str>,
        body: Option<&str>,
    ) -> Option<(u16, Value)> {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<_> = bearer.iter().map(|bearer| ("authorization", bearer.as_str())).collect();
        self.agents[agent].request(method, path, &headers, body.map(str::to_owned), LONG_LIMIT).map(Response::parts)
    }

    /// Sends a request without a body. Panics if there is no response.
    #[track_caller]
    pub fn call(&self, agent: usize, method: &str, path: &str, token: Option<&str>) -> (u16, Value) {
        self.send(agent, method, path, token, None).unwrap_or_else(|| panic!("a{} answers", agent + 1))
    }

    /// Runs `quorate WORDS..` against the API of an agent, with this token in the environment.
    pub fn quorate(&self, agent: usize, token: Option<&str>, args: &[&str]) -> Output {
        let mut command = quorate(args);
        command.current_dir(self.dir.path());
        command.env("QUORATE_HTTP_ADDR", format!("http://{}", self.agents[agent].addr));
        if let Some(token) = token {
            command.env("QUORATE_TOKEN", token);
        }
        command.output().unwrap()
    }

    /// Runs `quorate WORDS..` over the agent's `admin.sock`.
    pub fn admin(&self, agent: usize, args: &[&str]) -> Output {
        let socket = format!("-http-addr=unix://{}", self[agent].data().join("admin.sock").display());
        self.quorate(agent, None, &[args, &[socket.as_str()]].concat())
    }

    /// Runs `token create` and returns the secret and the accessor.
    #[track_caller]
    pub fn create(&self, agent: usize, token: &str, args: &[&str]) -> (String, String) {
        let output = self.quorate(agent, Some(token), &[&["token", "create", "-json"], args].concat());
        assert!(output.status.success(), "{output:?}");
        let response: Value = serde_json::from_slice(&output.stdout).unwrap();
        (text(&response["secret"]), text(&response["token"]["accessor"]))
    }

    /// Returns every file below the directory that contains this text.
    pub fn files_with(&self, text: &str) -> Vec<PathBuf> {
        crate::files::files_with(self.dir.path(), text)
    }
}

/// Returns the string in a JSON value.
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}")).to_owned()
}
