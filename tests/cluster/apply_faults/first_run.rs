//! The first removal after a failover, from a stored copy of the module.

use serde_json::json;
use test_support::Consul;

use super::{Fixture, agents};

const MEMBERS: &str = r#"
variable "services" { type = any }
resource "terraform_data" "member" { for_each = toset([for it in var.services : it.id]) }
"#;

#[test]
fn an_unchanged_module_is_planned_once_and_then_applied() {
    let consul = Consul::start();
    for id in ["web-1", "web-2"] {
        consul.put(
            "catalog/register",
            &json!({"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "web", "ID": id}}),
        );
    }
    let mut net = Fixture::new(agents(3), MEMBERS, "", "");
    net.0.shape.more = format!("consul {{ address = \"{}\" }}\n", consul.address());
    net.0.bootstrap();
    net.deploy("net", "buffer_period { enabled = false }\n condition \"services\" { names = [\"web\"] }");
    net.run(0, "step-down");
    net.0.wait_leader(1, &[0, 1, 2]);
    net.wait_in_sync(1);
    consul.put("catalog/deregister", &json!({"Node": "n", "ServiceID": "web-1"}));
    let task = net.wait_task(1, "web-1 is removed", |task| task["events"][0]["changes"]["summary"]["destroy"] == 1);
    let log = net.run(1, &format!("task logs -run {} net", task["events"][0]["id"].as_str().unwrap()));
    let steps = log.lines().filter_map(|line| Some(line.strip_prefix("==> ")?.split_once(' ')?.1));
    assert_eq!(
        steps.filter(|it| ["plan", "show", "apply"].contains(it)).collect::<Vec<_>>(),
        ["plan", "apply"],
        "{log}"
    );
    net.0.end();
}
