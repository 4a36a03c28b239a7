//! What a scoped token learns about the failed checks of members.

use test_support::{ApiSite, stdout, until};

const TASKS: &str = r#"
access {}
inventory "merger-hosts" { command = ["false"] }
task { name = "merger"  command = ["true"]  condition "services" { inventory = "merger-hosts"  names = ["db"] } }
task { name = "web"  command = ["true"] }
"#;

#[test]
fn a_scoped_token_does_not_see_the_inventory_of_another_task() {
    let mut site = ApiSite::new(2, TASKS);
    site.bootstrap();
    let root = stdout(&site.admin(0, &["token", "bootstrap"])).trim().to_owned();
    let (reader, _) = site.create(0, &root, &["-role", "read"]);
    let (owner, _) = site.create(0, &root, &["-role", "read", "-tasks", "merger"]);
    let (other, _) = site.create(0, &root, &["-role", "admin", "-tasks", "web"]);
    for agent in 0..2 {
        let read = |token: &str, path: &str| site.call(agent, "GET", path, Some(token)).1.to_string();
        for token in [&reader, &owner] {
            until("the inventory is named", || read(token, "/v1/attention?local=true").contains("merger-hosts"));
        }
        until("the failure is listed", || read(&other, "/v1/attention").contains("cannot-work"));
        for path in
            ["/v1/attention", "/v1/cluster?full=true", "/v1/cluster/tasks", "/status/cluster", "/readyz?verbose"]
        {
            let body = read(&other, path);
            assert!(!body.contains("merger"), "{path}: {body}");
        }
    }
}
