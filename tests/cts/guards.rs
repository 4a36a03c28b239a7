//! Not in CTS: task guards, and the requests that meet them, also during a leader change.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use test_support::{Consul, Sandbox, Site, stderr, until};

#[test]
fn only_a_run_requested_after_instance_loss_overrides_a_guard_across_failover() {
    let consul = Consul::start();
    for id in ["w1", "w2"] {
        consul.register("web", id, "10.0.0.1");
    }
    let mut site = Site::new(3, "calm", "1h", Vec::new());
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
    site.bootstrap();
    site.wait_all_succeeded(0);

    fs::write(&slow, "").unwrap();
    assert_eq!(site[0].send("POST", "/v1/tasks/t/run", None).unwrap().status, 202);
    until("the requested run has begun", || runs() == [2, 2]);
    consul.deregister("w2");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("task cannot run: guard: only 1 instance is");
    assert_eq!(runs(), [2, 2]);

    site.start(0);
    until("a1 is back", || site[0].get("/readyz").is_some_and(|answer| answer.status == 200));
    assert_eq!(site[1].send("POST", "/v1/tasks/t/run?override_guard=true", None).unwrap().status, 202);
    until("the guard is overruled", || runs() == [2, 2, 1]);
    site[1].kill();
    until("the next leader repeats that run", || runs() == [2, 2, 1, 1]);

    site.start(1);
    until("a2 is back", || site[1].get("/readyz").is_some_and(|answer| answer.status == 200));
    consul.deregister("w1");
    site[0].kill();
    site[1].wait_log("task cannot run: guard: only 0 instances");
    assert_eq!(runs(), [2, 2, 1, 1], "the request has not accepted this loss");
    fs::remove_file(&slow).unwrap();
    site.end();
}

#[test]
fn an_approval_overrides_a_guard_only_for_the_instance_loss_in_its_plan() {
    let consul = Consul::start();
    for id in ["w1", "w2", "w3"] {
        consul.register("web", id, "10.0.0.1");
    }
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let module = site.path().join("module");
    fs::create_dir(&module).unwrap();
    let text = "variable \"services\" {}\nresource \"terraform_data\" \"it\" { input = keys(var.services) }\n";
    fs::write(module.join("main.tf"), text).unwrap();
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\ntask {{\n name = \"t\"\n module = {}\n \
         approval = \"always\"\n min_instances = 3\n condition \"services\" {{ names = [\"web\"] }}\n}}\n",
        consul.address(),
        json!(module)
    );
    site.bootstrap();
    let task = |agent: usize| site[agent].get("/v1/cluster/tasks").unwrap().json::<Value>()["tasks"][0].clone();
    let is_guarded = |agent: usize| task(agent)["activity"].to_string().contains("guard: only 2 instances");
    let approve = |agent: usize| {
        let path = format!("/v1/tasks/t/approve?plan={}", task(agent)["plan"]["id"].as_str().unwrap());
        site[agent].send("POST", &path, None).unwrap()
    };
    until("a plan waits", || task(0)["events"][0]["outcome"] == "planned");
    consul.deregister("w3");
    until("the guard stops the task", || is_guarded(0));
    let refused = approve(0);
    assert!(refused.status == 409 && refused.body.contains("guard: only 2 instances"), "{refused:?}");

    assert_eq!(site[0].send("POST", "/v1/tasks/t/run?override_guard=true", None).unwrap().status, 202);
    until("a plan with the loss waits", || task(0)["events"][1]["outcome"] == "planned");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    until("the guard stops the take-over", || is_guarded(1));
    assert_eq!(approve(1).status, 202);
    until("the plan is applied", || task(1)["events"][0]["outcome"] == "success");
    site.end();
}

#[test]
fn a_guard_protects_the_resources_of_a_task_that_is_added_again_or_renamed() {
    let consul = Consul::start();
    for id in ["w1", "w2"] {
        consul.register("web", id, "10.0.0.1");
    }
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let module = site.path().join("module");
    fs::create_dir(&module).unwrap();
    let text = "variable \"services\" {}\nresource \"terraform_data\" \"it\" { for_each = var.services }\n";
    fs::write(module.join("main.tf"), text).unwrap();
    let files = |name: Option<&str>| {
        let rest = "max_change_percent = 50\n condition \"services\" { names = [\"web\"] }";
        let task = name.map(|name| format!("task {{\n name = {name:?}\n module = {}\n {rest}\n}}\n", json!(module)));
        let address = consul.address();
        format!(
            "consul {{ address = \"{address}\" }}\nbuffer_period {{ enabled = false }}\n{}",
            task.unwrap_or_default()
        )
    };
    let reload = |site: &mut Site, name| {
        site.shape.more = files(name);
        for agent in (0..3).filter(|agent| site[*agent].is_running()) {
            site.configure(agent);
            assert!(site.command(agent, &["reload"]).status.success());
        }
    };
    let task = |site: &Site| {
        site[2].get("/v1/cluster/tasks").map_or_default(|answer| answer.json::<Value>()["tasks"][0].clone())
    };
    let is_guarded = |site: &Site, name: &str| {
        let task = task(site);
        task["name"] == name && task["activity"].to_string().contains("guard: 2 of 2 previously applied instances")
    };
    site.shape.more = files(Some("old"));
    site.bootstrap();
    until("it has applied", || task(&site)["events"][0]["outcome"] == "success");

    reload(&mut site, None);
    for id in ["w1", "w2"] {
        consul.deregister(id);
    }
    reload(&mut site, Some("old"));
    until("the guard stops the task that is added again", || is_guarded(&site, "old"));

    reload(&mut site, Some("new"));
    until("it is held", || task(&site)["holds"][0]["reason"] == "renamed");
    assert!(site.command(0, &["state", "move", "old", "new"]).status.success());
    until("the guard stops the renamed task", || is_guarded(&site, "new"));
    site[0].kill();
    site[1].wait_log("task cannot run: guard: 2 of 2 previously applied instances");

    assert!(site.command(1, &["task", "run", "-override-guard", "-wait", "new"]).status.success());
    consul.register("web", "w3", "10.0.0.1");
    until("it follows Consul again", || task(&site)["events"][1]["outcome"] == "success");
    site.end();
}

#[test]
fn a_deployment_does_not_override_a_guard() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    site.shape.more = format!("consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\n", consul.address());
    site.bootstrap();
    let file = site.path().join("runs");
    let deploy = |min_instances: u32| {
        let task = json!({"task": {"name": "t", "command": ["sh", "-c", format!("echo {min_instances} >> $0"), file],
            "min_instances": min_instances, "condition": {"services": {"names": ["web"]}}}});
        site[0].send("POST", "/v1/tasks/t/deploy", Some(&task)).unwrap()
    };
    until("the task is deployed", || deploy(1).status == 200);
    let stopped = deploy(2);
    assert!(stopped.status == 409 && stopped.body.contains("has revision 2, but"), "{}", stopped.body);
    assert_eq!(site[0].get("/v1/tasks/t").unwrap().json::<Value>()["task"]["min_instances"], 2);
    let back = site[0].send("POST", "/v1/tasks/t/rollback", None).unwrap();
    assert_eq!(back.status, 200, "{}", back.body);
    assert!(!fs::read_to_string(&file).unwrap().contains('2'));
    site.end();
}

#[test]
fn a_delegated_module_keeps_its_instances_without_a_pending_plan_or_a_new_revision() {
    let consul = Consul::start();
    let register = |number: u8| consul.register("web", &format!("w{number}"), &format!("10.0.0.{number}"));
    (1..=3).for_each(register);
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let [module, device, notifications] = ["module", "device", "notifications"].map(|name| site.path().join(name));
    fs::create_dir(&module).unwrap();
    fs::create_dir(&device).unwrap();
    let write_module = |prefix: &str| {
        let text = format!(
            r#"variable "services" {{}}
            resource "terraform_data" "server" {{
              for_each = var.services
              provisioner "local-exec" {{ command = "touch {}/{prefix}${{each.value.id}}" }}
            }}"#,
            device.display()
        );
        fs::write(module.join("main.tf"), text).unwrap();
    };
    write_module("");
    site.shape.in_cluster = String::from("executors = \"members\"");
    site.shape.more = format!(
        r#"consul {{ address = "{}" }}
        buffer_period {{ min = "2s" }}
        notify "file" {{
          on      = ["behind", "in-sync", "approval"]
          command = {}
        }}
        task {{
          name               = "lb"
          module             = {}
          approval           = "destroy"
          max_change_percent = 30
          guard_mode         = "keep"
          run_on {{ ids = ["a3"] }}
          condition "services" {{ names = ["web"] }}
        }}"#,
        consul.address(),
        json!(["sh", "-c", "echo $(cat) >> $0", notifications]),
        json!(module)
    );
    site.bootstrap();
    let task =
        |site: &Site| site[1].get("/v1/cluster/tasks").map_or_default(|it| it.json::<Value>()["tasks"][0].clone());
    let has_applied = |site: &Site, id: &str| device.join(id).exists() && task(site)["run"].is_null();
    until("the first apply", || has_applied(&site, "w3"));

    for id in ["w1", "w2", "w3"] {
        consul.deregister(id);
    }
    register(4);
    until("the replacement is applied", || has_applied(&site, "w4"));
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    write_module("edited-");
    register(5);
    until("the next leader applies the stored module", || has_applied(&site, "w5"));

    write_module("");
    consul.deregister("w4");
    until("the plan is discarded", || task(&site)["activity"].to_string().contains("its plan needs approval"));
    assert_eq!(site[1].get("/v1/tasks/lb/plan").unwrap().status, 404);
    let state = site[1].get("/v1/cluster/state/lb").unwrap().body;
    assert!((1..=5).all(|number| state.contains(&format!("\"w{number}."))), "{state}");
    let sent = fs::read_to_string(&notifications).unwrap();
    for line in sent.lines() {
        let text = serde_json::from_str::<Value>(line).unwrap()["text"].to_string();
        assert!(text.ends_with("run: quorate task run -override-guard lb\""), "{sent}");
    }
    assert!(!sent.is_empty());
    site.end();
}

#[test]
fn a_guard_keeps_its_instances_after_a_harmless_edit_and_after_a_rollback() {
    let consul = Consul::start();
    for id in ["w1", "w2", "w3"] {
        consul.register("web", id, &format!("10.0.0.{}", &id[1..]));
    }
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    let (device, task_file) = (site.path().join("device"), site.path().join("task.hcl"));
    let task = |description: &str, argument: &str| {
        let command = json!(["sh", "-c", "cat > $0", device, argument]);
        format!(
            "task {{\n name = \"t\"\n description = {description:?}\n command = {command}\n max_change_percent = 50\n \
             guard_mode = \"keep\"\n buffer_period {{ min = \"250ms\" }}\n condition \"services\" {{ names = [\"web\"] }}\n}}\n"
        )
    };
    let files = |task: String| format!("consul {{ address = \"{}\" }}\n{task}", consul.address());
    let server_count = || {
        let inputs = serde_json::from_str::<Value>(&fs::read_to_string(&device).ok()?).ok()?;
        Some(inputs["services"].as_object()?.len())
    };
    let add = |number: usize| {
        consul.register("web", &format!("new{number}"), &format!("10.0.1.{number}"));
        until("the device has the kept and the new instances", || server_count() == Some(3 + number));
    };
    let reload = |site: &mut Site, task: String| {
        site.shape.more = files(task);
        site.configure(0);
        assert!(site.command(0, &["reload"]).status.success());
    };
    site.shape.more = files(task("first", "blue"));
    site.bootstrap();
    site.wait_all_succeeded(0);
    assert!(site.command(0, &["pause"]).status.success());
    for id in ["w1", "w2", "w3"] {
        consul.deregister(id);
    }
    let guard =
        |site: &Site| site[0].get("/v1/cluster/tasks").unwrap().json::<Value>()["tasks"][0]["obstacles"].to_string();
    until("the guard trips", || guard(&site).contains("3 of 3 previously applied"));
    assert!(site.command(0, &["resume"]).status.success());
    add(1);

    reload(&mut site, task("second", "blue"));
    add(2);
    fs::write(&task_file, task("third", "blue")).unwrap();
    let deployment = site.command(0, &["task", "deploy", "-auto-approve", "-task-file", task_file.to_str().unwrap()]);
    assert!(deployment.status.success(), "{deployment:?}");
    add(3);

    reload(&mut site, task("third", "blue"));
    reload(&mut site, task("third", "green"));
    until("the guard blocks", || guard(&site).contains("its revision differs from the applied one"));
    let rollback = site.command(0, &["task", "rollback", "-auto-approve", "t"]);
    assert!(rollback.status.success(), "{rollback:?}");
    assert!(String::from_utf8_lossy(&rollback.stderr).contains("missing instances stay on the device"), "{rollback:?}");
    add(4);
    site.end();
}

/// Returns the IDs that a command saved in this file.
fn saved_ids(device: &Path) -> Vec<String> {
    let input: Value = serde_json::from_slice(&fs::read(device).unwrap_or_default()).unwrap_or_default();
    let instances = input["services"].as_object().into_iter().flat_map(|services| services.values());
    instances.map(|instance| instance["id"].as_str().unwrap().to_owned()).collect()
}

/// Starts three agents with a task that has no guard keys, and saves the instances of `web` and `db` in `device`.
fn site_with_default_guard(consul: &Consul) -> Site {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let command = json!(["sh", "-c", "cat > $0.next && mv $0.next $0", site.path().join("device")]);
    site.shape.more = format!(
        "consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\ntask {{\n name = \"t\"\n command = {command}\n \
         condition \"services\" {{ names = [\"web\", \"db\"] }}\n}}\n",
        consul.address()
    );
    site.bootstrap();
    site.wait_all_succeeded(0);
    site
}

#[test]
fn by_default_a_failing_last_instance_stays_until_it_is_deregistered() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    let site = site_with_default_guard(&consul);
    let device = site.path().join("device");
    consul.check("w1", "critical");
    site[0].wait_log("guard: no instance is available, and the last one fails its health checks");
    site[0].kill();
    site[1].wait_log("guard: no instance is available, and the last one fails its health checks");
    assert_eq!(saved_ids(&device), ["w1"]);
    assert!(site.command(1, &["task", "run", "-wait", "t"]).status.success());
    assert_eq!(saved_ids(&device), ["w1"]);
    let plan = site.command(1, &["task", "inspect", "t"]);
    assert!(String::from_utf8_lossy(&plan.stdout).contains("1 to remove"), "{plan:?}");
    consul.deregister("w1");
    until("the device is emptied", || saved_ids(&device).is_empty());
    site.end();
}

#[test]
fn after_consul_loses_its_data_the_first_service_to_return_removes_no_other() {
    let mut consul = Consul::on_disk(&json!({}), None);
    for _ in 0..30 {
        consul.put_key("raises-the-index", "");
        consul.delete_key("raises-the-index");
    }
    consul.register("web", "w1", "10.0.0.1");
    consul.register("db", "d1", "10.0.0.2");
    let site = site_with_default_guard(&consul);
    let device = site.path().join("device");
    consul.stop();
    consul.lose_data();
    consul.restart();
    site[0].wait_log("Consul's index went backward");
    consul.register("web", "w1", "10.0.0.1");
    consul.register("web", "w2", "10.0.0.3");
    until("the other service stays", || saved_ids(&device) == ["w1", "w2", "d1"]);
    site[0].kill();
    site[1].wait_log("Consul's index went backward");
    consul.register("db", "d2", "10.0.0.4");
    until("the wait ends with its cause", || saved_ids(&device) == ["w1", "w2", "d2"]);
    site.end();
}

#[test]
fn a_snapshot_restore_in_consul_removes_no_instance_until_an_override() {
    let consul = Consul::on_disk(&json!({}), None);
    let sandbox = Sandbox::new();
    let snapshot = |verb: &str| {
        let mut command = Command::new(test_support::consul::binary());
        command.args(["snapshot", verb, "-http-addr", &consul.address()]).arg(sandbox.path("snapshot"));
        assert!(command.output().unwrap().status.success(), "{verb}");
    };
    let register = |id: &str| {
        let service = json!({"Service": "web", "ID": id});
        consul.put("catalog/register", &json!({"Node": "n2", "Address": "10.0.0.1", "Service": service}));
    };
    register("w1");
    snapshot("save");
    register("w2");
    let site = site_with_default_guard(&consul);
    snapshot("restore");
    until("the task waits", || site[0].get("/v1/cluster/tasks").unwrap().body.contains("index went backward"));
    assert_eq!(saved_ids(&site.path().join("device")), ["w1", "w2"]);
    let removal = || site[1].get("/v1/tasks/t/removal").unwrap().json::<Value>();
    let shown = removal();
    assert!(shown["entries"][0]["name"] == "w2" && shown["total"] == 1 && shown["ends_wait"] == true, "{shown}");
    let path = format!("/v1/tasks/t/run?override_guard=true&removal={}", shown["id"].as_str().unwrap());
    consul.put("catalog/deregister", &json!({"Node": "n2", "ServiceID": "w1"}));
    until("the removal grows", || removal()["total"] == 2);
    assert_eq!(site[1].send("POST", &path, None).unwrap().status, 409);
    register("w1");
    until("the task still waits, with the first removal", || {
        removal()["id"] == shown["id"] && removal()["ends_wait"] == true
    });
    assert_eq!(site[1].send("POST", &path, None).unwrap().status, 202);
    assert!(site.command(1, &["task", "wait", "t"]).status.success());
    assert_eq!(saved_ids(&site.path().join("device")), ["w1"]);
    site.end();
}

#[test]
fn a_task_that_is_created_under_a_guard_exists_and_waits() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    site.shape.more = format!("consul {{ address = \"{}\" }}\nbuffer_period {{ enabled = false }}\n", consul.address());
    site.bootstrap();
    let device = site.path().join("device");
    let task = json!({"task": {"name": "t", "command": ["sh", "-c", "cat > $0", device], "min_instances": 2,
        "condition": {"services": {"names": ["web"], "weights": true}}}});
    let created = site[0].send("POST", "/v1/tasks?run=now", Some(&task)).unwrap();
    assert!(created.status == 409 && created.body.contains("-override-guard t"), "{}", created.body);
    assert!(site[0].get("/v1/tasks/t").unwrap().status == 200 && !device.exists());
    consul.register("web", "w2", "10.0.0.2");
    until("it runs by itself", || saved_ids(&device) == ["w1", "w2"]);
    assert!(fs::read_to_string(&device).unwrap().contains(r#""weights":true"#));
    site.end();
}

#[test]
fn once_fails_below_min_instances_unless_it_overrides_the_guard() {
    let consul = Consul::start();
    for (id, status) in [("w1", "warning"), ("w2", "critical")] {
        consul.register("web", id, "10.0.0.1");
        consul.check(id, status);
    }
    until("the catalog has both statuses", || {
        let checks = consul.get("health/checks/web").to_string();
        checks.contains("warning") && checks.contains("critical")
    });
    let sandbox = Sandbox::new();
    let config = format!(
        "consul {{ address = \"{}\" }}\ntask {{\n name = \"t\"\n command = {}\n min_instances = 2\n \
         condition \"services\" {{\n names = [\"web\"]\n filter = \"Checks.Status != critical\"\n }}\n}}\n",
        consul.address(),
        json!(["sh", "-c", "cat > $0", sandbox.path("device")])
    );
    sandbox.file("once.hcl", config);
    let output = sandbox.run(&["start", "-config-file", "once.hcl", "-once"]);
    assert!(!output.status.success() && stderr(&output).contains("min_instances is 2"), "{output:?}");
    assert!(!sandbox.path("device").exists());
    let output = sandbox.run(&["start", "-config-file", "once.hcl", "-once", "-override-guard"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(saved_ids(&sandbox.path("device")), ["w1"]);
}

#[test]
fn once_does_not_destroy_the_resources_of_failing_instances() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    let set_health = |status: &str| {
        consul.check("w1", status);
        until("the catalog has the status", || consul.get("health/checks/web")[0]["Status"] == status);
    };
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("module")).unwrap();
    let text = "variable \"services\" {}\nresource \"terraform_data\" \"it\" { for_each = var.services }\n";
    sandbox.file("module/main.tf", text);
    let task = "task {\n name = \"t\"\n module = \"./module\"\n condition \"services\" { regexp = \".*\" }\n}\n";
    sandbox.file("once.hcl", format!("consul {{ address = \"{}\" }}\n{task}", consul.address()));
    let once = |more: &[&str]| sandbox.run(&[&["start", "-config-file", "once.hcl", "-once"], more].concat());
    set_health("critical");
    assert!(once(&[]).status.success(), "there is no state yet");
    set_health("passing");
    assert!(once(&[]).status.success());
    set_health("critical");
    let output = once(&[]);
    assert!(!output.status.success() && stderr(&output).contains("all instances fail their health"), "{output:?}");
    assert!(once(&["-override-guard"]).status.success());
}

#[test]
fn a_firewall_whose_plan_fails_still_admits_a_restarted_instance() {
    let consul = Consul::start();
    consul.register("web", "w1", "10.0.0.1");
    consul.register("web", "w2", "10.0.0.2");
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let [module, api, device] = ["module", "api", "device"].map(|name| site.path().join(name));
    fs::create_dir(&module).unwrap();
    fs::write(&api, "").unwrap();
    let text = format!("variable \"services\" {{}}\noutput \"api\" {{ value = file({}) }}\n", json!(api));
    fs::write(module.join("main.tf"), text).unwrap();
    site.shape.in_cluster = String::from("executors = \"members\"");
    site.shape.more = format!(
        r#"consul {{ address = "{}" }}
        buffer_period {{ enabled = false }}
        task {{
          name   = "firewall"
          module = {}
          run_on {{ ids = ["a3"] }}
          condition "services" {{ names = ["web"] }}
        }}
        task {{
          name    = "lb"
          command = {}
          after   = ["firewall"]
          condition "services" {{ names = ["web"] }}
        }}"#,
        consul.address(),
        json!(module),
        json!(["sh", "-c", "cat > $0.next && mv $0.next $0", device])
    );
    site.bootstrap();
    until("both tasks have applied", || saved_ids(&device) == ["w1", "w2"]);
    fs::remove_file(&api).unwrap();
    consul.check("w1", "critical");
    site[0].wait_log("run failed, retrying");
    assert_eq!(saved_ids(&device), ["w2"]);
    consul.check("w1", "passing");
    until("the instance is back", || saved_ids(&device) == ["w1", "w2"]);
    site.end();
}
