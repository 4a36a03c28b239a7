//! A restricted token can refer to other users' tasks and wait for them.

use std::fs;

use test_support::{ApiSite, stderr, stdout};

const TASKS: &str = r#"
access {}
inventory "site" { command = ["echo", "[{\"id\": \"web-1\", \"name\": \"web\", \"address\": \"web.test\", \"pod\": \"shop-x\", \"meta\": {\"allocation\": \"5f3a\"}}]"] }
task { name = "fw"  command = ["true"]  condition "services" { inventory = "site"  names = ["web"] } }
task { name = "commit"  command = ["true"]  after = ["fw"] }
"#;

#[test]
fn new_task_references_and_address_lookups_require_permission() {
    let mut site = ApiSite::new(1, TASKS);
    site.bootstrap();
    let root = stdout(&site.admin(0, &["token", "bootstrap"])).trim().to_owned();
    let (team, _) = site.create(0, &root, &["-role", "admin", "-tasks", "team-*"]);
    let (reader, _) = site.create(0, &root, &["-role", "read"]);

    for name in ["web-1", "shop-x", "5f3a"] {
        assert!(site.quorate(0, Some(&reader), &["task", "wait", "-added", name]).status.success(), "{name}");
    }
    for path in ["/v1/wait?removed=10.0.0.9", "/v1/wait?removed=web.test", "/v1/instances/web.test"] {
        assert_eq!(site.call(0, "GET", path, Some(&reader)).0, 403, "{path}");
    }
    assert_eq!(site.call(0, "GET", "/v1/wait?task=fw", Some(&team)).0, 404);

    let file = site[0].dir.join("task.hcl");
    let send = |token: &str, verb: &str, keys: &str| {
        let watch = r#"condition "services" { inventory = "site"  names = ["web"] }"#;
        fs::write(&file, format!("task {{ name = \"team-lb\"  command = [\"true\"]  {watch}  {keys} }}")).unwrap();
        let output =
            site.quorate(0, Some(token), &["task", verb, "-auto-approve", "-task-file", file.to_str().unwrap()]);
        (output.status.success(), stdout(&output) + &stderr(&output))
    };
    for (token, verb, keys, succeeds, words) in [
        (&team, "create", r#"after = ["commit"]"#, false, "read role for task commit"),
        (&team, "deploy", r#"after = ["commit"]"#, false, "read role for task commit"),
        (&root, "deploy", r#"after = ["commit"]"#, true, "even if 'commit' has not run"),
        (&team, "deploy", r#"after = ["commit"]  remove_within = "5s""#, true, "remove_within"),
        (&team, "deploy", r#"module_input "outputs" { tasks = ["commit"] }"#, false, "operate role for task commit"),
    ] {
        let (has_succeeded, said) = send(token, verb, keys);
        assert!(has_succeeded == succeeds && said.contains(words), "{verb} {keys}: {said}");
    }
}
