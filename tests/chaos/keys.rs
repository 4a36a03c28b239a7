//! Simulates an operator who continuously rotates the gossip encryption key through any agent, regardless of faults:
//! install, use, remove. The old key is removed only after every member has reported the new one, because a member
//! without the new key would be cut off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::api::bodies::{Keyring, KeyringChanged};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use test_support::{ApiClient, within};

/// The steps of a rotation.
pub(crate) const STEPS: [&str; 3] = ["install", "use", "remove"];

/// The acknowledged steps by name, and the number of steps that were rejected or got no response.
#[derive(Debug, Default, Clone)]
pub(crate) struct Steps {
    pub(crate) done: BTreeMap<&'static str, u64>,
    pub(crate) rejected: u64,
    /// Unexpected responses.
    pub(crate) unexpected_responses: Vec<String>,
}

impl Steps {
    /// Whether a step of this name has changed the keys.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.done.get(name).is_some_and(|count| *count > 0)
    }
}

#[derive(Debug)]
pub(crate) struct Operator {
    api_clients: Vec<ApiClient>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Steps>,
}

impl Operator {
    pub(crate) fn start(api_clients: Vec<ApiClient>, seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (clients, stopped) = (api_clients.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            let (mut rng, mut steps) = (StdRng::seed_from_u64(seed ^ 0x6b_6579), Steps::default());
            while !stopped.load(Ordering::Relaxed) {
                let api_client = &clients[rng.random_range(0..clients.len())];
                step(api_client, clients.len(), &mut rng, &mut steps);
                std::thread::sleep(Duration::from_millis(rng.random_range(200..900)));
            }
            steps
        });
        Self { api_clients, stop, thread }
    }

    /// Stops the operator in a healed cluster, and continues the rotation until all agents have and use a single key.
    /// Each step is done once, if need be after the faults.
    pub(crate) fn finish(self, limit: Duration) -> Steps {
        self.stop.store(true, Ordering::Relaxed);
        let mut steps = self.thread.join().expect("the operator");
        let (mut rng, count) = (StdRng::seed_from_u64(0), self.api_clients.len());
        let mut turn = 0;
        within(limit, "each step is done, one key is left and every agent seals with it", || {
            let keyring = list(&self.api_clients[turn % count]);
            turn += 1;
            let Some(keyring) = keyring else { return false };
            let has_single_key = keyring.keys.len() == 1 && keyring.keys[0].primary_on.len() == count;
            let is_done = has_single_key && STEPS.iter().all(|name| steps.has(name));
            if !is_done {
                let api_client = &self.api_clients[turn % count];
                step(api_client, count, &mut rng, &mut steps);
            }
            is_done
        });
        steps
    }
}

fn list(api_client: &ApiClient) -> Option<Keyring> {
    Some(api_client.ask("GET", "/v1/keyring", Duration::from_secs(6))?)
        .filter(|response| response.status == 200)
        .map(|it| it.json())
}

/// Takes the next step of a rotation, according to the key list of this agent.
fn step(api_client: &ApiClient, members: usize, rng: &mut StdRng, steps: &mut Steps) {
    let Some(keyring) = list(api_client) else { return };
    let all = |ids: &[String]| ids.len() == members;
    let primary = keyring.keys.iter().find(|key| all(&key.primary_on));
    let (name, body) = match (primary, &keyring.keys[..]) {
        (Some(_), [_]) => ("install", json!({"key": STANDARD.encode(rng.random::<[u8; 32]>())})),
        // It is unknown which of the two keys is newer, so the other key is used or removed at random.
        (Some(primary), keys) => {
            let other = keys.iter().find(|key| key.fingerprint != primary.fingerprint).expect("another key");
            let name = if rng.random() { "use" } else { "remove" };
            (name, json!({"fingerprint": other.fingerprint}))
        }
        // The agents use different keys. One of them becomes the key of all.
        (None, keys) => match keys.iter().find(|key| !key.primary_on.is_empty()) {
            Some(key) => ("use", json!({"fingerprint": key.fingerprint})),
            None => return,
        },
    };
    if name == "remove" && keyring.members.iter().any(|member| member.unknown.is_some()) {
        return;
    }
    match api_client.send("POST", &format!("/v1/keyring/{name}"), Some(&body)) {
        Some(response) if response.status == 200 => {
            let changed: KeyringChanged = response.json();
            *steps.done.entry(name).or_default() += u64::from(changed.changed);
        }
        // 408: the agent was paused for longer than its request timeout.
        Some(response) if [404, 408, 409, 500, 503, 504].contains(&response.status) => steps.rejected += 1,
        Some(response) => {
            steps
                .unexpected_responses
                .push(format!("keyring {name} at {}: {} {}", api_client.addr, response.status, response.body));
        }
        None => steps.rejected += 1,
    }
}
