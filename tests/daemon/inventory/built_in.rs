//! Built-in inventories, with responses that are hard to get from a real server. `scripts/suites/inventories` uses real
//! servers.

use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::request::Request;
use test_support::server::accept;
use test_support::{Sandbox, stderr, stdout, until};

use super::{CONFIG, quorate, runs};

#[test]
fn kubernetes_is_listed_in_pages_and_relisted_when_the_resource_version_expires() {
    let slice = |number: u8| {
        let metadata = json!({"name": format!("web-{number}"), "resourceVersion": "8", "labels": {"kubernetes.io/service-name": "web"}});
        json!({"metadata": metadata, "ports": null, "endpoints": [{"addresses": [format!("10.1.0.{number}")]}]})
    };
    let server = Server::start(move |path, step| {
        let page = |items: Value, version, next| json!({"metadata": {"resourceVersion": version, "continue": next}, "items": items});
        let gone = json!({"kind": "Status", "metadata": {}, "code": 410, "reason": "Expired", "message": "too old"});
        match step {
            1 if path.contains("resourceVersion=7") => Some(json!({"type": "ADDED", "object": slice(3)})),
            2 if path.contains("resourceVersion=8") => Some(json!({"type": "ERROR", "object": gone})),
            _ if path.contains("watch=true") => None,
            2 => Some(page(json!([slice(3)]), "9", "")),
            _ if path.contains("continue=b") => Some(page(json!([slice(2)]), "7", "")),
            _ if path.contains("continue=a") => Some(page(json!([]), "7", "b")),
            _ => Some(page(json!([slice(1)]), "7", "a")),
        }
    });
    let sandbox = Sandbox::new();
    let _agent = sandbox.start(&config(&format!("kubernetes {{ address = {:?} }}", server.address)));
    until("the task has all pages", || runs(&sandbox) == [2]);
    server.advance();
    until("the watch adds one", || runs(&sandbox) == [2, 3]);
    server.advance();
    until("the missed deletions count", || runs(&sandbox) == [2, 3, 1]);
}

#[test]
fn a_pod_name_identifies_an_instance_but_never_reaches_or_triggers_a_task() {
    let server = Server::start(|path, step| {
        let target = json!({"kind": "Pod", "name": if step == 0 { "shop-old" } else { "shop-new" }});
        let conditions = json!({"ready": step < 2, "terminating": step >= 2});
        let endpoint = json!({"addresses": ["10.1.0.1"], "targetRef": target, "conditions": conditions});
        let metadata = json!({"name": "web", "labels": {"kubernetes.io/service-name": "web"}});
        let slice = json!({"metadata": metadata, "ports": [{"port": 80}, {"port": 443}], "endpoints": [endpoint]});
        (!path.contains("watch=true")).then(|| json!({"metadata": {"resourceVersion": "1"}, "items": [slice]}))
    });
    let sandbox = Sandbox::new();
    let agent = sandbox.start(&config(&format!("kubernetes {{ address = {:?} }}", server.address)));
    let waits = |words: &[&str]| quorate(&sandbox, &agent, &[&["task", "wait"], words].concat()).status.success();
    assert!(waits(&["-added=shop-old"]) && !waits(&["-removed=shop-old", "-timeout=1s"]));
    server.advance();
    assert!(waits(&["-added=shop-new"]) && waits(&["-removed=shop-old"]));
    server.advance();
    assert!(waits(&["-removed=shop-new"]));
    assert_eq!(runs(&sandbox), [2, 0]);
    assert!(!std::fs::read_to_string(sandbox.path("inputs")).unwrap().contains("shop-"));
}

#[test]
fn a_429_gets_the_advice_for_the_limit_of_its_server() {
    let addr = accept(|mut stream| {
        Request::read(&stream);
        write!(stream, "HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n")
    });
    for (kind, setting) in [("nomad", "http_max_conns_per_client"), ("kubernetes", "rpc_rate")] {
        let sandbox = Sandbox::new();
        let agent = sandbox.start(&config(&format!("{kind} {{ address = \"http://{addr}\" }}")));
        agent.wait_leading();
        until("the problem has its advice", || agent.json("/v1/attention").to_string().contains(setting));
    }
}

#[test]
fn a_nomad_check_counts_for_every_service_that_defines_it() {
    // In both allocations, the check of `admin` fails at first. Only in `same` is that of `web` identical.
    let server = Server::start(|path, step| {
        let service = |name: &str, path: &str| json!({"Name": name, "Checks": [{"Name": "up", "Path": path}]});
        let allocations = ["same", "other"];
        Some(match path.split('?').next().unwrap().split('/').collect::<Vec<_>>()[2..] {
            ["services"] if path.contains(&format!("index={}", step + 1)) => return None,
            ["services"] => json!([{"Services": [{"ServiceName": "admin"}, {"ServiceName": "web"}]}]),
            ["service", name] => json!(allocations.map(|id| {
                json!({"ID": format!("{id}-{name}"), "AllocID": id, "NodeID": id, "ServiceName": name, "JobID": "shop",
                       "Datacenter": "dc1", "Address": "10.0.0.1", "Port": 80})
            })),
            ["allocations"] => json!(allocations.map(|id| json!({"ID": id, "ClientStatus": "running"}))),
            ["allocation", id] => {
                let group = json!({"Name": "g", "Services": [service("admin", "same"), service("web", id)]});
                json!({"TaskGroup": "g", "Job": {"TaskGroups": [group]}})
            }
            ["client", ..] => {
                json!({"1": {"Service": "admin", "Check": "up", "Status": if step == 0 { "failure" } else { "success" }}})
            }
            _ => json!({}),
        })
    });
    let sandbox = Sandbox::new();
    let agent = sandbox.start(&config(&format!("nomad {{ address = {:?} }}", server.address)));
    for expected in [1, 2] {
        until("the task has the passing instances", || {
            quorate(&sandbox, &agent, &["inventory", "refresh", "site"]);
            runs(&sandbox).last() == Some(&expected)
        });
        server.advance();
    }
}

#[test]
fn nomad_is_watched_with_one_connection_and_a_client_that_hangs_stops_nothing() {
    let server = Server::start(|path, step| {
        let each = |item: fn(String) -> Value| (0..=step).map(|number| item(format!("a{number}"))).collect();
        match path.split('?').next().unwrap() {
            "/v1/services" if path.contains(&format!("index={}", step + 1)) => None,
            "/v1/services" => Some(json!([{"Services": [{"ServiceName": "web"}]}])),
            "/v1/service/web" => Some(each(|id| {
                json!({"ID": id, "AllocID": id, "NodeID": id, "ServiceName": "web", "JobID": "shop", "Datacenter": "dc1",
                       "Tags": null, "Address": "10.0.0.1", "Port": 80})
            })),
            "/v1/allocations" => {
                Some(each(|id| json!({"ID": id, "ClientStatus": "running", "DeploymentStatus": {"Healthy": true}})))
            }
            "/v1/client/allocation/a0/checks" => None,
            _ => Some(json!({})),
        }
    });
    let sandbox = Sandbox::new();
    sandbox.file("token", "first-token\n");
    let agent = sandbox.start(&config(&format!("nomad {{ address = {:?} token = file(\"token\") }}", server.address)));
    until("the first run, and the watch", || runs(&sandbox) == [1] && server.count("index=") == 1);
    sandbox.file("token", "second-token\n");
    for _ in 0..3 {
        let said = stdout(&quorate(&sandbox, &agent, &["inventory", "refresh", "site"]));
        assert!(said.contains("no response from the Nomad client a0"), "{said}");
    }
    assert!(server.count("x-nomad-token: second-token\n") > 0);
    server.advance();
    until("the watch adds one", || runs(&sandbox) == [1, 2]);
    assert_eq!(server.count("index=1"), 1);
}

#[test]
fn inventory_block_errors_are_reported_without_leaking_secrets() {
    let server = Server::start(|_, _| Some(json!("hunter2 has expired")));
    let refused = format!("http_sd {{ url = \"{}/?key=hunter2\" authorization = \"Token hunter2\" }}", server.address);
    let sandbox = Sandbox::new();
    for (block, expected) in [
        ("http_sd { authorization = \"Token hunter2\" }", "needs a `url`"),
        ("http_sd { url = \"htp://me:hunter2@cmdb/?key=hunter2\" }", "must begin with https://"),
        ("http_sd { url = \"http://localhost\" name = \" \" }", "is empty"),
        ("http_sd { url = \"http://localhost\" name = \"web\" name_label = \"job\" }", "only one of `name`"),
        ("nomad { namespace = \"*\" token = \"hunter2\" }", "not a single namespace name"),
        ("nomad { tls { cert = \"a.pem\" } }", "must be set together"),
        ("nomad {} command = [\"true\"]", "only one of"),
        ("kubernetes { node_address = \"ExternalIP\" }", "needs `node_port`"),
    ] {
        sandbox.file("a.hcl", config(block).replace("hunter2-of-site", "other"));
        let output = sandbox.run(&["config", "check", "-config-file=a.hcl"]);
        let said = stdout(&output) + &stderr(&output);
        assert!(!output.status.success() && said.contains(expected) && !said.contains("hunter2"), "{said}");
    }
    sandbox.file("a.hcl", config(&refused));
    let said = stdout(&sandbox.run(&["config", "check", "-config-file=a.hcl", "-poll-inventories", "-json"]));
    assert!(said.contains("has expired") && !said.contains("hunter2"), "{said}");
    assert_eq!([server.count("get /?key=hunter2 "), server.count("authorization: token hunter2\n")], [1, 1]);
}

fn config(block: &str) -> String {
    CONFIG.replace("command = [\"sh\", \"list\"]", block)
}

/// A mock server that responds by path and test step. A request with no response blocks until a later step.
struct Server {
    address: String,
    step: Arc<Mutex<u32>>,
    heads: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn start(answer: impl Fn(&str, u32) -> Option<Value> + Copy + Send + 'static) -> Self {
        let (step, heads) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(Vec::new())));
        let (weak_step, recorded) = (Arc::downgrade(&step), Arc::clone(&heads));
        let addr = accept(move |mut stream| {
            let Some(Request { path, head, .. }) = Request::read(&stream) else { return Ok(()) };
            recorded.lock().unwrap().push(head);
            let step = weak_step.clone();
            thread::spawn(move || {
                while let Some(step) = step.upgrade().map(|step| *step.lock().unwrap()) {
                    if let Some(body) = answer(&path, step) {
                        // The response has no length, like that of a Kubernetes watch.
                        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nX-Nomad-Index: {}", step + 1);
                        drop(writeln!(stream, "{head}\r\n\r\n{body}"));
                        return;
                    }
                    thread::sleep(Duration::from_millis(20));
                }
            });
            Ok(())
        });
        Self { address: format!("http://{addr}"), step, heads }
    }

    fn advance(&self) {
        *self.step.lock().unwrap() += 1;
    }

    /// The number of requests with this text in their first line or headers, in lower case.
    fn count(&self, text: &str) -> usize {
        self.heads.lock().unwrap().iter().filter(|head| head.contains(text)).count()
    }
}
