//! A reload brings a new device. The module notes the device that each apply reaches, which comes from the provider block.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;
use test_support::{Site, eventually, stderr};

use super::{hang_up, problems, reload, start, three_agents, wait_for_problems, wait_until_healthy, write};

#[test]
fn a_new_device_gets_its_task_in_every_order_by_signal() {
    in_every_order(with_module(three_agents()), hang_up);
}

#[test]
fn a_new_device_gets_its_task_in_every_order_by_automatic_reload() {
    let mut site = with_module(three_agents());
    for number in 0..3 {
        site[number].launcher = ["sh", "-c", "exec \"$@\" -auto-reload-config", "sh"].map(str::to_owned).to_vec();
    }
    in_every_order(site, write);
}

/// Adds one device for each order of the three agents. Then the next leader must reach them all.
fn in_every_order(site: Site, update: fn(&Site, usize, &str)) {
    let site = start(site, [""; 3]);
    let mut blocks = String::new();
    let mut devices = BTreeSet::new();
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let device = format!("d{}", devices.len());
        blocks += &(block(&device) + &task(&site, &device, &device));
        for number in order {
            let reloads = || site[number].log().matches("configuration reloaded").count();
            let before = reloads();
            update(&site, number, &blocks);
            eventually("the agent reloads", || reloads() > before);
        }
        devices.insert(format!("{device} {device}"));
        eventually("the device has its task", || applied(&site) == devices);
    }
    wait_for_problems(&site, 0, &[]);

    assert!(site[0].stop().success());
    site.wait_leader(1, &[1, 2]);
    fs::write(site.path().join("applied"), "").unwrap();
    succeeds(&site, 1, &["task", "retry", "-wait", "-auto-approve", "*"]);
    assert_eq!(applied(&site), devices);
    site.end();
}

#[test]
fn a_leader_that_takes_over_halfway_applies_once_it_has_reloaded() {
    let site = start(with_module(three_agents()), [""; 3]);
    let blocks = block("fra") + &task(&site, "lb", "fra");
    reload(&site, 0, &blocks);
    succeeds(&site, 0, &["task", "wait", "lb"]);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    wait_for_cause(&site, 1, "revision-unusable");

    // The task alone must not replace the revision that needs the block.
    reload(&site, 2, &(block("ams") + &task(&site, "lb", "fra")));
    reload(&site, 1, &(block("ams") + &task(&site, "lb", "fra")));
    wait_for_cause(&site, 1, "revision-unusable");
    reload(&site, 1, &blocks);
    fs::write(site.path().join("applied"), "").unwrap();
    succeeds(&site, 1, &["task", "retry", "-wait", "lb"]);
    assert_eq!(applied(&site), ["lb fra".to_owned()].into());
    site.end();
}

#[test]
fn a_mistyped_alias_waits_through_a_restart_and_a_failover_until_its_block_arrives() {
    let site = with_module(three_agents());
    let before = block("ams") + &task(&site, "moved", "ams");
    let mut site = start(site, [&before; 3]);
    succeeds(&site, 0, &["task", "wait", "moved"]);
    let mistyped =
        block("ams") + &task(&site, "moved", "fra") + &task(&site, "new", "fra") + &task(&site, "rest", "ams");
    for number in [2, 0, 1] {
        let output = reload(&site, number, &mistyped);
        assert!(output.matches("block for terraform.fra").count() == 2 && !output.contains("deploy moved"), "{output}");
    }
    succeeds(&site, 0, &["task", "wait", "rest"]);
    let assert_waits = |site: &Site, leader: usize| {
        for task in ["moved", "new"] {
            eventually("the task's problem names the alias", || {
                problems(site, leader).iter().any(|problem| {
                    problem["subject"]["name"] == task
                        && problem["command"] == "quorate reload"
                        && problem["text"].as_str().unwrap().contains("terraform.fra")
                })
            });
            let deployment = site.command(leader, &["task", "deploy", "-auto-approve", task]);
            assert!(stderr(&deployment).contains("default target"), "{deployment:?}");
        }
        assert!(!site.command(leader, &["task", "run", "new"]).status.success());
        succeeds(site, leader, &["task", "retry", "-wait", "moved"]);
        assert_eq!(applied(site), ["moved ams", "rest ams"].map(str::to_owned).into());
    };
    assert_waits(&site, 0);
    wait_until_healthy(&site, &[0, 1, 2]);

    assert!(site[0].stop().success());
    site.wait_leader(1, &[1, 2]);
    assert_waits(&site, 1);
    site[0].start();
    site.wait_leader(0, &[0, 1, 2]);
    assert_waits(&site, 0);

    for number in 0..3 {
        reload(&site, number, &(block("fra") + &mistyped));
    }
    let expected = ["moved ams", "moved fra", "new fra", "rest ams"].map(str::to_owned).into();
    eventually("both tasks reach the new device", || applied(&site) == expected);
    wait_for_problems(&site, 0, &[]);
    site.end();
}

#[test]
fn a_restart_without_the_block_stops_the_task_until_an_agent_with_it_leads() {
    let site = with_module(three_agents());
    let task = task(&site, "lb", "fra").replace("terraform.fra", "terraform");
    let complete = block("fra").replace("alias = \"fra\"", "") + &task;
    let mut site = start(site, [&complete; 3]);
    succeeds(&site, 0, &["task", "wait", "lb"]);
    for number in [2, 1, 0] {
        assert!(site[number].stop().success());
    }
    site = start(site, [&task; 3]);
    wait_for_cause(&site, 0, "revision-unusable");
    for command in [&["task", "inspect", "lb"][..], &["task", "terraform", "lb", "--", "plan"]] {
        assert!(stderr(&site.command(0, command)).contains("An empty block selects"), "{command:?}");
    }
    let mistyped = json!({"task": {"name": "new", "module": site.path().join("module"), "providers": ["terraform.frq"],
        "variables": {"task": "\"new\""}, "condition": {"schedule": {"cron": "@daily"}}}});
    let response = site[0].send("POST", "/v1/tasks", Some(&mistyped)).unwrap();
    assert!(response.status == 400 && response.body.contains("terraform.frq"), "{}", response.body);

    reload(&site, 1, &complete);
    site.wait_leader(1, &[0, 1, 2]);
    succeeds(&site, 1, &["task", "run", "-wait", "lb"]);
    assert_eq!(applied(&site), ["lb fra".to_owned()].into());
    site.end();
}

#[test]
fn a_module_that_uses_a_provider_without_listing_its_block_fails_validation() {
    let mut site = with_module(Site::new(1, "calm", "5400ms", Vec::new()));
    // `init` only installs the provider, and the task fails before anything starts it.
    let package = site.path().join(format!("mirror/example.test/acme/fw/1.0.0/linux_{}", go_architecture()));
    fs::create_dir_all(&package).unwrap();
    fs::write(package.join("terraform-provider-fw"), "").unwrap();
    let mirror = format!(
        "provider_installation {{\n filesystem_mirror {{ path = {} }}\n}}\n",
        json!(site.path().join("mirror"))
    );
    fs::write(site.path().join("terraformrc"), mirror).unwrap();
    let cli_config = site.path().join("terraformrc").display().to_string();
    site[0].env.push(("TF_CLI_CONFIG_FILE".into(), cli_config));
    let requirement = "terraform {\n required_providers {\n fw = { source = \"example.test/acme/fw\" }\n }\n}\n";
    fs::write(site.path().join("module/fw.tf"), format!("{requirement}resource \"fw_rule\" \"it\" {{}}\n")).unwrap();
    write(&site, 0, &(block("fra") + "terraform_provider \"fw\" { host = \"fra\" }\n" + &task(&site, "lb", "fra")));
    site[0].start();
    eventually("the task fails with the advice", || {
        site[0].get("/v1/cluster/tasks").is_some_and(|it| it.body.contains(r#"add \"fw\" to the task's `providers`"#))
    });
    assert!(applied(&site).is_empty());
    site.end();
}

#[test]
fn a_block_with_a_missing_secret_or_variable_fails_only_its_own_task() {
    let mut site = with_module(Site::new(1, "calm", "5400ms", Vec::new()));
    site.start(0);
    site.wait_leader(0, &[0]);
    let broken = |name: &str, value: &str| {
        block(name).replace(&format!("DEVICE = \"{name}\""), &format!("DEVICE = {value}")) + &task(&site, name, name)
    };
    let without_file = broken("variable", r#"env("NO_SUCH_VARIABLE")"#) + &block("fra") + &task(&site, "lb", "fra");
    reload(&site, 0, &(broken("file", r#"file("/no/such/secret")"#) + &without_file));
    succeeds(&site, 0, &["task", "wait", "lb"]);
    for (task, cause) in [("file", "/no/such/secret"), ("variable", "NO_SUCH_VARIABLE")] {
        eventually("the task fails with its cause", || {
            site[0].json(&format!("/v1/attention?task={task}")).to_string().contains(cause)
        });
    }
    assert!(site[0].stop().success());
    write(&site, 0, &without_file);
    site[0].start();
    site.wait_leader(0, &[0]);
    succeeds(&site, 0, &["task", "run", "-wait", "lb"]);
    eventually("the start has not made the variable empty", || {
        site[0].json("/v1/attention?task=variable").to_string().contains("NO_SUCH_VARIABLE")
    });
    assert_eq!(applied(&site), ["lb fra".to_owned()].into());
    site.end();
}

#[test]
fn the_first_block_of_a_provider_reruns_a_deployed_task_that_lists_it() {
    let mut site = with_module(Site::new(1, "calm", "5400ms", Vec::new()));
    site[0].env.push(("DEVICE".into(), "environment".into()));
    site.start(0);
    site.wait_leader(0, &[0]);
    let file = site.path().join("lb.hcl");
    fs::write(&file, task(&site, "lb", "fra").replace("terraform.fra", "terraform")).unwrap();
    succeeds(&site, 0, &["task", "deploy", "-auto-approve", "-task-file", file.to_str().unwrap()]);

    assert!(reload(&site, 0, &block("ams")).contains("no task changed"));
    let output = reload(&site, 0, &(block("ams") + &block("fra").replace("alias = \"fra\"", "")));
    assert!(output.contains("changed: lb"), "{output}");
    eventually("the device has its task", || applied(&site) == ["lb environment", "lb fra"].map(str::to_owned).into());
    site.end();
}

#[test]
fn a_reload_that_the_leader_rejects_adds_no_block() {
    let mut site = with_module(Site::new(1, "calm", "5400ms", Vec::new()));
    let first = r#"task { name = "first" command = ["true"] }"#;
    write(&site, 0, first);
    site[0].start();
    site.wait_leader(0, &[0]);
    let file = site.path().join("second.hcl");
    fs::write(&file, r#"task { name = "second" command = ["true"] after = ["first"] }"#).unwrap();
    succeeds(&site, 0, &["task", "deploy", "-auto-approve", "-task-file", file.to_str().unwrap()]);

    write(&site, 0, &block("fra").replace("DEVICE = \"fra", "DEVICE = \"rejected"));
    wait_for_problems(&site, 0, &[]);
    assert!(!site.command(0, &["reload"]).status.success());
    assert_eq!(problems(&site, 0)[0]["kind"], "reload-failed", "it is listed at once");
    reload(&site, 0, &(block("fra") + first + &task(&site, "lb", "fra")));
    eventually("the device has its task", || applied(&site) == ["lb fra".to_owned()].into());
    wait_for_problems(&site, 0, &[]);
    site.end();
}

fn go_architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

fn with_module(site: Site) -> Site {
    let module = format!(
        r#"variable "services" {{}}
variable "task" {{}}
resource "terraform_data" "it" {{
  triggers_replace = timestamp()
  provisioner "local-exec" {{ command = "echo ${{var.task}} $${{DEVICE:-default}} >> {}/applied" }}
}}
"#,
        site.path().display()
    );
    fs::create_dir(site.path().join("module")).unwrap();
    fs::write(site.path().join("module/main.tf"), module).unwrap();
    site
}

fn block(alias: &str) -> String {
    format!("terraform_provider \"terraform\" {{ alias = \"{alias}\" task_env {{ DEVICE = \"{alias}\" }} }}\n")
}

fn task(site: &Site, name: &str, alias: &str) -> String {
    let module = site.path().join("module");
    let keys = format!(r#"providers = ["terraform.{alias}"] variables = {{ task = "{name}" }}"#);
    format!("task {{ name = \"{name}\" module = \"{}\" {keys} }}\n", module.display())
}

/// Returns each task and device that an apply has reached. Fails if that was ever the default device.
fn applied(site: &Site) -> BTreeSet<String> {
    let text = fs::read_to_string(site.path().join("applied")).unwrap_or_default();
    assert!(!text.contains("default"), "{text}");
    text.lines().map(str::to_owned).collect()
}

fn succeeds(site: &Site, number: usize, arguments: &[&str]) {
    let output = site.command(number, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    applied(site);
}

fn wait_for_cause(site: &Site, number: usize, cause: &str) {
    eventually(cause, || {
        site[number].get("/v1/cluster/tasks").is_some_and(|it| it.parts().1["tasks"][0]["next"]["cause"] == cause)
    });
}
