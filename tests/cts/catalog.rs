//! Condition `catalog-services`.

use serde_json::json;
use test_support::Consul;

use crate::harness::{CtsSandbox, task};

#[test]
fn only_the_first_and_last_instance_of_a_matching_service_trigger_a_run() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let api = "condition \"catalog-services\" {\n regexp = \"^api$\"\n }\n module_input \"services\" {\n names = [\"db\"]\n }";
    let plain = "condition \"catalog-services\" {\n regexp = \"^(api|web)\"\n use_as_module_input = false\n }";
    let agent = sandbox.ready(&format!("{}{}", task("api", "with-catalog", api), task("plain", "addresses", plain)));
    assert!(sandbox.tfvars("api").contains("catalog_services = {\n}"), "{}", sandbox.tfvars("api"));
    let (api, plain) = (agent.checkpoint("api"), agent.checkpoint("plain"));
    consul.register("api", "api-1", "10.0.0.1");
    api.wait(1);
    plain.wait(1);

    // A second instance, a tag, an input, and a non-matching service trigger no run.
    consul.register("api", "api-2", "10.0.0.2");
    consul.register_as(&json!({"Name": "api", "ID": "api-1", "Address": "10.0.0.1", "Port": 8080, "Tags": ["blue"]}));
    consul.register("db", "db-1", "10.0.0.9");
    consul.register("web", "web-1", "10.0.0.3");
    plain.wait(2);
    // Deregistering and re-registering the last instance does.
    consul.deregister("api-2");
    consul.deregister("api-1");
    api.wait(2);
    plain.wait(3);
    assert_eq!(sandbox.resources("api"), ["db-1"], "the input came along");
    consul.register_as(&json!({"Name": "api", "ID": "api-1", "Address": "10.0.0.1", "Port": 8080, "Tags": ["blue"]}));
    api.wait(3);
    plain.wait(4);
    assert!(sandbox.tfvars("api").contains("\"api\" = [\"blue\"]"), "{}", sandbox.tfvars("api"));
    assert!(!sandbox.tfvars("plain").contains("catalog_services"), "{}", sandbox.tfvars("plain"));
}

/// Create, inspect and run do not wait for a service that is not there.
#[test]
fn create_inspect_and_run_do_not_wait_for_a_matching_service() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let agent = sandbox.serve("");
    let object = |name: &str| {
        json!({"name": name, "module": "./modules/with-catalog",
               "condition": {"catalog_services": {"regexp": "^nobody$", "use_as_module_input": true}},
               "module_input": {"services": {"names": ["nobody"]}}})
    };
    let (status, body) = agent.create(&object("planned"), "?run=inspect");
    assert_eq!(status, 200, "{body}");
    let (status, body) = agent.create(&object("now"), "?run=now");
    assert_eq!(status, 201, "{body}");
    assert_eq!(agent.events("now").len(), 1);
    let (status, body) = agent.create(&object("later"), "");
    assert_eq!(status, 201, "{body}");
    let checkpoint = agent.checkpoint("later");
    consul.register("nobody", "n-1", "10.0.0.1");
    checkpoint.wait(1);
    assert_eq!(sandbox.resources("later"), ["n-1"]);
}
