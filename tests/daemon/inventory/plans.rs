//! What the plan of a command shows before the command runs.

use serde_json::json;
use test_support::{Sandbox, stderr, stdout, until};

use super::{CONFIG, prints, quorate, runs, web};

#[test]
fn every_plan_of_a_command_lists_its_instances_and_warns_about_an_empty_service() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &json!([web("a"), web("b")]));
    let agent = sandbox.start(CONFIG);
    let run = |line: &str| stdout(&quorate(&sandbox, &agent, &line.split(' ').collect::<Vec<_>>()));
    until("the first run", || runs(&sandbox) == [2]);
    run("task wait");
    let task = &CONFIG[CONFIG.find("task {").unwrap()..];
    sandbox.file("typo.hcl", task.replace("web", "wbe"));
    sandbox.file("new.hcl", task.replace(r#""t""#, r#""new""#).replace(r#""web""#, r#""web", "wbe""#));
    let assert_shows = |line: &str, expected: &[&str]| {
        let text = run(line);
        assert!(expected.iter().all(|part| text.contains(part)), "{line}: {text}");
        assert_eq!(text.contains("has no instances"), expected.contains(&r#"for service "wbe""#), "{line}: {text}");
    };
    let emptied = ["0 to add, 2 to remove, 0 to keep", "- web: b at 10.0.0.1", r#"for service "wbe""#];
    assert_shows("task deploy -task-file typo.hcl", &emptied);
    assert_shows("task deploy -inspect -task-file typo.hcl", &emptied);
    assert_shows("task create -task-file new.hcl", &["2 to add, 0 to remove", "+ web: a", emptied[2]]);
    assert_shows("task inspect -json t", &["0 to add, 0 to remove, 2 to keep", r#""changes_present": true"#]);

    run("task disable t");
    prints(&sandbox, &json!([web("b"), web("c")]));
    run("inventory refresh site");
    assert_shows("task enable t", &["1 to add, 1 to remove, 1 to keep", "- web: a", "+ web: c"]);
    assert_eq!(runs(&sandbox), [2]);
}

#[test]
fn a_deployment_says_that_the_files_of_a_command_are_not_uploaded() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("");
    sandbox.file("bin/lb", "");
    sandbox.file("site.yml", "");
    for (command, files) in [
        (r#"["./bin/lb", "-e", "@site.yml"]"#, Some("./bin/lb, site.yml. The agents run /")),
        (r#"["sh", "-c", "bin/lb&&true"]"#, Some("bin/lb. Install")),
        (r#"["/bin/sh", "-c", "true"]"#, None),
    ] {
        sandbox.file("t.hcl", format!("task {{ name = \"t\" command = {command} }}"));
        for verb in ["deploy", "create"] {
            let text = stderr(&quorate(&sandbox, &agent, &["task", verb, "-task-file", "t.hcl"]));
            let warning = text.split_once("the files of a command are not uploaded: ").map(|(_, rest)| rest);
            assert_eq!(warning.map(|rest| rest.starts_with(files.unwrap())), files.map(|_| true), "{verb}: {text}");
        }
    }
}

#[test]
fn a_python_warning_does_not_hide_the_failure_on_standard_output() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start("");
    let script =
        r#"printf '/a.py:8: DeprecationWarning: old\n  import cgi\n' >&2; echo "pool is $((1 + 1))x too big"; false"#;
    sandbox.file(
        "t.hcl",
        format!("task {{ name = \"t\" command = [\"sh\", \"-c\", {script:?}] policy {{ retries = 0 }} }}"),
    );
    let output = quorate(&sandbox, &agent, &["task", "deploy", "-auto-approve", "-task-file", "t.hcl"]);
    assert!(stderr(&output).contains("Cause: pool is 2x too big"), "{output:?}");
}
