//! Not in CTS: `changes`, `weights` and `refresh`, in a deployed task that another member executes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use test_support::{Consul, Sandbox, Site, until};

use crate::providers::module;

/// Drives a directory of addresses from the two lists alone. While `slow` exists, it does not finish.
const IPAM: &str = r#"
import json, os, pathlib, sys, time
given, site = json.load(sys.stdin), pathlib.Path(sys.argv[1])
with open(site / "calls", "a") as calls:
    for sign, name in ("-", "removed"), ("+", "added"):
        for instance in given[name]:
            address = site / "pool" / instance["address"]
            address.touch() if sign == "+" else address.unlink(missing_ok=True)
            print(sign + address.name, file=calls)
if (site / "slow").exists():
    (site / "slow").unlink()
    time.sleep(600)
"#;

/// A file for each instance, with its weight. The provider notices a deleted file only when it refreshes.
const BALANCER: &str = r#"
resource "local_file" "member" {
  for_each = { for s in var.services : s.id => s.meta.weight }
  filename = "DIR/pool/${each.key}"
  content  = each.value
}
"#;

/// Starts three agents, and deploys the task `t` to run on `a3`.
fn deploy(consul: &Consul, site: &mut Site, workstation: &Sandbox, settings: &str) {
    fs::create_dir(site.path().join("pool")).unwrap();
    site.shape.in_cluster = String::from("executors = \"members\"");
    let (more, address) = (&site.shape.more, consul.address());
    site.shape.more = format!("{more}consul {{ address = \"{address}\" }}\nbuffer_period {{ enabled = false }}\n");
    site.bootstrap();
    workstation.file("t.hcl", format!("task {{\n name = \"t\"\n run_on {{ ids = [\"a3\"] }}\n {settings}\n}}\n"));
    let address = format!("-http-addr=http://{}", site[0].api_client().addr);
    let deployed = workstation.run(&["task", "deploy", &address, "-auto-approve", "-task-file", "t.hcl"]);
    assert!(deployed.status.success(), "{deployed:?}");
}

fn run(site: &Site, words: &[&str]) {
    let output = site.command(1, words);
    assert!(output.status.success(), "{output:?}");
}

fn names(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn a_device_that_gets_only_the_lists_loses_no_removal_in_a_failover() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    consul.register("web", "w2", "10.0.0.2");
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let [pool, calls, slow] = ["pool", "calls", "slow"].map(|name| site.path().join(name));
    let command = json!(["python3", "-c", IPAM, site.path()]);
    let settings = format!("command = {command}\n changes = true\n condition \"services\" {{ names = [\"web\"] }}");
    deploy(&consul, &mut site, &Sandbox::new(), &settings);
    consul.register("web", "w2", "10.0.0.22");
    run(&site, &["task", "wait", "t"]);
    assert_eq!(fs::read_to_string(&calls).unwrap(), "+10.0.0.1\n+10.0.0.2\n-10.0.0.2\n+10.0.0.22\n");

    fs::write(&slow, "").unwrap();
    consul.register("web", "w3", "10.0.0.3");
    until("the command has added the instance", || !slow.exists());
    consul.deregister("w3");
    until("the inputs show the removal", || {
        let inputs = site[1].get("/v1/tasks/t/inputs").unwrap().json::<Value>()["inputs"].clone();
        inputs["removed"][0]["address"] == "10.0.0.3" && inputs["added"] == json!([])
    });
    site[0].kill();
    site[2].kill();
    site.start(2);
    until("the instance is removed", || names(&pool) == ["10.0.0.1", "10.0.0.22"]);

    fs::remove_file(pool.join("10.0.0.1")).unwrap();
    run(&site, &["task", "run", "-wait", "t"]);
    assert_eq!(names(&pool), ["10.0.0.1", "10.0.0.22"]);
    site.end();
}

#[test]
fn a_new_weight_is_applied_without_a_refresh_and_a_request_repairs_the_device() {
    let consul = Consul::start();
    let register = |id: &str, weight: u16| {
        consul.register_as(&json!({"ID": id, "Name": "web", "Weights": {"Passing": weight, "Warning": 1}}));
    };
    register("stable", 95);
    register("canary", 5);
    let (mut site, workstation) = (Site::new(3, "calm", "1h", Vec::new()), Sandbox::new());
    let pool = site.path().join("pool");
    let mirror = crate::harness::conda("terraform-provider-local").join("plugins");
    let cli_config = site.path().join("terraformrc");
    fs::write(
        &cli_config,
        format!("provider_installation {{\n filesystem_mirror {{ path = {} }}\n}}\n", json!(mirror)),
    )
    .unwrap();
    site.shape.more = format!("run_env {{ set {{ TF_CLI_CONFIG_FILE = {} }} }}\n", json!(cli_config));
    workstation.file("module/main.tf", module("local", &BALANCER.replace("DIR", site.path().to_str().unwrap())));
    let settings =
        "module = \"./module\"\n refresh = false\n condition \"services\" { names = [\"web\"] weights = true }";
    deploy(&consul, &mut site, &workstation, settings);
    let weight = |id: &str| fs::read_to_string(pool.join(id)).unwrap_or_default();
    assert_eq!(["stable", "canary"].map(weight), ["95", "5"]);

    fs::remove_file(pool.join("stable")).unwrap();
    register("canary", 50);
    run(&site, &["task", "wait", "t"]);
    assert_eq!(["stable", "canary"].map(weight), ["", "50"]);
    run(&site, &["task", "run", "-wait", "t"]);
    assert_eq!(["stable", "canary"].map(weight), ["95", "50"]);
    site.end();
}
