//! Work for the tasks: changes in a real Consul, requested runs, and a task name that is deleted and used again.
//!
//! A client begins its next change or request only when the last one has had its effect. So no later trigger can hide
//! a lost one: the client waits forever, and [`Workload::finish`] reports that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use test_support::net::{self, Net};
use test_support::{ApiClient, eventually};

use crate::clients::{call, call_within};
use crate::deployer::Deployer;
use crate::history::{self, History};
use crate::recorder::Recorder;

/// Consul's address on the bridge.
pub(crate) const CONSUL_IP: &str = "10.77.0.254";
/// The kinds of work.
pub(crate) const CHANGES: &str = "changes in Consul";
pub(crate) const REQUESTS: &str = "requested runs";
pub(crate) const NAME_REUSES: &str = "names used again";
/// The service has this many instances. Each change replaces the oldest.
const INSTANCES: u64 = 3;

/// A Consul server on the switch, reachable from all hosts. Killed on drop.
#[derive(Debug)]
pub(crate) struct Consul {
    child: Child,
    api_client: ApiClient,
}

impl Consul {
    pub(crate) fn start(net: &Net, dir: &Path) -> Self {
        let switch = net.switch();
        net::run("ip", &["-n", &switch, "addr", "add", &format!("{CONSUL_IP}/24"), "dev", "br0"]);
        net::run("ip", &["-n", &switch, "link", "set", "lo", "up"]);
        let fetched = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/fetch-consul")).output();
        let fetched = fetched.expect("run scripts/fetch-consul");
        assert!(fetched.status.success(), "no Consul: {}", String::from_utf8_lossy(&fetched.stderr));
        let mut command = Command::new(String::from_utf8_lossy(&fetched.stdout).trim());
        command.args(["agent", "-dev", "-bind=127.0.0.1", "-client", CONSUL_IP, "-log-level=warn"]);
        command.stdin(Stdio::null()).stdout(std::fs::File::create(dir.join("consul.log")).expect("create the log"));
        let child = net::inside(&switch, || command.spawn().expect("start Consul"));
        let addr = format!("{CONSUL_IP}:8500").parse().expect("an address");
        let consul = Self { child, api_client: ApiClient { addr, namespace: Some(switch) } };
        for number in 0..INSTANCES {
            register(&consul.api_client, number);
        }
        consul
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Adds the instance of this number, and removes the oldest one.
fn register(consul: &ApiClient, number: u64) {
    let put = |path: &str, body: Value| {
        eventually("Consul takes a change", || matches!(call(consul, "PUT", path, Some(&body)), Some((200, _))));
    };
    let service = json!({"ID": format!("web-{number}"), "Service": "web", "Port": 80});
    put("/v1/catalog/register", json!({"Node": "n", "Address": "10.0.0.1", "Service": service}));
    if let Some(oldest) = number.checked_sub(INSTANCES) {
        put("/v1/catalog/deregister", json!({"Node": "n", "ServiceID": format!("web-{oldest}")}));
    }
}

/// The actions and findings of the clients.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// How often each kind of work had its effect.
    pub(crate) done: BTreeMap<&'static str, u64>,
    pub(crate) history: History,
    /// The effect for which each kind of work waits.
    pending_effects: BTreeMap<&'static str, String>,
    pub(crate) findings: BTreeSet<String>,
}

/// State shared by the workload threads.
#[derive(Debug)]
pub(crate) struct Shared {
    /// A directory that all agents can read.
    pub(crate) dir: PathBuf,
    agents: Vec<ApiClient>,
    consul: ApiClient,
    recorder: Recorder,
    /// The command of the task that is repeatedly recreated.
    command: Vec<String>,
    progress: Mutex<Progress>,
    /// Whether to stop starting new work.
    is_draining: AtomicBool,
    /// Whether to abandon all waits.
    is_stopped: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    observers: [JoinHandle<()>; 2],
}

impl Workload {
    pub(crate) fn start(
        agents: Vec<ApiClient>,
        consul: &Consul,
        recorder: &Recorder,
        command: Vec<String>,
        dir: &Path,
        seed: u64,
    ) -> Self {
        let shared = Arc::new(Shared {
            dir: dir.to_owned(),
            agents,
            consul: consul.api_client.clone(),
            recorder: recorder.clone(),
            command,
            progress: Mutex::default(),
            is_draining: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let mut seeds = StdRng::seed_from_u64(seed);
        let mut spawn = |work: fn(&Shared, &mut StdRng)| {
            let (shared, mut rng) = (shared.clone(), StdRng::from_rng(&mut seeds));
            std::thread::spawn(move || work(&shared, &mut rng))
        };
        let clients = vec![
            spawn(Shared::change_services),
            spawn(Shared::request_runs),
            spawn(Shared::reuse_name),
            spawn(|shared, rng| Deployer::work(shared, rng)),
        ];
        let observers = [spawn(Shared::read_history), spawn(Shared::release_holds)];
        Self { shared, clients, observers }
    }

    /// The findings so far.
    pub(crate) fn findings(&self) -> Vec<String> {
        let progress = self.shared.progress();
        let mut findings = progress.history.findings(&self.shared.recorder.record());
        findings.extend(progress.findings.iter().cloned());
        findings
    }

    /// Waits up to `limit` for the effects of all work so far, and for the events of all runs. The cluster must be healed.
    pub(crate) fn finish(self, limit: Duration) -> Progress {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        let (runs, started_at) = (self.shared.recorder.record().runs.clone(), Instant::now());
        let missing = || self.shared.progress().history.missing(&runs);
        while started_at.elapsed() < limit
            && !(self.clients.iter().all(JoinHandle::is_finished) && missing().is_empty())
        {
            std::thread::sleep(Duration::from_millis(100));
        }
        let mut findings = [self.findings(), missing()].concat();
        findings.extend(
            self.shared.progress().pending_effects.values().map(|reason| format!("after all faults, {reason}")),
        );
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.clients.into_iter().chain(self.observers) {
            thread.join().expect("a client");
        }
        let progress = std::mem::take(&mut *self.shared.progress());
        Progress { findings: findings.into_iter().collect(), ..progress }
    }
}

impl Shared {
    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("the progress")
    }

    pub(crate) fn agent(&self, rng: &mut StdRng) -> &ApiClient {
        self.agents.choose(rng).expect("an agent")
    }

    /// Pauses. Returns whether more work of this kind is wanted. Each kind is done once, if need be after the faults.
    pub(crate) fn pause_and_continue(&self, kind: &str, rng: &mut StdRng, longest_ms: u64) -> bool {
        std::thread::sleep(Duration::from_millis(rng.random_range(0..longest_ms)));
        let stop_flag = if self.progress().done.contains_key(kind) { &self.is_draining } else { &self.is_stopped };
        !stop_flag.load(Ordering::Relaxed)
    }

    /// Waits until `pending_reason` returns `None`, and counts one completed unit of work.
    pub(crate) fn wait_for_effect(&self, kind: &'static str, pending_reason: impl FnMut() -> Option<String>) {
        if self.wait(kind, pending_reason) {
            *self.progress().done.entry(kind).or_default() += 1;
        }
    }

    /// Waits until `pending_reason` returns `None`. Returns `false` if the test finished first.
    pub(crate) fn wait(&self, kind: &'static str, mut pending_reason: impl FnMut() -> Option<String>) -> bool {
        while let Some(reason) = pending_reason() {
            self.progress().pending_effects.insert(kind, reason);
            if self.is_stopped.load(Ordering::Relaxed) {
                return false;
            }
            std::thread::sleep(Duration::from_millis(300));
        }
        self.progress().pending_effects.remove(kind);
        true
    }

    /// Changes the service once or twice, and waits until the stored state has exactly its instances.
    fn change_services(&self, rng: &mut StdRng) {
        let mut next = INSTANCES;
        while self.pause_and_continue(CHANGES, rng, 8_000) {
            for _ in 0..rng.random_range(1..=2) {
                std::thread::sleep(Duration::from_millis(rng.random_range(0..1_500)));
                register(&self.consul, next);
                next += 1;
            }
            let expected: BTreeSet<String> = (next - INSTANCES..next).map(|number| format!("web-{number}")).collect();
            self.wait_for_effect(CHANGES, || {
                let stored = self.resources(self.agent(rng));
                (stored.as_ref() != Some(&expected)).then(|| format!("Consul has {expected:?}, the state {stored:?}"))
            });
        }
    }

    /// The instances that have a resource in the stored state.
    fn resources(&self, agent: &ApiClient) -> Option<BTreeSet<String>> {
        let (status, state) = call(agent, "GET", "/v1/cluster/state/sync", None)?;
        if status == 500 {
            self.progress().findings.insert(format!("the state cannot be read: {}", state["error"]));
        }
        let resources = state["resources"].as_array().filter(|_| status == 200)?;
        let instances = resources.iter().filter_map(|resource| resource["instances"].as_array()).flatten();
        let untainted = instances.filter(|instance| instance["status"] != "tainted");
        Some(untainted.filter_map(|instance| instance["index_key"].as_str().map(str::to_owned)).collect())
    }

    /// Requests a run, and waits for it if the request was acknowledged.
    fn request_runs(&self, rng: &mut StdRng) {
        let runs = || self.recorder.record().runs.get("asked").map_or(0, BTreeSet::len);
        while self.pause_and_continue(REQUESTS, rng, 3_000) {
            let before = runs();
            if matches!(call(self.agent(rng), "POST", "/v1/tasks/asked/run", None), Some((202, _))) {
                self.wait_for_effect(REQUESTS, || {
                    (runs() == before).then(|| "an acknowledged request has no run".to_owned())
                });
            }
        }
    }

    /// Creates a task and deletes it while it runs. The client often disconnects before the response. The recorder
    /// detects overlaps.
    fn reuse_name(&self, rng: &mut StdRng) {
        let task = json!({"task": {"name": "again", "command": self.command,
            "condition": {"schedule": {"cron": "* * * * * * *"}}}});
        while self.pause_and_continue(NAME_REUSES, rng, 4_000) {
            let mut send = |method: &str, path: &str, body: Option<&Value>| {
                let limit = Duration::from_millis(if rng.random() { rng.random_range(1..40) } else { 6_000 });
                call_within(self.agent(rng), method, path, body, limit)
            };
            send("DELETE", "/v1/tasks/again", None);
            // The name is taken until the last run has ended.
            for _ in 0..20 {
                if matches!(send("POST", "/v1/tasks", Some(&task)), Some((201, _))) {
                    *self.progress().done.entry(NAME_REUSES).or_default() += 1;
                    break;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }

    /// Releases each task that stays held, as an operator would.
    fn release_holds(&self, rng: &mut StdRng) {
        let mut before = BTreeSet::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_secs(4));
            let Some((200, body)) = call(self.agent(rng), "GET", "/v1/cluster/tasks", None) else { continue };
            let is_held = |task: &&Value| task["holds"].as_array().into_iter().flatten().any(|it| it["held"] == true);
            let tasks = body["tasks"].as_array().into_iter().flatten().filter(is_held);
            let held: BTreeSet<String> = tasks.filter_map(|task| task["name"].as_str().map(str::to_owned)).collect();
            for task in held.intersection(&before) {
                let path = format!("/v1/cluster/state/{task}/dismiss");
                if matches!(call(self.agent(rng), "POST", &path, None), Some((200, _))) {
                    *self.progress().done.entry("holds released").or_default() += 1;
                }
            }
            before = held;
        }
    }

    fn read_history(&self, rng: &mut StdRng) {
        let mut turns = history::TASKS.into_iter().flat_map(|task| [None, Some(task)]).cycle().peekable();
        while !self.is_stopped.load(Ordering::Relaxed) {
            if let Some(runs) = history::read(self.agent(rng), turns.peek().copied().flatten()) {
                self.progress().history.record(&runs);
                turns.next();
                std::thread::sleep(Duration::from_millis(700));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
