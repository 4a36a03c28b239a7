//! Every agent runs the same revision of a module. Needs `terraform` or `tofu`, and `git`, on the PATH. Profile `calm`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use test_support::{Site, eventually};

#[test]
fn only_an_edit_on_the_leader_or_an_upgrade_changes_the_revision() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let repository = site.path().join("repository");
    commit(&site, &repository, "old");
    let call = format!("module \"nested\" {{ source = \"git::file://{}?ref=main\" }}\n", repository.display());
    let write = |site: &Site, agent: usize, name: &str| {
        let inner = "variable \"services\" {}\nmodule \"inner\" { source = \"./inner\" }\n";
        let values = format!("variable \"zone\" {{}}\n{}", resource(site, "zone", "${var.zone}"));
        put(&site[agent].dir.join("module/main.tf"), &format!("{inner}{values}{}", resource(site, name, name)));
        put(&site[agent].dir.join("module/inner/main.tf"), &call);
    };
    site.shape.more =
        "task {\n name = \"net\"\n module = \"./module\"\n variable_files = [\"net.tfvars\"]\n}\n".to_owned();
    // The second agent has other files, and the third has no module.
    write(&site, 0, "first");
    write(&site, 1, "stale");
    for (agent, zone) in ["ams", "stale", "ams"].into_iter().enumerate() {
        put(&site[agent].dir.join("net.tfvars"), &format!("zone = \"{zone}\"\n"));
    }
    site.bootstrap();
    eventually("the first run", || task(&site, 2)["events"][0]["success"] == true);
    let first = task(&site, 2)["revision"]["id"].clone();
    write(&site, 0, "edited");
    let edited = run(&site);
    assert_ne!(edited, first);
    assert_eq!(made(&site), ["ams", "edited", "first", "old"]);
    eventually("status names the stale agent", || status(&site)["differing_copies"] == json!({"a2": ["net"]}));

    commit(&site, &repository, "new");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert_eq!((run(&site), made(&site).len()), (edited.clone(), 4), "the take-over changes nothing");
    let upgrade = |flags: &[&str]| {
        let output = site.command(2, &[&["task", "upgrade", "-json"], flags, &["net"]].concat());
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    // An upgrade would take the files of this leader too.
    fs::remove_dir_all(site[1].dir.join("module")).unwrap();
    put(&site[1].dir.join("net.tfvars"), "zone = \"ams\"\n");
    site[1].signal(rustix::process::Signal::HUP);
    assert_eq!(run(&site), edited);
    let planned = upgrade(&[]);
    assert_eq!((&planned["upgraded"], &planned["changes_present"]), (&json!(false), &json!(true)), "{planned}");
    assert_eq!((run(&site), made(&site).len()), (edited, 4), "a plan changes nothing");
    let upgraded = upgrade(&["-auto-approve"]);
    assert_eq!(upgraded["to"]["id"], planned["to"]["id"]);
    assert_eq!(made(&site), ["ams", "edited", "first", "new", "old"]);

    write(&site, 0, "while_stopped");
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    let restarted = run(&site);
    assert_eq!(made(&site).len(), 5, "a restart of only the leader applies no edit");
    assert!(site.command(2, &["task", "deploy", "-auto-approve", "net"]).status.success());
    assert_eq!(made(&site), ["ams", "edited", "first", "new", "old", "while_stopped"]);
    let selected = run(&site);
    assert_ne!(selected, restarted);

    put(&site[0].dir.join("module/broken.tf"), "output \"x\" { value = var.unknown }");
    assert!(site.command(0, &["reload"]).status.success());
    eventually("the candidate is rejected", || task(&site, 2)["sync"]["reason"]["name"] == "revision-rejected");
    assert_eq!((run(&site), made(&site).len()), (selected, 6), "the current revision serves");
    let refused = site[2].ask("POST", &format!("/v1/tasks/net/upgrade?revision={}", first.as_str().unwrap()), LIMIT);
    assert_eq!(refused.unwrap().status, 409);
    site.end();
}

const LIMIT: std::time::Duration = std::time::Duration::from_mins(1);

/// A resource that writes `text` to a file when it is created.
fn resource(site: &Site, name: &str, text: &str) -> String {
    let command = format!("echo {text} >> '{}'", site.path().join("made").display());
    format!(
        "resource \"terraform_data\" \"{name}\" {{\n triggers_replace = \"{text}\"\n provisioner \"local-exec\" {{ command = \
         \"{command}\" }}\n}}\n"
    )
}

fn made(site: &Site) -> Vec<String> {
    let mut all: Vec<_> = fs::read_to_string(site.path().join("made")).unwrap().lines().map(str::to_owned).collect();
    all.sort();
    all
}

fn put(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn commit(site: &Site, repository: &Path, name: &str) {
    put(&repository.join("main.tf"), &resource(site, name, name));
    for words in
        ["-c init.defaultBranch=main init -q", "add .", "-c user.name=t -c user.email=t@example.test commit -q -m next"]
    {
        assert!(Command::new("git").args(words.split(' ')).current_dir(repository).status().unwrap().success());
    }
}

fn task(site: &Site, agent: usize) -> Value {
    let answer = site[agent].get("/v1/cluster/tasks").filter(|answer| answer.status == 200);
    answer.map_or(Value::Null, |answer| answer.json::<Value>()["tasks"][0].clone())
}

fn status(site: &Site) -> Value {
    serde_json::from_slice(&site.command(2, &["status", "-json"]).stdout).unwrap_or_default()
}

/// Runs the task when it is idle, and returns the revision of that run.
fn run(site: &Site) -> Value {
    eventually("the task is idle", || task(site, 2)["activity"]["state"] == "idle");
    let before = task(site, 2)["events"][0]["id"].clone();
    assert!(site.command(2, &["task", "run", "net"]).status.success());
    let mut event = Value::Null;
    eventually("the run ends", || {
        let task = task(site, 2);
        event = task["events"][0].clone();
        task["activity"]["state"] == "idle" && event["id"] != before
    });
    assert!(event["success"] == true && event["revision"].is_string(), "{event}");
    event["revision"].clone()
}

#[test]
fn editing_an_outdated_module_copy_does_not_revert_the_revision() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let write = |site: &Site, agent: usize, text: &str| {
        let module = format!("variable \"services\" {{}}\n{}", resource(site, "it", text));
        put(&site[agent].dir.join("module/main.tf"), &module);
    };
    site.shape.more = "task {\n name = \"net\"\n module = \"./module\"\n}\n".to_owned();
    (0..3).for_each(|agent| write(&site, agent, "1"));
    site.bootstrap();
    eventually("the first run", || task(&site, 2)["events"][0]["success"] == true);
    write(&site, 0, "2");
    let edited = run(&site);
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert_eq!(run(&site), edited);
    put(&site[1].dir.join("module/README.md"), "a note");
    assert_eq!(run(&site), edited);
    site[1].wait_log("the module's edit has no effect");
    assert!(status(&site).to_string().contains("quorate task deploy net"));
    fs::remove_file(site[1].dir.join("module/README.md")).unwrap();
    write(&site, 1, "2");
    assert_eq!(run(&site), edited);
    write(&site, 1, "3");
    assert_ne!(run(&site), edited);
    assert_eq!(made(&site), ["1", "2", "3"]);
    site.end();
}

#[test]
fn a_failing_revision_suggests_the_rollback_command() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let block = |program: &str| format!("task {{\n name = \"net\"\n command = [\"{program}\"]\n}}\n");
    site.shape.more = block("/no/such/program");
    site.bootstrap();
    let reason = |site: &Site| task(site, 2)["sync"]["reason"].to_string();
    eventually("the first run fails", || reason(&site).contains("the last run failed"));
    assert!(!reason(&site).contains("rollback"), "there is no earlier revision");
    site.shape.more = block("false");
    site.configure(0);
    assert!(site.command(0, &["reload"]).status.success());
    eventually("the way back is named", || reason(&site).contains("quorate task rollback net"));
    site.end();
}

/// Gives all agents a module and the value of its variable. `more` is appended to the module.
fn check_out(site: &Site, limit: u32, unit: &str, more: &str) {
    let resource = resource(site, "it", &format!("${{var.limit}}{unit}"));
    for agent in 0..3 {
        put(&site[agent].dir.join("net.tfvars"), &format!("limit = {limit}\n"));
        let module = format!("variable \"services\" {{}}\nvariable \"limit\" {{}}\n{resource}{more}");
        put(&site[agent].dir.join("module/main.tf"), &module);
    }
}

/// A cluster that has applied `5000kbit`.
fn site_with_limit(more: &str) -> Site {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.more = r#"task { name = "net" module = "./module" variable_files = ["net.tfvars"] }"#.into();
    check_out(&site, 5000, "kbit", more);
    site.bootstrap();
    eventually("the first run", || task(&site, 2)["events"][0]["success"] == true);
    site
}

#[test]
fn a_combined_module_and_config_change_is_applied_atomically_and_stays_rolled_back() {
    let mut site = site_with_limit("");
    check_out(&site, 5, "Mbit", "");
    let first = run(&site);
    assert_eq!(task(&site, 2)["sync"]["reason"]["command"], "quorate reload");
    for verb in ["deploy", "upgrade"] {
        let refused = site.command(0, &["task", verb, "-auto-approve", "net"]);
        assert!(!refused.status.success() && format!("{refused:?}").contains("reload"), "{refused:?}");
    }
    assert!(site.command(0, &["reload"]).status.success());
    assert_ne!(run(&site), first);
    assert_eq!(made(&site), ["5000kbit", "5Mbit"]);

    assert!(site.command(0, &["task", "rollback", "-auto-approve", "net"]).status.success());
    put(&site[0].dir.join("module/README.md"), "a note");
    for stray in ["main.tf.bak", ".gitlab-ci.yml", ".terraform.lock.hcl"] {
        put(&site[0].dir.join("module").join(stray), "# unused");
    }
    site.shape.more.push_str("\nwarn_behind = \"1h\"\n");
    site.configure(0);
    assert_eq!(site.command(0, &["reload"]).status.code(), Some(11));
    assert_eq!(run(&site), first);
    assert_eq!(made(&site), ["5000kbit", "5000kbit", "5Mbit"]);
    let shown = task(&site, 2);
    assert!(shown["files_rolled_back"] == true && shown["events"][0]["revision_number"] == 3, "{shown}");
    let status = String::from_utf8(site.command(2, &["status"]).stdout).unwrap();
    assert!(status.contains("rolled back") && status.contains("task deploy net"), "{status}");
    let history: Value = site[2].get("/v1/tasks/net/history").unwrap().json();
    assert_eq!(history["revisions"][0]["outcome"], "succeeded");

    fs::rename(site[0].dir.join("module"), site[0].dir.join("moved")).unwrap();
    site.shape.more = site.shape.more.replace("./module", "./moved");
    site.configure(0);
    let reloaded = test_support::stdout(&site.command(0, &["reload"]));
    assert!(reloaded.contains("no task changed"), "the files are still those that were rolled back: {reloaded}");
    site.end();
}

#[test]
fn a_module_that_cannot_run_from_its_copy_waits_for_the_reload() {
    let outside = r#"resource "terraform_data" "beside" { input = "${path.module}/../keys" }"#;
    let site = site_with_limit(outside);
    check_out(&site, 5, "Mbit", outside);
    // The request is rejected if the leader has already seen the files. Otherwise its run detects them.
    site.command(0, &["task", "run", "net"]);
    eventually("the task waits", || task(&site, 2)["sync"]["reason"]["name"] == "revision-unusable");
    assert!(site.command(0, &["reload"]).status.success());
    eventually("the commit is applied", || made(&site) == ["5000kbit", "5Mbit"]);
    let shown = task(&site, 2);
    assert!(shown["events"].as_array().unwrap().iter().all(|event| event["success"] == true), "{shown}");

    check_out(&site, 5, "Mbit", "typo {");
    assert!(!site.command(0, &["task", "run", "-wait", "net"]).status.success());
    let reason = task(&site, 0)["sync"]["reason"].clone();
    assert!(reason["name"] == "failed" && !reason.to_string().contains("rollback"), "no revision can serve: {reason}");
    site.end();
}

#[test]
fn the_advised_reload_loads_a_provider_block_that_the_leader_is_missing() {
    let mut site = test_support::ApiSite::new(3, "");
    let add_task = |agent: &test_support::Agent| {
        fs::create_dir(agent.dir.join("module")).unwrap();
        fs::write(agent.dir.join("module/main.tf"), "variable \"services\" {}\n").unwrap();
        let blocks = r#"
terraform_provider "terraform" {}
task { name = "fw"  module = "./module"  providers = ["terraform"] }
"#;
        fs::write(agent.config(), fs::read_to_string(agent.config()).unwrap() + blocks).unwrap();
    };
    let wait_for_task = |agent: &test_support::Agent, field: &str, expected: &str| {
        test_support::wait_for(expected, || {
            let task = agent.get("/v1/cluster/tasks")?.parts().1["tasks"][0].clone();
            (task.pointer(field)? == expected).then_some(task)
        })
    };
    add_task(&site[0]);
    site.bootstrap();
    wait_for_task(&site[0], "/status", "successful");
    assert!(site[0].stop().success());
    let blocked = wait_for_task(&site[1], "/next/cause", "revision-unusable");
    assert_eq!(blocked["next"]["command"], "quorate reload", "{blocked}");

    add_task(&site[1]);
    site[1].signal(rustix::process::Signal::HUP);
    wait_for_task(&site[1], "/summary/status", "in-sync");
}

#[test]
fn a_revision_stays_rejected_after_an_inspection_or_a_paused_reload() {
    let site = site_with_limit("");
    let succeeds = |words: &[&str]| site.command(0, words).status.success();
    check_out(&site, 5000, "kbit", "output \"typo\" { value = var.unknown }");
    assert!(succeeds(&["reload"]));
    eventually("the first revision serves again", || {
        let task = task(&site, 0);
        task["sync"]["reason"]["name"] == "revision-rejected" && task["activity"]["state"] == "idle"
    });
    assert!(!succeeds(&["task", "inspect", "net"]));
    let module = site[0].dir.join("module/main.tf");
    let typo = fs::read_to_string(&module).unwrap();
    check_out(&site, 5000, "kbit", "");
    assert!(succeeds(&["task", "inspect", "net"]), "the typo is taken back");

    put(&module, &typo);
    assert!(succeeds(&["pause"]) && succeeds(&["reload"]));
    let shown = task(&site, 0);
    assert!(shown["sync"]["reason"]["name"] == "revision-rejected" && shown["status"] == "errored", "{shown}");
    site.end();
}

#[test]
fn no_retry_of_a_rejected_revision_stops_a_task_that_keeps_instances() {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    let dir = site.path().to_owned();
    site.shape.more = format!(
        r#"buffer_period {{ enabled = false }}
        inventory "site" {{ command = ["cat", "{0}/list"]  every = "1s" }}
        task {{
          name = "net"  module = "{0}/module"  min_instances = 2  guard_mode = "keep"
          condition "services" {{ inventory = "site"  names = ["web"] }}
        }}"#,
        dir.display()
    );
    let list = |ids: &[&str]| {
        let instances: Value = ids.iter().map(|id| json!({"id": id, "name": "web", "address": id})).collect();
        put(&dir.join("next"), &instances.to_string());
        fs::rename(dir.join("next"), dir.join("list")).unwrap();
    };
    let member = resource(&site, "it", "${each.key}").replacen('\n', "\n for_each = var.services\n", 1);
    let module = format!("variable \"services\" {{}}\n{member}");
    put(&dir.join("module/main.tf"), &module);
    list(&["w1", "w2"]);
    site.bootstrap();
    let wait_added = |id: &str| {
        list(&[id]);
        eventually(&format!("{id} is added"), || made(&site).iter().any(|key| key == id));
        eventually("the run has ended", || task(&site, 2)["activity"]["state"] == "waiting");
    };
    let succeeds = |words: &[&str]| assert!(site.command(2, words).status.success(), "{words:?}");
    let failures = || {
        let runs = site[2].get("/v1/runs").filter(|answer| answer.status == 200).map(|answer| answer.body);
        runs.map(|runs| runs.matches(r#""outcome":"failure""#).count())
    };
    let wait_rejected = |count: usize| {
        eventually("the edit is rejected", || {
            failures() >= Some(count) && task(&site, 2)["activity"]["state"] == "idle"
        });
    };
    succeeds(&["task", "wait"]);
    put(&dir.join("module/main.tf"), &format!("{module}output \"typo\" {{ value = var.unknown }}"));
    assert!(site.command(0, &["reload"]).status.success());
    wait_rejected(1);

    // This retry is already pending when the guard trips.
    succeeds(&["pause"]);
    assert!(site.command(0, &["reload"]).status.success());
    list(&["w3"]);
    eventually("the task keeps its instances", || task(&site, 2).to_string().contains("The task keeps the missing"));
    succeeds(&["resume"]);
    wait_added("w3");
    let before = failures();
    assert!(site.command(0, &["reload"]).status.success());
    wait_added("w4");
    succeeds(&["task", "retry", "net"]);
    wait_added("w5");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    wait_added("w6");
    assert_eq!(failures(), before);

    list(&["w1", "w2"]);
    wait_rejected(before.unwrap() + 1);
    site.end();
}

#[test]
fn a_rejected_revision_does_not_hide_a_failure_from_the_metrics() {
    let device = tempfile::NamedTempFile::new().unwrap();
    let resource = format!(
        "resource \"terraform_data\" \"device\" {{\n triggers_replace = uuid()\n provisioner \"local-exec\" {{ command = \
         \"test -e '{}'\" }}\n}}\n",
        device.path().display()
    );
    let site = site_with_limit(&resource);
    let has = |series: &str| site[0].get("/metrics").unwrap().body.contains(&format!("\nquorate_task_{series}"));
    let rejected = r#"behind_since_timestamp_seconds{task="net",reason="revision-rejected"}"#;
    check_out(&site, 5000, "kbit", "output \"typo\" { value = var.unknown }");
    assert!(site.command(0, &["reload"]).status.success());
    eventually("only the edit is out of sync", || has(rejected) && !has("revision_behind_since"));

    drop(device);
    assert!(site.command(0, &["task", "run", "net"]).status.success());
    let failing =
        ["retry", "failed"].map(|it| format!(r#"revision_behind_since_timestamp_seconds{{task="net",reason="{it}"}}"#));
    eventually("the failure shows beside the edit", || has(rejected) && failing.iter().any(|it| has(it)));
    site.end();
}

#[test]
fn a_disabled_task_with_an_invalid_candidate_can_be_enabled() {
    let site = site_with_limit("");
    let succeeds = |words: &[&str]| site.command(0, words).status.success();
    assert!(succeeds(&["task", "disable", "net"]));
    check_out(&site, 5, "Mbit", "output \"typo\" { value = var.unknown }");
    assert!(succeeds(&["reload"]));
    assert!(!succeeds(&["task", "inspect", "net"]));
    let enable = ["task", "enable", "-auto-approve", "net"];
    for is_enabled in [false, true] {
        let output = site.command(0, &enable);
        assert_eq!(output.status.success(), is_enabled, "{output:?}");
        assert!(format!("{output:?}").contains("revision 2 was rejected"), "{output:?}");
    }
    eventually("the task reports the rejection", || task(&site, 0)["sync"]["reason"]["name"] == "revision-rejected");
    assert!(task(&site, 0)["sync"]["reason"].to_string().contains("task inspect net"));
    assert!(succeeds(&["task", "rollback", "-auto-approve", "net"]));
    eventually("the task is in sync", || task(&site, 0)["sync"]["state"] == "in-sync");
    assert_eq!(made(&site), ["5000kbit"]);
    site.end();
}

#[test]
fn a_module_edit_after_a_rollback_waits_until_an_operator_selects_the_files() {
    let site = site_with_limit("");
    let succeeds = |words: &[&str]| site.command(0, words).status.success();
    check_out(&site, 5, "kbit", "");
    assert!(succeeds(&["reload"]) && succeeds(&["task", "run", "-wait", "net"]));
    assert!(succeeds(&["task", "rollback", "-auto-approve", "net"]));
    check_out(&site, 5, "Mbit", "");
    let inspected = site.command(0, &["task", "inspect", "net"]);
    assert!(inspected.status.success() && !test_support::stdout(&inspected).contains("Mbit"), "{inspected:?}");
    assert!(succeeds(&["task", "run", "-wait", "net"]) && succeeds(&["task", "upgrade", "-auto-approve", "net"]));
    assert_eq!(made(&site), ["5000kbit", "5000kbit", "5kbit"]);
    assert_eq!([(); 2].map(|()| site.command(0, &["reload"]).status.code()), [Some(11), Some(0)]);
    assert!(succeeds(&["task", "deploy", "-auto-approve", "net"]));
    assert_eq!(made(&site), ["5000kbit", "5000kbit", "5Mbit", "5kbit"]);

    assert!(succeeds(&["task", "rollback", "-auto-approve", "net"]));
    check_out(&site, 5, "Mbit", "# ignored, and then deployed");
    assert!(succeeds(&["task", "run", "-wait", "net"]) && succeeds(&["task", "deploy", "-auto-approve", "net"]));
    assert!(succeeds(&["task", "rollback", "-auto-approve", "net"]));
    assert!(succeeds(&["reload"]), "nothing was edited since this rollback");
    assert!(succeeds(&["task", "deploy", "-auto-approve", "net"]));

    check_out(&site, 5, "Mbit", "typo {");
    assert!(succeeds(&["pause"]) && succeeds(&["reload"]) && !succeeds(&["task", "inspect", "net"]));
    assert_ne!(task(&site, 0)["sync"]["reason"]["name"], "revision-rejected", "an inspection changes nothing");
    site.end();
}

#[test]
fn a_scheduled_time_applies_an_edit_of_the_module() {
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    let write = |site: &Site, text: &str| {
        let module = format!("variable \"services\" {{}}\n{}", resource(site, "it", text));
        put(&site[0].dir.join("module/main.tf"), &module);
    };
    site.shape.more = r#"inventory "site" { command = ["echo", "[]"] }
        task {
          name = "net"  module = "./module"
          condition "schedule" { cron = "*/2 * * * * * *" }
          module_input "services" { inventory = "site"  names = ["web"] }
        }"#
    .into();
    write(&site, "1");
    site.bootstrap();
    eventually("a scheduled time is skipped", || task(&site, 0)["events"][1]["success"] == true);
    write(&site, "2");
    eventually("the edit is applied", || made(&site) == ["1", "2"]);
    site.end();
}

#[test]
fn a_leader_with_a_retired_provider_address_does_not_run_the_task() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let configure = |site: &mut Site, address: &str| {
        site.shape.more = format!(
            "terraform_provider \"terraform\" {{ task_env {{ DEVICE_HOST = \"{address}\" }} }}\n\
             task {{ name = \"net\" module = \"{}/module\" providers = [\"terraform\"] }}",
            site.path().display()
        );
    };
    let module = resource(&site, "it", "$DEVICE_HOST").replacen("\"$DEVICE_HOST\"", "uuid()", 1);
    put(&site.path().join("module/main.tf"), &format!("variable \"services\" {{}}\n{module}"));
    configure(&mut site, "old");
    site.bootstrap();
    eventually("the first run", || task(&site, 2)["events"][0]["success"] == true);
    // A follower's reload returns once the leader has its report.
    assert!([1, 2].iter().all(|agent| site.command(*agent, &["reload"]).status.success()));
    let restart = |site: &mut Site, agent: usize| {
        configure(site, "new");
        site.configure(agent);
        site.start(agent);
    };
    assert!(site[0].stop().success());
    restart(&mut site, 0);
    site.wait_leader(0, &[0, 1, 2]);
    run(&site);
    let on_old_device = |site: &Site| made(site).iter().filter(|it| *it == "old").count();
    let before = on_old_device(&site);
    eventually("the followers say so", || status(&site).to_string().contains("the new `DEVICE_HOST`"));

    site[0].kill();
    eventually("the task waits", || task(&site, 2)["sync"]["reason"]["name"] == "revision-unusable");
    assert!(!site.command(2, &["task", "run", "-wait", "net"]).status.success());
    restart(&mut site, 0);
    site.wait_leader(0, &[0, 1, 2]);
    run(&site);
    assert_eq!(on_old_device(&site), before);
    site.end();
}

#[test]
fn a_module_edit_on_every_agent_is_no_obstacle_and_the_next_run_applies_it() {
    let site = site_with_limit("");
    let edited = fs::read_to_string(site[0].dir.join("module/main.tf")).unwrap().replace("kbit", "Mbit");
    for follower in [1, 2] {
        put(&site[follower].dir.join("module/main.tf"), &edited);
    }
    put(&site[0].dir.join("module/main.tf"), &edited);
    eventually("all have noticed", || status(&site)["differing_copies"].as_object().is_some_and(|it| it.len() == 3));
    assert_eq!(task(&site, 0)["sync"]["state"], "in-sync");
    assert_eq!(made(&site), ["5000kbit"], "copying files starts no run");
    run(&site);
    assert_eq!(made(&site), ["5000Mbit", "5000kbit"]);
    site.end();
}

#[test]
fn files_that_change_before_the_first_election_create_no_task_until_the_reload() {
    for module in ["module", "moved"] {
        let mut site = Site::new(3, "calm", "5400ms", Vec::new());
        site.shape.more = r#"task { name = "net" module = "./module" variable_files = ["net.tfvars"] }"#.into();
        check_out(&site, 5000, "kbit", "");
        site.start(0);
        check_out(&site, 5, "Mbit", "");
        site.shape.more = site.shape.more.replace("./module", &format!("./{module}"));
        for agent in 0..3 {
            fs::rename(site[agent].dir.join("module"), site[agent].dir.join(module)).unwrap();
        }
        site.configure(0);
        site.start(1);
        site.start(2);
        // On a slow machine another agent may win the first election, and create the task from the new files.
        eventually("status asks for the reload", || {
            let agent = task(&site, 2)["revision"]["agent"].clone();
            assert_ne!(agent, "a1");
            agent.is_string() || status(&site).to_string().contains("run `quorate reload` on a1")
        });
        assert!(site.command(0, &["reload"]).status.success());
        eventually("the first run", || task(&site, 2)["events"][0]["success"] == true);
        assert_eq!((made(&site), &task(&site, 2)["revision"]["number"]), (vec!["5Mbit".to_owned()], &json!(1)));
        site.end();
    }
}
