//! Consul 1.21.5 responds with 500 to every key with a colon, which includes the keys of Terraform workspaces.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};

use test_support::request::Request;
use test_support::server::accept_concurrently;
use test_support::{Consul, wait_for};

use crate::harness::{CtsSandbox, task};
use crate::state::{KEY, SERVICES, cluster, made};

/// Returns a sandbox that reaches Consul through a proxy, which rejects the keys that `is_rejected` selects.
fn behind_proxy(consul: &Consul, is_rejected: fn(&str) -> bool) -> CtsSandbox {
    let (mut sandbox, port) = (CtsSandbox::new(consul), consul.port());
    let proxy = accept_concurrently(move |mut client| {
        let request = Request::read(&client).ok_or(io::ErrorKind::UnexpectedEof)?;
        if request.path.strip_prefix("/v1/kv/").is_some_and(is_rejected) {
            let body = r#"invalid key name, keys should respect the "^[a-zA-Z0-9,_./\\-?&=]+$" format"#;
            return write!(client, "HTTP/1.0 500 Internal Server Error\r\n\r\n{body}");
        }
        let mut server = TcpStream::connect(("127.0.0.1", port))?;
        write!(server, "{} HTTP/1.0\r\ncontent-length: {}\r\n\r\n", request.line(), request.body.len())?;
        server.write_all(&request.body)?;
        io::copy(&mut server, &mut client)?;
        client.shutdown(Shutdown::Both)
    });
    sandbox.consul = proxy.to_string();
    sandbox
}

/// Returns the error of a new cluster's first run, and how often it created its resource.
fn first_run(consul: &Consul, is_rejected: fn(&str) -> bool) -> (String, usize) {
    let sandbox = behind_proxy(consul, is_rejected);
    let agent = sandbox.serve(&cluster(&task("edge", "counted", &format!("policy {{ retries = 0 }}\n{SERVICES}"))));
    let event = wait_for("a run", || agent.events("edge").pop());
    (event["error"]["message"].as_str().unwrap_or_default().to_owned(), made(&sandbox))
}

#[test]
fn a_first_run_proceeds_only_if_a_listing_shows_that_cts_left_no_state() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let has_colon = |key: &str| key.contains(':');
    consul.put_key(&format!("{KEY}-2"), "the state of another task");
    assert_eq!(first_run(&consul, has_colon), (String::new(), 1));

    let (error, created) = first_run(&consul, |_| true);
    assert!(created == 0 && error.contains("Listing its parent prefix failed"), "{error}");

    consul.put_key(KEY, "a state");
    let (error, created) = first_run(&consul, has_colon);
    assert!(created == 0 && error.contains("That key exists. Upgrade Consul"), "{error}");
}

#[test]
fn an_agent_that_stores_its_state_in_consul_is_told_to_upgrade() {
    let consul = Consul::start();
    let sandbox = behind_proxy(&consul, |key| key.contains(':'));
    let (code, log) = sandbox.start(&task("edge", "counted", SERVICES), &["-once"]);
    assert!(code != 0 && log.contains("Upgrade Consul to 1.22"), "{log}");
}
