//! What the log and the metrics say about a task's instances.

use serde_json::json;
use test_support::{Sandbox, stderr, until};

use super::{CONFIG, prints, quorate, runs, web};

#[test]
fn the_log_names_changed_instances_and_the_metrics_count_them() {
    let sandbox = Sandbox::new();
    prints(&sandbox, &json!([web("a"), web("b")]));
    let agent = sandbox.start(&CONFIG.replace("task {", "task {\n  min_instances = 2"));
    let lists = |ids: &[&str]| {
        prints(&sandbox, &ids.iter().map(|id| web(id)).collect());
        assert!(quorate(&sandbox, &agent, &["inventory", "refresh", "site"]).status.success());
    };
    let wait_counts = |applied: usize, discovered: usize| {
        until(&format!("{applied} instances are applied and {discovered} discovered"), || {
            let text = agent.get("/metrics").unwrap().body;
            text.contains(&format!("\nquorate_task_applied_instances{{task=\"t\"}} {applied}\n"))
                && text.contains(&format!("\nquorate_task_discovered_instances{{task=\"t\"}} {discovered}\n"))
        });
    };
    wait_counts(2, 2);
    lists(&["b", "c", "d"]);
    wait_counts(3, 3);
    agent.wait_log(r#"causes="-a 10.0.0.1, +c 10.0.0.1, +d 10.0.0.1""#);
    lists(&["d"]);
    wait_counts(3, 1);
    assert_eq!(runs(&sandbox), [2, 3]);
}

#[test]
fn a_deployment_warns_about_a_percentage_guard_if_the_agent_has_no_buffer_period() {
    let task = CONFIG[CONFIG.find("task {").unwrap()..].replace("task {", "task {\n  max_change_percent = 50");
    for (config, warnings) in [(CONFIG.to_owned(), 1), (CONFIG.replace("enabled = false", "enabled = true"), 0)] {
        let sandbox = Sandbox::new();
        prints(&sandbox, &json!([web("a")]));
        let agent = sandbox.start(&config);
        until("the first run", || runs(&sandbox) == [1]);
        sandbox.file("t.hcl", &task);
        let output = quorate(&sandbox, &agent, &["task", "deploy", "-auto-approve", "-task-file", "t.hcl"]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(stderr(&output).matches("set `min_instances`").count(), warnings, "{output:?}");
    }
}
