//! A proxy that makes Consul look like Consul Enterprise with all services in the namespace `team`.
//!
//! Node checks belong to `default`. The check list and the node dump show only the checks of the requested namespace.

use std::io::{self, BufReader};
use std::net::TcpStream;

use serde_json::Value;
use test_support::server::accept_concurrently;

use super::newer::Message;

/// Starts a proxy for the Consul at this port, and returns its address. It runs until the test process exits.
pub(crate) fn proxy(consul: u16) -> String {
    accept_concurrently(move |client| forward(client, consul)).to_string()
}

fn forward(client: TcpStream, consul: u16) -> io::Result<()> {
    let (mut client, mut server) = (BufReader::new(client), BufReader::new(TcpStream::connect(("127.0.0.1", consul))?));
    loop {
        let mut request = Message::read(&mut client)?;
        request.disable_compression();
        let is_team = request.first.contains("ns=team");
        request.first = request.first.replace("ns=team", "").replace("ns=default", "");
        request.write(server.get_mut())?;
        let mut response = Message::read(&mut server)?;
        if let Ok(mut entries) = serde_json::from_slice::<Vec<Value>>(&response.body) {
            let is_visible = |check: &Value| is_team != (check["ServiceID"] == "");
            if request.first.contains("/health/state/") {
                entries.retain(is_visible);
            } else if request.first.contains("/ui/nodes") {
                for node in &mut entries {
                    node["Checks"].as_array_mut().unwrap().retain(is_visible);
                }
            }
            response.body = serde_json::to_vec(&entries).unwrap();
        }
        response.write(client.get_mut())?;
    }
}
