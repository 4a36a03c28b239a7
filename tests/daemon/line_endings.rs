//! Scripts that were saved with Windows line endings.

use test_support::{Sandbox, poll};

use super::support::script;

#[test]
fn a_failed_script_reports_its_crlf_line_endings_and_a_working_one_still_runs() {
    let sandbox = Sandbox::new();
    let cases = [
        ("shebang", "", "#!/bin/sh\r\ntrue\r\n", "failing", true),
        ("env", "", "#!/usr/bin/env sh\r\ntrue\r\n", "failing", true),
        ("shell", "\"sh\", ", "set -e\r\ntrue\r\n", "failing", true),
        ("works", "\"sh\", ", "echo done\r\n", "in-sync", false),
        ("unix", "", "#!/bin/sh\nexit 1\n", "failing", false),
    ];
    let tasks = cases.map(|(name, shell, text, ..)| {
        let command = format!("command = [{shell}\"{}\"]", script(&sandbox, name, text).display());
        format!("task {{\n name = \"{name}\"\n {command}\n policy {{ retries = 0 }}\n condition \"members\" {{}}\n}}\n")
    });
    let agent = sandbox.start(&format!("buffer_period {{ enabled = false }}\n{}", tasks.concat()));
    agent.wait_leading();
    for (name, _, _, status, has_advice) in cases {
        let summary = poll(|| {
            let task = agent.json(&format!("/v1/cluster/tasks?task={name}"))["tasks"][0].take();
            (task["events"][0].is_object() && task["summary"]["status"] == status).then(|| task["summary"].to_string())
        });
        assert_eq!(summary.contains("CRLF line endings"), has_advice, "{name}: {summary}");
    }
}
