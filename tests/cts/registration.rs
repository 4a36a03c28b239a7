//! 8.5: the daemon as a service in Consul.

use serde_json::json;
use test_support::{Consul, Site, until};

use crate::harness::{CtsSandbox, task};

const API: &str = "condition \"services\" {\n names = [\"api\"]\n }";

#[test]
fn the_agent_registers_with_defaults_and_deregisters_at_exit() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.driver.push_str("id = \"cts-01\"\n");
    let agent = sandbox.serve("");
    until("it is registered", || consul.get("agent/services").get("cts-01").is_some());
    let service = &consul.get("agent/services")["cts-01"];
    assert_eq!((&service["Service"], &service["Tags"]), (&json!("consul-terraform-sync"), &json!(["cts"])));
    assert_eq!((&service["Port"], &service["Address"]), (&json!(sandbox.port), &json!("")));
    let check = || consul.get("agent/checks")["cts-01-health"].clone();
    assert_eq!((&check()["Name"], &check()["Type"]), (&json!("CTS Health Status"), &json!("http")));
    assert_eq!(check()["Notes"], "Check created by Consul-Terraform-Sync");
    until("the check passes", || check()["Status"] == "passing");
    let output = check()["Output"].to_string();
    assert!(output.contains(&format!("http://localhost:{}/v1/health", sandbox.port)), "{output}");
    assert!(agent.interrupt().success());
    assert!(sandbox.log().contains("graceful shutdown"));
    assert_eq!(consul.get("agent/services"), json!({}), "a clean stop takes it away");
}

/// The registration is lost when Consul restarts without its data or removes the service.
#[test]
fn the_agent_registers_again_when_consul_has_lost_it() {
    let mut consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.driver.push_str("id = \"cts-03\"\n");
    let agent = sandbox.serve("");
    let is_known = |consul: &Consul| consul.get("agent/services").get("cts-03").is_some();
    until("it is registered", || is_known(&consul));
    consul.stop();
    consul.restart();
    until("it is registered again", || is_known(&consul));
    consul.deregister("cts-03");
    until("it is registered again", || is_known(&consul));
    until("the check passes", || consul.get("agent/checks")["cts-03-health"]["Status"] == "passing");
    assert!(agent.interrupt().success());
    assert_eq!(consul.get("agent/services"), json!({}), "a clean stop takes it away");
}

#[test]
fn registration_uses_the_configured_name_and_address() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.driver.push_str("id = \"cts-02\"\n");
    sandbox.more = format!(
        "service_registration {{\n service_name = \"edge\"\n address = \"127.0.0.1\"\n default_check {{\n address = \
         \"http://127.0.0.1:{}\"\n }}\n }}",
        sandbox.port
    );
    let _agent = sandbox.serve("");
    until("the check passes", || consul.get("agent/checks")["cts-02-health"]["Status"] == "passing");
    let service = &consul.get("agent/services")["cts-02"];
    assert_eq!((&service["Service"], &service["Address"]), (&json!("edge"), &json!("127.0.0.1")));
    let output = consul.get("agent/checks")["cts-02-health"]["Output"].to_string();
    assert!(output.contains(&format!("http://127.0.0.1:{}/v1/health", sandbox.port)), "{output}");
}

#[test]
fn a_check_that_does_not_reach_the_agent_is_reported() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    // A server that has no such path: the test's own Consul.
    sandbox.more =
        format!("service_registration {{ default_check {{ address = \"http://{}/v1/none\" }} }}", consul.address());
    let agent = sandbox.serve("");
    until("the log says it", || sandbox.log().contains("its health check in Consul is critical"));
    until("it needs a person", || agent.get("attention").to_string().contains("default_check { address }"));
}

#[test]
fn registration_can_be_disabled() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    "service_registration {\n enabled = false\n }".clone_into(&mut sandbox.more);
    let agent = sandbox.ready(&task("edge", "addresses", API));
    assert_eq!(consul.get("agent/services").as_object().unwrap().keys().collect::<Vec<_>>(), ["api-1"]);
    assert!(agent.interrupt().success());
}

/// When Consul's ACLs forbid the registration, the tasks still run.
#[test]
fn tasks_still_run_when_consul_denies_registration() {
    let consul = Consul::start_with(
        "acl { enabled = true default_policy = \"deny\" down_policy = \"deny\" tokens { master = \"root\" agent = \"root\" } }",
        Some("root"),
    );
    consul.register("api", "api-1", "10.0.0.1");
    let rules = "node_prefix \"\" { policy = \"read\" } service_prefix \"\" { policy = \"read\" } \
                 key_prefix \"consul-terraform-sync/\" { policy = \"write\" } session_prefix \"\" { policy = \"write\" }";
    consul.put("acl/policy", &json!({"Name": "tasks", "Rules": rules}));
    let token = consul.put("acl/token", &json!({"Policies": [{"Name": "tasks"}]}));
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.more = format!("token = {}", token["SecretID"]);
    let agent = sandbox.ready(&task("edge", "addresses", API));
    until("it says so", || sandbox.log().contains("without registering itself as a service with Consul"));
    assert!(sandbox.log().contains("service:write"), "{}", sandbox.log());
    assert_eq!(sandbox.resources("edge"), ["api-1"]);
    let checkpoint = agent.checkpoint("edge");
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(1);
}

/// The service ID is the agent ID, so both agents refer to the same registration.
#[test]
fn a_second_agent_with_the_same_id_does_not_touch_the_registration() {
    let consul = Consul::start();
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.more = format!("consul {{\n address = \"{}\"\n}}\n", consul.address());
    site.bootstrap();
    let port = json!(site[1].addr.port());
    let registered = || consul.get("agent/services")["a2"]["Port"].clone();
    until("a2 is registered", || registered() == port);
    let twin = site.add_as("a2", "twin");
    site.configure(twin);
    for _ in 0..2 {
        site[twin].start();
        assert!(!site[twin].wait_end().success());
        assert_eq!(registered(), port);
    }
    site.end();
}
