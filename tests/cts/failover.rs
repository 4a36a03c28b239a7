//! Not in CTS: a task that watches Consul in a three-agent cluster. Leaders die and Consul hangs while instances are
//! registered. The cluster stores the Terraform state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use test_support::{Consul, Site, until};

/// Logs the start of a run, each created instance, and the final instance count to `record`, with the epoch and
/// Terraform's PID. Another run with the same data writes nothing.
const MODULE: &str = r#"
variable "services" {}
locals {
  ids    = sort([for service in var.services : service.id])
  record = "RECORD"
}
resource "terraform_data" "begin" {
  triggers_replace = local.ids
  provisioner "local-exec" { command = "echo $QUORATE_EPOCH/$PPID begin >> ${local.record}" }
}
resource "terraform_data" "instance" {
  depends_on = [terraform_data.begin]
  for_each   = toset(local.ids)
  provisioner "local-exec" { command = "echo $QUORATE_EPOCH/$PPID make ${each.value} >> ${local.record}; sleep 0.02" }
}
resource "terraform_data" "end" {
  depends_on       = [terraform_data.instance]
  triggers_replace = local.ids
  provisioner "local-exec" { command = "echo $QUORATE_EPOCH/$PPID end ${length(local.ids)} >> ${local.record}" }
}
"#;

#[test]
fn new_instances_are_applied_despite_leader_crashes_and_a_frozen_consul() {
    let consul = Consul::start();
    let mut site = Site::new(3, "lan", "3200ms", Vec::new());
    let record = site.path().join("runs");
    let module = site.path().join("module");
    std::fs::create_dir(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE.replace("RECORD", &record.display().to_string())).unwrap();
    site.shape.more = format!(
        "consul {{\n address = \"{}\"\n}}\nbuffer_period {{\n enabled = false\n}}\ntask {{\n name = \"edge\"\n module = {module:?}\n \
         condition \"services\" {{\n names = [\"api\"]\n }}\n}}\n",
        consul.address()
    );
    let mut registered = 0;
    let mut register = |count: usize| {
        for _ in 0..count {
            registered += 1;
            consul.register("api", &format!("api-{registered}"), "10.0.0.1");
            std::thread::sleep(Duration::from_millis(60));
        }
        registered
    };
    register(1);
    site.bootstrap();
    applied(&site, 0, &record, 1);

    // The leader dies while instances are applied.
    let mut take_overs = Vec::new();
    std::thread::scope(|scope| {
        let registering = scope.spawn(|| register(29));
        until("some are applied", || ends(&record).last().is_some_and(|count| *count > 4));
        take_overs.push(kill_leader(&site));
        registering.join().unwrap();
    });
    // If a1 has applied all the others, only this one makes a2 run.
    register(1);
    applied(&site, 1, &record, 31);

    // a1 returns and becomes the leader again. Then Consul stops responding, and a1 dies during the outage.
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    register(3);
    applied(&site, 0, &record, 34);
    consul.pause();
    take_overs.push(kill_leader(&site));
    let before = std::fs::read_to_string(&record).unwrap();
    until("the next leader waits for Consul", || {
        let tasks: serde_json::Value = site[1].get("/v1/cluster/tasks").unwrap().json();
        tasks["tasks"][0]["activity"]["state"] == "waiting"
    });
    assert_eq!(std::fs::read_to_string(&record).unwrap(), before, "nothing is done on nothing");
    consul.resume();
    let all = register(5);
    applied(&site, 1, &record, all);
    check(&record, &take_overs);
    site.end();
}

/// Waits until a leader has applied `count` instances. Its variables file must contain all of them.
fn applied(site: &Site, leader: usize, record: &Path, count: usize) {
    until("all instances are applied", || ends(record).last() == Some(&count));
    until("its run is told", || {
        let tasks: Option<serde_json::Value> = site[leader].get("/v1/cluster/tasks").map(|answer| answer.json());
        tasks.is_some_and(|tasks| tasks["tasks"][0]["activity"]["state"] == "idle")
    });
    let text = std::fs::read_to_string(site[leader].dir.join("tasks/edge/terraform.tfvars")).unwrap();
    let missing = (1..=count).find(|number| !text.contains(&format!("\"api-{number}.n1.dc1\" = {{")));
    assert_eq!(missing, None, "{text}");
}

/// Parses each line into its run, keyword and argument.
fn lines(record: &Path) -> Vec<(String, String, String)> {
    let text = std::fs::read_to_string(record).unwrap_or_default();
    let parts = text.lines().map(|line| {
        let mut words = line.split(' ').map(str::to_owned);
        (words.next().unwrap(), words.next().unwrap(), words.next().unwrap_or_default())
    });
    parts.collect()
}

/// How many instances there were at the end of each run.
fn ends(record: &Path) -> Vec<usize> {
    lines(record).into_iter().filter(|line| line.1 == "end").map(|line| line.2.parse().unwrap()).collect()
}

/// Kills a1 with SIGKILL. Returns the epoch under which a2 takes over.
fn kill_leader(site: &Site) -> u64 {
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.view(1).unwrap().epoch
}

/// Asserts that no runs overlap or repeat applied work. Only the last run before each failover may have done work
/// without persisting it.
fn check(record: &Path, take_overs: &[u64]) {
    let lines = lines(record);
    let epoch = |run: &str| run.split_once('/').unwrap().0.parse::<u64>().unwrap();
    let last_before = |next: &u64| lines.iter().rfind(|line| epoch(&line.0) < *next).unwrap().0.clone();
    let cut: Vec<String> = take_overs.iter().map(last_before).collect();
    let mut runs: Vec<&str> = lines.iter().map(|line| line.0.as_str()).collect();
    runs.dedup();
    assert_eq!(runs.len(), runs.iter().collect::<BTreeSet<_>>().len(), "runs overlap: {lines:?}");
    let whole: Vec<_> = lines.into_iter().filter(|line| !cut.contains(&line.0)).collect();
    let ends: Vec<usize> = whole.iter().filter(|line| line.1 == "end").map(|line| line.2.parse().unwrap()).collect();
    assert!(ends.windows(2).all(|pair| pair[0] < pair[1]), "a run for what is applied: {ends:?}");
    let begun = whole.iter().filter(|line| line.1 == "begin").count();
    assert_eq!(begun, ends.len(), "each came to its end: {whole:?}");
    let mut made: BTreeMap<&str, usize> = BTreeMap::new();
    for line in whole.iter().filter(|line| line.1 == "make") {
        *made.entry(&line.2).or_default() += 1;
    }
    assert!(made.values().all(|times| *times == 1), "{whole:?}");
}
