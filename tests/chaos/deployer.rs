//! Simulates an operator who deploys, rolls back and renames a module during the faults.
//!
//! Each edition has its number in its files and in a variable. The invariants: no run mixes two editions, an
//! acknowledged deployment is applied, and the resource that all editions share keeps its ID, even after a rename.

use std::path::Path;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::clients::{call, call_within};
use crate::workload::Shared;

/// The kinds of work.
pub(crate) const DEPLOYMENTS: &str = "deployments";
pub(crate) const ROLLBACKS: &str = "roll-backs";
pub(crate) const RENAMES: &str = "renames";
/// The prefix of the task's names.
const PREFIX: &str = "app-";
/// The deployment timeout. A deployment responds only when its run finishes.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(30);

const MODULE: &str = r#"
variable "services" {}
variable "edition" {}
resource "terraform_data" "shared" {}
resource "terraform_data" "edition" { input = "EDITION/${var.edition}" }
"#;

pub(crate) struct Deployer<'a> {
    shared: &'a Shared,
    rng: &'a mut StdRng,
    name: String,
    /// The ID of the shared resource.
    resource: Option<Value>,
}

impl<'a> Deployer<'a> {
    pub(crate) fn work(shared: &'a Shared, rng: &'a mut StdRng) {
        let mut deployer = Self { shared, rng, name: format!("{PREFIX}0"), resource: None };
        let mut edition = 0;
        let mut revision = deployer.deploy(DEPLOYMENTS, edition);
        while shared.pause_and_continue(RENAMES, deployer.rng, 6_000) {
            deployer.deploy(DEPLOYMENTS, edition + 1);
            deployer.post_with_retry(
                ROLLBACKS,
                &format!("tasks/{}/rollback?revision={revision}", deployer.name),
                &json!({}),
            );
            deployer.wait_for_edition(ROLLBACKS, edition);
            edition += 2;
            deployer.move_state(format!("{PREFIX}{edition}"));
            revision = deployer.deploy(RENAMES, edition);
        }
    }

    /// Returns the number of the revision.
    fn deploy(&mut self, kind: &'static str, edition: u64) -> Value {
        let task = json!({"task": {"name": self.name, "module": module(&self.shared.dir, edition), "grace": "2s",
            "variables": {"edition": edition.to_string()}, "condition": {}, "policy": {"retry_later": true, "retry_later_cap": "2s"}}});
        let mut response = self.post_with_retry(kind, &format!("tasks/{}/deploy", self.name), &task);
        self.wait_for_edition(kind, edition);
        response["to"].take()
    }

    fn move_state(&mut self, to: String) {
        let (shared, from) = (self.shared, std::mem::replace(&mut self.name, to));
        shared.wait(RENAMES, || {
            let response = call(shared.agent(self.rng), "DELETE", &format!("/v1/tasks/{from}"), None);
            (!matches!(response, Some((404, _)))).then(|| format!("{from} is not deleted: {response:?}"))
        });
        shared.wait(RENAMES, || {
            let (agent, path) = (shared.agent(self.rng), format!("/v1/cluster/state/{from}"));
            // An unsaved state of an earlier edition would prevent the move.
            call(agent, "POST", &format!("{path}/dismiss"), None);
            let response = call(agent, "POST", &format!("{path}/move?to={}", self.name), None);
            // 404: an earlier request moved the state, but its response was lost.
            (!matches!(response, Some((200 | 404, _))))
                .then(|| format!("the state of {from} is not moved: {response:?}"))
        });
    }

    /// Repeats a request until it is acknowledged.
    fn post_with_retry(&mut self, kind: &'static str, path: &str, body: &Value) -> Value {
        let (shared, mut result) = (self.shared, Value::Null);
        shared.wait(kind, || {
            match call_within(shared.agent(self.rng), "POST", &format!("/v1/{path}"), Some(body), DEPLOY_TIMEOUT) {
                Some((200, response)) => {
                    result = response;
                    None
                }
                response => {
                    std::thread::sleep(Duration::from_millis(self.rng.random_range(0..700)));
                    Some(format!("POST {path} is answered with {response:?}"))
                }
            }
        });
        result
    }

    fn wait_for_edition(&mut self, kind: &'static str, edition: u64) {
        let (shared, name) = (self.shared, &self.name);
        shared.wait_for_effect(kind, || {
            let Some((200, state)) = call(shared.agent(self.rng), "GET", &format!("/v1/cluster/state/{name}"), None)
            else {
                return Some(format!("the state of {name} cannot be read"));
            };
            let (applied, id) = (&attributes(&state, "edition")["input"]["value"], &attributes(&state, "shared")["id"]);
            if *applied != format!("{edition}/{edition}") {
                return Some(format!("{name} has applied {applied}, and edition {edition} was acknowledged"));
            }
            if self.resource.get_or_insert_with(|| id.clone()) != id {
                shared.progress().findings.insert(format!("{name} has created its resource again"));
            }
            None
        });
    }
}

/// Writes the module of an edition, and returns its path.
fn module(dir: &Path, edition: u64) -> String {
    let module = dir.join(format!("module-app-{edition}"));
    std::fs::create_dir_all(&module).expect("make the module's directory");
    std::fs::write(module.join("main.tf"), MODULE.replace("EDITION", &edition.to_string())).expect("write the module");
    module.display().to_string()
}

fn attributes<'a>(state: &'a Value, resource: &str) -> &'a Value {
    let found = state["resources"].as_array().into_iter().flatten().find(|it| it["name"] == resource);
    found.map_or(&Value::Null, |it| &it["instances"][0]["attributes"])
}
