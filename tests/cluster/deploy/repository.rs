//! `task deploy -task-dir` follows a repository through reverts, renames and deletions.

use serde_json::{Value, json};

use super::checkout::{Checkout, module};
use super::pipeline::deploy;

const PLAN: &str = "quorate task deploy -task-dir tasks -inspect";
const MERGE: &str = "quorate task deploy -task-dir tasks -auto-approve";
const ROLLBACK: &str = "quorate task rollback -auto-approve a";

#[test]
fn deploying_the_revert_ends_a_rollback_and_planning_it_does_not() {
    let checkout = Checkout::found("");
    let merge = |port: u16| {
        checkout.write_command("a", &format!("echo {port}"), "");
        deploy(&checkout, 0)
    };
    let status_warns = || checkout.shell(0, "quorate status").out.contains("rolled back");
    assert_eq!([merge(80), merge(443)], ["a=applied"; 2]);
    for revert in [MERGE, "quorate task deploy -auto-approve -task-file tasks/a.hcl"] {
        checkout.shell(0, ROLLBACK);
        checkout.write_command("a", "echo 80", "");
        checkout.shell(0, PLAN);
        assert_eq!((merge(443).as_str(), status_warns()), ("a=skipped", true));
        checkout.write_command("a", "echo 80", "");
        checkout.shell(0, revert);
        assert!(!status_warns());
        assert_eq!(merge(443), "a=applied");
        assert_eq!(checkout.lines("device").last().unwrap(), "443");
    }

    checkout.shell(0, ROLLBACK);
    assert_eq!(merge(80), "a=unchanged");
    checkout.shell(0, ROLLBACK);
    assert_eq!((merge(80).as_str(), status_warns()), ("a=skipped", true), "the revert itself was rolled back");
    checkout.shell(0, ROLLBACK);
    assert!(!status_warns(), "the task matches the repository again");

    let task = json!({"name": "a", "command": ["true"], "condition": {}});
    for (batch, status) in [(json!({"record_only": true}), 409), (json!({"directory": {"path": ""}}), 400)] {
        let body = json!({"task": task, "batch": batch});
        assert_eq!(checkout.site[0].send("POST", "/v1/tasks/a/deploy", Some(&body)).unwrap().status, status);
    }
    checkout.site.end();
}

#[test]
fn only_tasks_from_the_same_directory_and_remote_are_listed_as_missing() {
    let checkout = Checkout::found("");
    let missing = |code, script: &str| -> Vec<Value> {
        let report = checkout.json(code, &format!("{script} -json"));
        report["missing_tasks"].as_array().unwrap().iter().map(|it| it["task"].clone()).collect()
    };
    for name in ["a", "b", "c"] {
        checkout.write_command(name, "true", "");
    }
    checkout.shell(0, "git init -q; git remote add origin https://ci:hunter2@git.example.test/net/edge.git");
    checkout.shell(0, "quorate task deploy -auto-approve -task-file tasks/b.hcl");
    assert_eq!(deploy(&checkout, 0), "a=applied b=unchanged c=applied");
    let listed: Value = checkout.site[0].get("/v1/cluster/tasks?task=b").unwrap().json();
    assert_eq!(listed["tasks"][0]["directory"], json!({"path": "tasks", "remote": "git.example.test/net/edge"}));

    checkout.shell(0, "rm tasks/b.hcl; mkdir more; mv tasks/c.hcl more; mv tasks/a.hcl tasks/renamed.hcl");
    assert_eq!(missing(0, PLAN), ["b", "c"]);
    assert!(missing(0, "quorate task deploy -auto-approve -task-dir more").is_empty());
    for command in [PLAN, MERGE] {
        let out = checkout.shell(0, command).out;
        assert!(out.contains("quorate task delete b") && !out.contains("'c'") && !out.contains("state move"), "{out}");
    }
    let clone = "cp -r . ../clone; cd ../clone/tasks; git remote set-url origin git@git.example.test:net/edge";
    assert_eq!(missing(0, &format!("{clone}; quorate task deploy -task-dir .")), ["b"]);
    let other = "cd ../clone; git remote set-url origin git@git.example.test:net/core";
    assert!(missing(0, &format!("{other}; {PLAN}")).is_empty());

    checkout.shell(0, "quorate task delete -auto-approve b");
    for removal in ["rm tasks/*", "rmdir tasks"] {
        assert_eq!(missing(15, &format!("{removal}; {MERGE}")), ["a"]);
    }
    checkout.site.end();
}

#[test]
fn a_rename_is_refused_until_the_listed_commands_have_moved_its_state() {
    let checkout = Checkout::found("");
    let rename = |name: &str| checkout.write("tasks/it.hcl", &format!(r#"task {{ name = "{name}" module = "./m" }}"#));
    let follow = |code, command: &str, choice: &str| {
        let report = checkout.json(code, &format!("{command} -json"));
        for advice in report["missing_tasks"][0][choice].as_array().unwrap() {
            checkout.shell(0, &format!("echo yes | {}", advice.as_str().unwrap()));
        }
    };
    checkout.write("m/main.tf", &module("rule"));
    rename("a");
    assert_eq!(deploy(&checkout, 0), "a=applied");
    rename("b");
    follow(0, PLAN, "move");
    assert_eq!((deploy(&checkout, 0).as_str(), checkout.lines("device").len()), ("b=applied", 1));
    rename("c");
    checkout.write_command("d", "true", "");
    checkout.write_command("e", "true", r#"after = ["c"]"#);
    assert_eq!(deploy(&checkout, 11), "d=applied c=refused e=skipped");
    follow(11, MERGE, "move");
    checkout.shell(0, "rm tasks/e.hcl");
    assert_eq!((deploy(&checkout, 0).as_str(), checkout.lines("device").len()), ("d=unchanged c=applied", 1));
    checkout.shell(0, "rm tasks/it.hcl");
    follow(0, PLAN, "destroy");
    assert_eq!(checkout.json(0, &format!("{PLAN} -json"))["missing_tasks"], json!([]));
    checkout.site.end();
}

#[test]
fn the_listed_commands_move_a_state_in_another_backend() {
    let checkout = Checkout::found("driver \"terraform\" {\n backend \"local\" { workspace_dir = \"DIR/states\" }\n}");
    let define = |more: &str| checkout.write("tasks/it.hcl", &format!(r#"task {{ module = "./m" {more} }}"#));
    checkout.write("m/main.tf", &module("rule"));
    define(r#"name = "a""#);
    deploy(&checkout, 0);
    define(r#"name = "b""#);
    let missing = checkout.json(0, &format!("{PLAN} -json"))["missing_tasks"][0].take();
    assert!(missing["move_note"].as_str().unwrap().contains("`enabled = false`"), "{missing}");
    define(r#"name = "b" enabled = false"#);
    deploy(&checkout, 0);
    for advice in missing["move"].as_array().unwrap() {
        checkout.shell(0, &format!("echo yes | {}", advice.as_str().unwrap()));
    }
    checkout.shell(0, "quorate task run -wait b");
    assert_eq!(checkout.lines("device").len(), 1);
    checkout.site.end();
}

#[test]
fn another_edit_of_a_rolled_back_task_is_refused_and_stops_only_its_dependents() {
    let checkout = Checkout::found("");
    let merge = |script: &str, more: &str, code| {
        checkout.write_command("a", script, more);
        checkout.write_command("b", "true", &format!("{more}\n after = [\"a\"]"));
        checkout.write_command("c", "true", more);
        deploy(&checkout, code)
    };
    merge("echo 80", "", 0);
    merge("echo 443", "", 0);
    checkout.shell(0, ROLLBACK);
    let edit = r#"description = "edited""#;
    assert_eq!(merge("echo 443", edit, 11), "a=refused c=applied b=skipped");
    assert_eq!(checkout.lines("device").last().unwrap(), "80");
    checkout.shell(0, "quorate task deploy -auto-approve -task-file tasks/a.hcl");
    assert_eq!(deploy(&checkout, 0), "a=unchanged c=unchanged b=applied");
    checkout.site.end();
}

#[test]
fn an_older_commit_changes_nothing_unless_it_is_allowed() {
    let checkout = Checkout::found("");
    checkout.shell(0, "git init -q");
    let commit = |job: &str, port: u16| {
        checkout.write_command("a", &format!("echo {port}"), "");
        let git = "GIT_COMMITTER_DATE='@1700000000 +0000' git -c user.name=t -c user.email=t@example.test";
        checkout.shell(0, &format!("git add tasks; {git} commit -q --allow-empty -m {job}"));
        checkout.shell(0, &format!("git clone -q --depth 1 file://$PWD ../{job}"));
    };
    let job = |job: &str, code, command: &str| checkout.shell(code, &format!("cd ../{job}; {command}")).err;
    let commits = || checkout.site[0].get("/v1/cluster/tasks").unwrap().json::<Value>()["commits"].take();
    commit("first", 80);
    commit("second", 443);
    commit("empty", 443);
    job("second", 0, MERGE);
    assert!(job("first", 11, MERGE).contains("-allow-older") && job("first", 0, PLAN).contains("is older"));
    job("empty", 0, PLAN);
    job("second", 0, MERGE);
    job("empty", 0, MERGE);
    job("second", 11, MERGE);
    assert_eq!(checkout.lines("device"), ["443"]);

    let directory = commits()[0]["directory"].take();
    let body = json!({
        "task": {"name": "a", "command": ["true"], "condition": {}},
        "batch": {"directory": directory, "recorded_commit": "0f"},
    });
    let overtaken = checkout.site[0].send("POST", "/v1/tasks/a/deploy", Some(&body)).unwrap();
    assert!(overtaken.status == 409 && overtaken.body.contains("another job"), "{}", overtaken.body);

    job("first", 0, &format!("{MERGE} -allow-older"));
    job("first", 0, MERGE);
    assert_eq!(checkout.lines("device"), ["443", "80"]);
    checkout.shell(0, "quorate task delete -auto-approve a");
    assert_eq!(commits(), json!([]));
    checkout.site.end();
}

#[test]
fn independent_tasks_are_deployed_side_by_side_after_the_first_success() {
    let checkout = Checkout::found("");
    checkout.write_command("a", "echo a", "");
    for (name, other) in [("b", "c"), ("c", "b")] {
        let script = format!("touch DIR/{name}; until test -e DIR/{other}; do sleep 0.1; done; echo both");
        checkout.write_command(name, &script, r#"timeout = "30s""#);
    }
    assert_eq!(deploy(&checkout, 0), "a=applied b=applied c=applied");
    assert_eq!(checkout.lines("device"), ["a", "both", "both"]);
    checkout.site.end();
}
