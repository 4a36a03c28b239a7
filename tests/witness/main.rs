//! Two agents and a witness in a real Consul: any one of the three may be lost.
//!
//! As in `tests/cluster`, the tasks append to an external file, which shows whether two runs ever overlapped.
//! Needs Consul (`scripts/fetch-consul`) and, for the partitions, root with iproute2 and nftables.

#![expect(clippy::print_stdout, reason = "times are printed for reading")]

mod losses;
mod partition;

use std::time::Duration;

use serde_json::json;
use test_support::{Consul, Site, Task, eventually, processes};

/// Configures the witness on both agents, bootstraps the cluster, and waits until the witness lists both.
fn found(site: &mut Site, consul: &Consul) {
    "witness \"consul\" {\n path = \"edge/witness\"\n }".clone_into(&mut site.shape.in_cluster);
    site.shape.more = format!(
        "consul {{\n address = \"{}\"\n service_registration {{\n enabled = false\n }}\n}}\n",
        consul.address()
    );
    site.bootstrap();
    site.wait_all_succeeded(0);
    wait_names(site, 0, &["a1", "a2"]);
}

/// Waits until this agent sees that the witness lists these agents.
fn wait_names(site: &Site, number: usize, names: &[&str]) {
    eventually(&format!("the witness names {names:?}"), || {
        let details = site[number].get("/v1/cluster").map(|answer| answer.json::<serde_json::Value>());
        details.is_some_and(|shown| shown["details"]["witness"]["names"] == json!(names))
    });
}

/// Changes a task through this agent: an acknowledged write.
fn switch(site: &Site, number: usize, enabled: bool) {
    let answer = site[number].send("PATCH", "/v1/tasks/one", Some(&json!({"enabled": enabled}))).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Waits until the leader shows what was written.
fn wait_switched(site: &Site, leader: usize, enabled: bool) {
    eventually("the acknowledged data is there", || {
        site[leader].tasks().is_some_and(|tasks| tasks.get("one").is_some_and(|task| task.enabled == enabled))
    });
}

/// Returns the number of lines in the record, once active runs have finished.
fn lines_after_runs(site: &Site) -> usize {
    eventually("no run is left", || processes::marked(site.resource.work.to_str().unwrap()).is_empty());
    site.resource.lines().len()
}

fn tasks() -> Vec<Task> {
    vec![Task::once("one"), Task::ticking("tick")]
}

/// Longer than a lease and everything that follows its end.
const LONG: Duration = Duration::from_secs(4);
