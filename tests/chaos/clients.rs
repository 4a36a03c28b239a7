//! API clients that continuously create, enable, disable and delete tasks, and track what was acknowledged.
//!
//! Every name is used once, so the checks need no clock. A task whose creation was acknowledged exists until its
//! deletion is requested. A task whose deletion was acknowledged never comes back. An acknowledged flag keeps its
//! value. A rejected request (408, or 503 with `Retry-After`) has no effect. Other failed requests may have had one.
//! Their tasks are never deleted, so a long run also tests a store of many MiB.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use test_support::{ApiClient, client, net, within};

/// The known state of one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Certainty {
    /// Acknowledged or observed to be true.
    Yes,
    /// Acknowledged to be permanently false.
    No,
    /// Requested, but not acknowledged.
    Maybe,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CreatedTask {
    exists: Certainty,
    disabled: Certainty,
}

/// The actions and findings of the clients.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    tasks: BTreeMap<String, CreatedTask>,
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
    pub(crate) rejected: u64,
    pub(crate) reads: u64,
    pub(crate) violations: Vec<String>,
}

impl Ledger {
    /// Compares the tasks that the leader shows with the changes that were acknowledged before it was asked. Skips
    /// names that a client has changed, or tried to change, meanwhile.
    fn check(&mut self, before: &BTreeMap<String, CreatedTask>, listed_tasks: &BTreeMap<String, bool>) {
        self.reads += 1;
        for (name, state) in before.iter().filter(|(name, state)| self.tasks.get(*name) == Some(*state)) {
            match (state.exists, listed_tasks.get(name)) {
                (Certainty::Yes, None) => self.violations.push(format!("{name} was acknowledged and is gone")),
                (Certainty::No, Some(_)) => {
                    self.violations.push(format!("{name} was deleted or refused, and is there"));
                }
                (Certainty::Yes, Some(true)) if state.disabled == Certainty::Yes => {
                    self.violations.push(format!("{name} was disabled and is enabled"));
                }
                _ => {}
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Clients {
    apis: Vec<ApiClient>,
    ledger: Arc<Mutex<Ledger>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    pub(crate) fn start(apis: Vec<ApiClient>, count: usize, seed: u64) -> Self {
        let (ledger, stop) = (Arc::new(Mutex::new(Ledger::default())), Arc::new(AtomicBool::new(false)));
        let threads = (0..count).map(|client| {
            let (apis, ledger, stop) = (apis.clone(), ledger.clone(), stop.clone());
            let mut rng = StdRng::seed_from_u64(seed.wrapping_add(client as u64));
            std::thread::spawn(move || {
                let mut number = 0;
                while !stop.load(Ordering::Relaxed) {
                    let api_client = &apis[rng.random_range(0..apis.len())];
                    step(api_client, &ledger, &mut rng, client, &mut number);
                    std::thread::sleep(Duration::from_millis(rng.random_range(50..250)));
                }
            })
        });
        let threads = threads.collect();
        Self { apis, ledger, stop, threads }
    }

    /// Returns the findings so far, without the first `skip`.
    pub(crate) fn findings(&self, skip: usize) -> Vec<String> {
        self.ledger.lock().expect("the ledger").violations[skip..].to_vec()
    }

    /// Stops the clients, then compares every agent's response with the acknowledged changes. The cluster must be
    /// healed.
    pub(crate) fn finish(self, limit: Duration) -> Ledger {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("a client");
        }
        for api_client in &self.apis {
            let before = self.ledger.lock().expect("the ledger").tasks.clone();
            // The lowest ID may be regaining leadership right now. Check the first response that is not stale.
            within(limit, "a healed cluster answers on every agent", || {
                let Some(listed_tasks) = read(api_client) else { return false };
                self.ledger.lock().expect("the ledger").check(&before, &listed_tasks);
                true
            });
        }
        std::mem::take(&mut self.ledger.lock().expect("the ledger"))
    }
}

/// Does one random operation of a client.
fn step(api_client: &ApiClient, ledger: &Mutex<Ledger>, rng: &mut StdRng, client: usize, number: &mut u64) {
    let prefix = format!("made-{client}-");
    let before = ledger.lock().expect("the ledger").tasks.clone();
    let own_tasks: Vec<(&String, &CreatedTask)> =
        before.iter().filter(|(name, state)| name.starts_with(&prefix) && state.exists == Certainty::Yes).collect();
    let chosen = (!own_tasks.is_empty()).then(|| own_tasks[rng.random_range(0..own_tasks.len())].0.clone());
    let note = |name: &str, state: CreatedTask| {
        ledger.lock().expect("the ledger").tasks.insert(name.to_owned(), state);
    };
    match (rng.random_range(0..10), chosen) {
        (0..=2, _) | (_, None) if own_tasks.len() < 12 => {
            let name = format!("{prefix}{number}");
            *number += 1;
            let task = json!({"task": {"name": name, "command": ["true"], "enabled": true,
                "condition": {"schedule": {"cron": "0 0 1 1 *"}}}});
            note(&name, CreatedTask { exists: Certainty::Maybe, disabled: Certainty::Maybe });
            let outcome = call(api_client, "POST", "/v1/tasks", Some(&task));
            if count(ledger, &format!("POST {name} at {}", api_client.addr), outcome.as_ref()) {
                note(&name, CreatedTask { exists: Certainty::Yes, disabled: Certainty::Maybe });
            } else if matches!(outcome, Some((503 | 408, _))) {
                note(&name, CreatedTask { exists: Certainty::No, disabled: Certainty::Maybe });
            }
        }
        (3..=5, Some(name)) => {
            let state = before[&name].clone();
            let outcome = call(api_client, "PATCH", &format!("/v1/tasks/{name}"), Some(&json!({"enabled": false})));
            if count(ledger, &format!("PATCH {name} at {}", api_client.addr), outcome.as_ref()) {
                note(&name, CreatedTask { disabled: Certainty::Yes, ..state });
            }
        }
        (6, Some(name)) => {
            let state = before[&name].clone();
            note(&name, CreatedTask { exists: Certainty::Maybe, ..state.clone() });
            let outcome = call(api_client, "DELETE", &format!("/v1/tasks/{name}"), None);
            if count(ledger, &format!("DELETE {name} at {}", api_client.addr), outcome.as_ref()) {
                note(&name, CreatedTask { exists: Certainty::No, ..state });
            } else if matches!(outcome, Some((503 | 408, _))) {
                note(&name, state);
            }
        }
        _ => {
            if let Some(listed_tasks) = read(api_client) {
                ledger.lock().expect("the ledger").check(&before, &listed_tasks);
            }
        }
    }
}

/// Counts an outcome. Returns `true` if it was acknowledged.
fn count(ledger: &Mutex<Ledger>, request: &str, outcome: Option<&(u16, Value)>) -> bool {
    let mut ledger = ledger.lock().expect("the ledger");
    match outcome {
        Some((200..=299, _)) => ledger.acknowledged += 1,
        // 408: the agent was paused for longer than its request timeout.
        Some((503 | 408, _)) => ledger.rejected += 1,
        Some((504 | 500, _)) | None => ledger.unknown += 1,
        Some((status, body)) => ledger.violations.push(format!("an odd answer to {request}: {status} {body}")),
    }
    matches!(outcome, Some((200..=299, _)))
}

/// Returns the tasks that the leader shows, name to enabled, without deleted tasks that wait for the end of their run.
fn read(api_client: &ApiClient) -> Option<BTreeMap<String, bool>> {
    let (status, body) = call(api_client, "GET", "/v1/cluster/tasks", None)?;
    // An agent's local copy may be stale.
    let body = (status == 200 && body.get("stale_since").is_none()).then_some(body)?;
    let is_deleted = |task: &&Value| task["activity"]["why"].as_str().is_some_and(|why| why.starts_with("deleted"));
    let tasks = body["tasks"].as_array()?.iter().filter(|task| !is_deleted(task));
    Some(tasks.map(|task| (task["name"].as_str().unwrap_or_default().to_owned(), task["enabled"] == true)).collect())
}

/// `None`: the outcome is unknown.
pub(crate) fn call(api_client: &ApiClient, method: &str, path: &str, body: Option<&Value>) -> Option<(u16, Value)> {
    call_within(api_client, method, path, body, Duration::from_secs(6))
}

pub(crate) fn call_within(
    api_client: &ApiClient,
    method: &str,
    path: &str,
    body: Option<&Value>,
    limit: Duration,
) -> Option<(u16, Value)> {
    let url = format!("http://{}{path}", api_client.addr);
    let send = || {
        let (status, headers, text) = client::send(method, &url, &[], body.map(Value::to_string), limit)?;
        let is_unknown = status == 503 && !headers.contains_key("retry-after");
        (!is_unknown).then(|| (status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
    };
    match &api_client.namespace {
        Some(namespace) => net::inside(namespace, send),
        None => send(),
    }
}

/// Proves that the ledger finds errors.
pub(crate) fn self_test() {
    let found = |exists, disabled, listed_tasks: Option<bool>| {
        let before = BTreeMap::from([("m".to_owned(), CreatedTask { exists, disabled })]);
        let mut ledger = Ledger { tasks: before.clone(), ..Ledger::default() };
        ledger.check(&before, &listed_tasks.map(|enabled| ("m".to_owned(), enabled)).into_iter().collect());
        ledger.violations.len()
    };
    assert_eq!(found(Certainty::Yes, Certainty::Maybe, None), 1, "an acknowledged creation is gone");
    assert_eq!(found(Certainty::No, Certainty::Maybe, Some(true)), 1, "a deleted task is back");
    assert_eq!(found(Certainty::Yes, Certainty::Yes, Some(true)), 1, "a flag is lost");
    assert_eq!(found(Certainty::Maybe, Certainty::Yes, None) + found(Certainty::Yes, Certainty::Yes, Some(false)), 0);
}
