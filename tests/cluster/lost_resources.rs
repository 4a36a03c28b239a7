//! A real provider fails while it creates an object on a simulated device.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_support::request::Request;
use test_support::server::{Response, accept};

use crate::device::DeviceSite;

const RULE: &str = "resource \"consul_prepared_query\" \"rule\" {\n name = \"rule\"\n service = \"web\"\n}\n";
const NEVER: &str = "condition \"schedule\" { cron = \"0 0 1 1 * 2090\" }";

/// What goes wrong with the first object.
#[derive(Clone, Copy)]
enum Fault {
    /// The device creates the object, but does not find it when the provider reads it back.
    NotListed,
    /// The device creates the object, and the provider dies before the response.
    Crash,
    /// The device creates the object, and closes the connection without a response.
    Dropped,
    /// The device creates nothing, and responds with an error.
    Rejected,
}

/// Serves Consul's API for prepared queries, and keeps their number in the file `objects`.
fn serve(fault: Fault, dir: PathBuf) -> SocketAddr {
    let (mut fault, mut count) = (Some(fault), 0);
    accept(move |stream| {
        let Some(request) = Request::read(&stream) else { return Ok(()) };
        let is_creation = request.method == "POST";
        count += u32::from(is_creation && !matches!(fault, Some(Fault::Rejected)));
        fs::write(dir.join("objects"), count.to_string()).unwrap();
        let rule = json!({"ID": count.to_string(), "Name": "rule", "Service": {"Service": "web"}});
        let (status, body) = match fault.take_if(|fault| is_creation != matches!(fault, Fault::NotListed)) {
            Some(Fault::NotListed) => (404, json!("Query not found")),
            Some(Fault::Rejected) => (500, json!("the device is busy")),
            Some(Fault::Crash) => {
                kill_providers(&dir);
                return Ok(());
            }
            Some(Fault::Dropped) => return Ok(()),
            None => (200, if is_creation { rule } else { json!([rule]) }),
        };
        let response = Response::new(status, body.to_string());
        response.header("X-Consul-Index", "1").header("X-Consul-LastContact", "0").write(&stream)
    })
}

/// Kills the providers that run in this test's directory.
fn kill_providers(dir: &Path) {
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let link = |name| fs::read_link(process.path().join(name)).unwrap_or_default();
        if link("cwd").starts_with(dir) && link("exe").to_string_lossy().contains("terraform-provider-consul") {
            let pid = Pid::from_raw(process.file_name().to_string_lossy().parse().unwrap()).unwrap();
            kill_process(pid, Signal::KILL).unwrap_or_default();
        }
    }
}

fn options(lost_apply: &str) -> String {
    format!("providers = [\"consul\"]\n policy {{ lost_apply = \"{lost_apply}\" }}")
}

fn started(fault: Fault, options: &str) -> DeviceSite {
    let mut net = DeviceSite::new(1, "consul", RULE, options);
    let address = serve(fault, net.site.path().canonicalize().unwrap());
    let provider = format!(
        "terraform_provider \"consul\" {{ address = \"{address}\" datacenter = \"dc1\" }}\n\
         driver \"terraform\" {{\n required_providers {{\n \
         consul = {{ source = \"registry.terraform.io/hashicorp/consul\" }}\n }}\n}}\n"
    );
    net.site.shape.more += &provider;
    net.site.bootstrap();
    net
}

#[test]
fn a_resource_that_its_provider_lost_holds_the_task_before_a_retry() {
    for fault in [Fault::NotListed, Fault::Crash] {
        let net = started(fault, &options("hold"));
        assert_eq!(net.wait(0, "blocked", "failure")["holds"][0]["reason"], "lost-apply");
        assert_eq!(net.read("objects"), "1");
        net.run(0, "state dismiss net");
        net.wait(0, "in-sync", "success");
        net.site.end();
    }
}

#[test]
fn a_lost_resource_also_stops_a_repeated_task_creation() {
    let net = started(Fault::NotListed, "enabled = false");
    let task = format!("name = \"new\"\n module = \"DIR/module\"\n {NEVER}\n {}", options("hold"));
    net.write("new.hcl", &format!("task {{\n {task}\n}}\n"));
    let create = format!("task create -auto-approve -task-file {}", net.site.path().join("new.hcl").display());
    for _ in 0..2 {
        let output = net.site.command(0, &create.split(' ').collect::<Vec<_>>());
        assert!(!output.status.success() && format!("{output:?}").contains("state dismiss new"), "{output:?}");
        assert_eq!(net.read("objects"), "1");
    }
    net.run(0, "state dismiss new");
    net.run(0, &create);
    net.site.end();
}

#[test]
fn by_default_the_run_is_retried_and_leaves_a_warning() {
    let net = started(Fault::Crash, &options("mark"));
    assert_eq!(net.wait(0, "in-sync", "success")["holds"][0]["reason"], "lost-apply");
    assert_eq!(net.read("objects"), "2");
    net.site.end();
}

#[test]
fn an_error_from_the_device_is_not_a_lost_apply() {
    let net = started(Fault::Rejected, &options("hold"));
    assert_eq!(net.wait(0, "in-sync", "success")["holds"], Value::Null);
    assert_eq!(net.read("objects"), "1");
    net.site.end();
}

#[test]
fn a_creation_without_a_response_is_a_warning_only_if_no_retry_settles_it() {
    let net = started(Fault::Dropped, &options("hold"));
    assert_eq!(net.wait(0, "in-sync", "success")["holds"], Value::Null);
    net.site.end();

    let mut net = started(Fault::Dropped, &options("hold").replace('}', "retries = 0 retry_later = false }"));
    test_support::until("the run fails", || net.run(0, "runs").contains("failure"));
    net.site[0].kill();
    net.write_module("");
    net.site.start(0);
    net.site.wait_leader(0, &[0]);
    net.run(0, "task deploy -auto-approve net");
    let warning = net.wait(0, "in-sync", "success")["holds"][0].take();
    assert!(warning["reason"] == "lost-apply" && warning["held"] == false, "{warning}");
    assert!(net.run(0, "task show net").contains("consul_prepared_query.rule"));
    net.site.end();
}
