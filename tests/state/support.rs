//! A cluster made of one map of registers, its agents' listeners, and Terraform running against them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate::api::{RunListener, serve_runs};
use quorate::cluster::settings::LeadershipMode;
use quorate::journal::JournalEntry;
use quorate::peer::at_rest::UnreadableValue;
use quorate::peer::gossip::command::ProposeError;
use quorate::run::state::{Registers, RunCredentials, StateHandler, call_in_parts};
use quorate::state::{
    CONTENT_MAX, Credential, Leadership, StateAccess, StateCall, StateCaller, StateRequest, StateResponse,
    StateResponseFuture, StateService, Token,
};
use quorate::task::RunId;
use quorate::terraform::backend_http;
use quorate_proto::message::Entry;
use quorate_proto::{ClusterId, Epoch, MemberId};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

/// The registers that a majority would store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fake(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    registers: BTreeMap<String, Vec<u8>>,
    leadership: Option<Leadership>,
}

impl Registers for Fake {
    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, UnreadableValue>> {
        let value = self.0.lock().unwrap().registers.get(key).cloned();
        Box::pin(async { Ok(value) })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<(String, Vec<u8>)>, UnreadableValue>> {
        let inner = self.0.lock().unwrap();
        let found = inner.registers.iter().filter(|(key, _)| key.starts_with(prefix));
        let found = found.map(|(key, value)| (key.clone(), value.clone())).collect();
        Box::pin(async { Ok(found) })
    }

    fn check<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), UnreadableValue>> {
        Box::pin(async { Ok(()) })
    }

    fn propose(&self, epoch: Epoch, entries: Vec<Entry>) -> BoxFuture<'_, Result<(), ProposeError>> {
        let mut inner = self.0.lock().unwrap();
        let led = inner.leadership.as_ref().is_some_and(|now| now.epoch == epoch);
        if led {
            for Entry { key, value } in entries {
                match value {
                    Some(value) => inner.registers.insert(key, value),
                    None => inner.registers.remove(&key),
                };
            }
        }
        Box::pin(async move { if led { Ok(()) } else { Err(ProposeError::NotLeader) } })
    }

    fn leadership(&self) -> Option<Leadership> {
        self.0.lock().unwrap().leadership.clone()
    }
}

/// The cluster, as every agent reaches it.
#[derive(Debug)]
pub(crate) struct Cluster {
    fake: Fake,
    handler: StateHandler<Fake>,
}

impl StateService for Cluster {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move { call_in_parts(&SingleMessages(&self.handler), &call, CONTENT_MAX).await })
    }
}

#[derive(Debug)]
struct SingleMessages<'a>(&'a StateHandler<Fake>);

impl StateService for SingleMessages<'_> {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(self.0.handle(call))
    }
}

impl Cluster {
    pub(crate) fn new(mode: LeadershipMode) -> Arc<Self> {
        let fake = Fake::default();
        let cluster = Self { fake: fake.clone(), handler: StateHandler::new(fake, mode) };
        cluster.lead("a1", 6);
        Arc::new(cluster)
    }

    pub(crate) fn lead(&self, leader: &str, epoch: u64) {
        let leadership = Leadership {
            leader: id(leader),
            epoch: Epoch(epoch),
            cluster: ClusterId([7; 16]),
            restore_epoch: Epoch(0),
        };
        self.fake.0.lock().unwrap().leadership = Some(leadership);
    }

    pub(crate) fn lose_leader(&self) {
        self.fake.0.lock().unwrap().leadership = None;
    }

    /// Writes the entry of a run into the journal.
    pub(crate) fn journal(&self, token: Token, finished: bool) {
        let entered = JournalEntry { finished, ..JournalEntry::new(token.epoch, token.run, id("a1"), 10_000) };
        let entry = quorate::records::RUN.put("edge", &entered);
        self.fake.0.lock().unwrap().registers.insert(entry.key, entry.value.unwrap());
    }

    pub(crate) fn ask(&self, caller: StateCaller, request: StateRequest) -> StateResponse {
        let call = StateCall { task: "edge".into(), caller, request };
        block_on(self.handler.handle(call))
    }

    pub(crate) fn current(&self) -> Option<Vec<u8>> {
        match self.ask(StateCaller::Operator, StateRequest::Get { version: None }) {
            StateResponse::Content { content, .. } => Some(content),
            StateResponse::Nothing => None,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn summary(&self) -> quorate::state::StateSummary {
        match self.ask(StateCaller::Operator, StateRequest::Show) {
            StateResponse::Shown(summary) => *summary,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// An agent's listener for runs.
pub(crate) struct StateListener {
    pub(crate) listener: RunListener,
    pub(crate) credentials: RunCredentials,
    shutdown: CancellationToken,
}

impl StateListener {
    pub(crate) fn start(name: &str, cluster: &Arc<Cluster>) -> Self {
        let credentials = RunCredentials::new(id(name));
        let shutdown = CancellationToken::new();
        let listener = serve_runs(0, cluster.clone(), credentials.clone(), shutdown.clone()).unwrap();
        Self { listener, credentials, shutdown }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.listener.addr()
    }

    /// Writes a run of the task `edge` into the journal, and gives it access.
    pub(crate) fn begin(&self, cluster: &Cluster, token: Token) -> Credential {
        cluster.journal(token, false);
        let access = StateAccess { task: "edge".into(), token, retry_window: Duration::from_secs(20) };
        self.credentials.issue(access, [token.run.into_bytes()[0].wrapping_add(100); 16])
    }
}

impl Drop for StateListener {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

/// Sends one request with the credentials of a run.
pub(crate) fn call(
    addr: SocketAddr,
    who: Option<&Credential>,
    method: &str,
    target: &str,
    headers: &str,
    body: &[u8],
) -> Answer {
    use base64::Engine as _;
    let auth = who.map_or_else(String::new, |who| {
        let text = format!("{}:{}", who.username, who.password);
        format!("Authorization: Basic {}\r\n", base64::engine::general_purpose::STANDARD.encode(text))
    });
    let length =
        if headers.contains("Content-Length") { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
    let head =
        format!("{method} {target} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n{auth}{length}{headers}\r\n");
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    // Use one write: the server can reject based on the headers alone, and a later body can reset the connection.
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
    let head = String::from_utf8(answer[..end].to_vec()).unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, head, body: answer.split_off(end + 4) }
}

/// A directory with a module that keeps its state in the cluster.
pub(crate) struct Module {
    dir: TempDir,
}

impl Module {
    pub(crate) fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        assert!(backend_http::backend().body.is_empty());
        let main = format!("terraform {{\n  backend \"http\" {{}}\n}}\n{text}");
        fs::write(dir.path().join("main.tf"), main).unwrap();
        Self { dir }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, agent: &StateListener, who: &Credential, arguments: &[&str]) -> Command {
        let kept = |name: &str| !name.starts_with("TF_") || name == "TF_PLUGIN_CACHE_DIR";
        let base: Vec<_> = std::env::vars().filter(|(name, _)| kept(name)).collect();
        let env = backend_http::env_for_run(base, agent.addr(), "edge", &who.username, &who.password);
        let mut command = Command::new(program());
        command.args(arguments).current_dir(self.dir.path()).stdin(Stdio::null());
        command.env_clear().envs(env).env("CHECKPOINT_DISABLE", "1").env("TF_IN_AUTOMATION", "1");
        command
    }

    pub(crate) fn run(&self, agent: &StateListener, who: &Credential, arguments: &[&str]) -> Output {
        self.command(agent, who, arguments).output().expect("these tests need terraform or tofu on the PATH")
    }

    pub(crate) fn ok(&self, agent: &StateListener, who: &Credential, arguments: &[&str]) -> String {
        let output = self.run(agent, who, arguments);
        assert!(output.status.success(), "{arguments:?}: {}", text(&output));
        text(&output)
    }

    pub(crate) fn start(&self, agent: &StateListener, who: &Credential, arguments: &[&str]) -> Child {
        let mut command = self.command(agent, who, arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }
}

/// Returns terraform or tofu, whichever the agent would choose.
fn program() -> &'static str {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).any(|dir| dir.join("terraform").is_file());
    if found { "terraform" } else { "tofu" }
}

pub(crate) fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

pub(crate) fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

pub(crate) fn token(epoch: u64, run: u8) -> Token {
    Token { epoch: Epoch(epoch), run: RunId::from_bytes([run; 16]) }
}
