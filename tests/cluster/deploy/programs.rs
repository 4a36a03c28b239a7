//! Deployments of a command whose program only some agents have.

use std::fs;

use test_support::{Site, eventually, stderr};

#[test]
fn a_deployment_lists_the_agents_that_may_run_the_task_and_are_missing_its_program() {
    for executors in ["leader", "members"] {
        let mut site = Site::new(3, "calm", "1h", Vec::new());
        site.shape.in_cluster = format!("executors = {executors:?}");
        for (number, path) in ["/bin", "/none", "/none"].into_iter().enumerate() {
            site.shape.more = format!("run_env {{ set = {{ PATH = {path:?} }} }}");
            site.start(number);
        }
        site.wait_leader(0, &[0, 1, 2]);
        let file = site.path().join("t.hcl");
        fs::write(&file, r#"task { name = "t" command = ["true"] run_on { ids = ["a1", "a3"] } }"#).unwrap();
        let deploy = |flag| site.command(1, &["task", "deploy", flag, "-task-file", file.to_str().unwrap()]);
        let agents = if executors == "leader" { "a2, a3" } else { "a3" };
        let warning = format!("not found in PATH (/none) on {agents}. Programs and scripts are not uploaded");
        eventually("the plan lists the agents", || stderr(&deploy("-inspect")).contains(&warning));
        let output = deploy("-auto-approve");
        assert!(output.status.success(), "it is only a warning: {output:?}");
    }
}
