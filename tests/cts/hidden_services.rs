//! What a plan says about a service whose nodes the agent's Consul token cannot read.

use serde_json::json;
use test_support::{Consul, Sandbox, stdout};

#[test]
fn a_plan_names_a_missing_permission_until_it_is_granted() {
    let acl = r#"acl { enabled = true default_policy = "deny" tokens { master = "root" agent = "root" } }"#;
    let (consul, sandbox) = (Consul::start_with(acl, Some("root")), Sandbox::new());
    let policy = |nodes: &str| {
        let rules = format!(r#"node_prefix "{nodes}" {{ policy = "read" }} service_prefix "" {{ policy = "read" }}"#);
        json!({"Name": "tasks", "Rules": rules})
    };
    consul.put("catalog/register", &json!({"Node": "visible", "Address": "10.0.0.1"}));
    // In maintenance, the instance is absent with any permissions.
    let maintenance = json!({"CheckID": "_node_maintenance", "Status": "critical"});
    let shop = json!({"Node": "hidden", "Address": "10.0.0.2", "Service": {"Service": "shop"}, "Check": maintenance});
    consul.put("catalog/register", &shop);
    let id = consul.put("acl/policy", &policy("visible"))["ID"].as_str().unwrap().to_owned();
    let token = consul.put("acl/token", &json!({"Policies": [{"Name": "tasks"}]}));
    let env = [("CONSUL_HTTP_ADDR", &*consul.address()), ("CONSUL_HTTP_TOKEN", token["SecretID"].as_str().unwrap())];
    let agent = sandbox.start_with_env(&["start", "-id", "a1", "-http-addr", "127.0.0.1:0"], &env);
    agent.wait_leading();
    let run = |args: &[&str]| {
        let output = sandbox.command(args).arg(format!("-http-addr={}", agent.api_client().addr)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        stdout(&output)
    };
    let plan = |name: &str| run(&["task", "deploy", "-inspect", "-task-file", &format!("{name}.hcl")]);
    sandbox.file("module/main.tf", "variable \"services\" { type = any }\n");
    let tasks = [("command", r#"command = ["true"]"#), ("module", r#"module = "./module""#)];
    for (name, work) in tasks {
        let condition = r#"condition "services" { names = ["shop", "web"] }"#;
        let file = format!("{name}.hcl");
        sandbox.file(&file, format!("task {{ name = \"{name}\" {work} {condition} }}"));
        // The second plan uses the result that the watch accepted for the deployment.
        let texts = [plan(name), run(&["task", "deploy", "-auto-approve", "-task-file", &file]), plan(name)];
        for text in [&texts[0], &texts[2]] {
            assert!(text.contains("its token is missing node:read"), "{text}");
            assert!(!text.contains(r#"no instances for service "shop""#), "{text}");
            assert!(text.contains(r#"no instances for service "web""#), "{text}");
        }
    }
    consul.put(&format!("acl/policy/{id}"), &policy(""));
    for text in tasks.map(|(name, _)| plan(name)) {
        assert!(text.contains(r#"no instances for service "shop""#) && !text.contains("node:read"), "{text}");
    }
}
