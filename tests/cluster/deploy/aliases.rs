//! Deployments with a provider alias that only one executor defines.

use std::fs;
use std::process::Output;

use test_support::{Site, eventually, stderr};

/// Starts three executors. a1 is the leader, and only a3 has the provider `terraform.branch`.
fn start() -> Site {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    site.shape.in_cluster = String::from("executors = \"members\"");
    for (number, blocks) in ["", "", r#"terraform_provider "terraform" { alias = "branch" }"#].into_iter().enumerate() {
        site.shape.more = String::from(blocks);
        site.start(number);
    }
    site.wait_leader(0, &[0, 1, 2]);
    eventually("all execute runs", || {
        let response = site[0].get("/v1/cluster/executors");
        response.is_some_and(|it| it.status == 200 && it.json::<quorate::api::bodies::Executors>().executors.len() == 3)
    });
    fs::create_dir(site.path().join("m")).unwrap();
    fs::write(site.path().join("m/main.tf"), "variable \"services\" {}\nresource \"terraform_data\" \"it\" {}\n")
        .unwrap();
    site
}

fn deploy(site: &Site, flag: &str, provider: &str, ids: &[&str]) -> Output {
    let (file, module) = (site.path().join("t.hcl"), site.path().join("m"));
    let keys = format!("module = \"{}\" providers = [{provider:?}] run_on {{ ids = {ids:?} }}", module.display());
    fs::write(&file, format!("task {{ name = \"t\" {keys} }}")).unwrap();
    site.command(0, &["task", "deploy", flag, "-task-file", file.to_str().unwrap()])
}

#[test]
fn an_alias_is_judged_by_the_agents_that_may_run_the_task() {
    let site = start();
    let assert_rejected = |provider: &str, ids: &[&str], place: &str| {
        for flag in ["-inspect", "-auto-approve"] {
            let output = deploy(&site, flag, provider, ids);
            let reason = format!("{provider:?} is configured on {place}");
            let text = stderr(&output).split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(!output.status.success() && text.contains(&reason), "{flag} {ids:?}: {output:?}");
        }
    };
    assert_rejected("terraform.branch", &["a1", "a3"], "the leader");
    assert_rejected("terraform.branch", &["a2"], "the available members");

    let output = deploy(&site, "-auto-approve", "terraform.branch", &["a2", "a3"]);
    assert!(output.status.success() && !stderr(&output).contains("terraform_provider"), "{output:?}");
    assert_eq!(site[0].json("/v1/cluster/tasks")["tasks"][0]["agent"], "a3");
    let attention = site[0].json("/v1/attention");
    assert!(attention["problems"].as_array().unwrap().iter().all(|it| it["kind"] != "definition"), "{attention}");

    assert_rejected("terraform.brunch", &["a2", "a3"], "the available members");
}
