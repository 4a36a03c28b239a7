//! Not in CTS: the guards of a task, when a request meets a change of the leader.

use std::fs;

use serde_json::{Value, json};
use test_support::{Consul, Site, until};

#[test]
fn only_a_request_after_the_loss_overrules_a_guard_under_the_next_leader() {
    let consul = Consul::start();
    for id in ["w1", "w2"] {
        consul.register("web", id, "10.0.0.1");
    }
    let mut site = Site::new(3, "lan", "1h", Vec::new());
    let (file, slow) = (site.path().join("inputs"), site.path().join("slow"));
    let command = json!(["sh", "-c", "echo $(cat) >> $0; while [ -e $1 ]; do sleep 0.1; done", file, slow]);
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\ntask {{\n name = \"t\"\n command = {command}\n \
         grace = \"1s\"\n min_instances = 2\n condition \"services\" {{ names = [\"web\"] }}\n}}\n",
        consul.address()
    );
    // The number of instances that each run had.
    let runs = || -> Vec<usize> {
        let count = |line: &str| Some(serde_json::from_str::<Value>(line).ok()?["services"].as_object()?.len());
        fs::read_to_string(&file).unwrap_or_default().lines().filter_map(count).collect()
    };
    site.found();
    site.wait_all_informed(0);

    fs::write(&slow, "").unwrap();
    assert_eq!(site[0].send("POST", "/v1/tasks/t/run", None).unwrap().status, 202);
    until("the requested run has begun", || runs() == [2, 2]);
    consul.deregister("w2");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("does not run, guard: only 1 instances");
    assert_eq!(runs(), [2, 2]);

    site.start(0);
    until("a1 is back", || site[0].get("/readyz").is_some_and(|answer| answer.status == 200));
    assert_eq!(site[1].send("POST", "/v1/tasks/t/run", None).unwrap().status, 202);
    until("the guard is overruled", || runs() == [2, 2, 1]);
    site[1].kill();
    until("the next leader repeats that run", || runs() == [2, 2, 1, 1]);
    fs::remove_file(&slow).unwrap();
    site.end();
}
