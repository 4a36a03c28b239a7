//! A Consul server that the agent under test reaches directly or through the `newer` proxy.

use std::ops::{Deref, DerefMut};

use quorate::source::consul::Settings;
use serde_json::{Value, json};
use test_support::{Consul, until};

use super::newer::Newer;

/// The management token of a server with ACLs.
pub(crate) const ROOT: &str = "root";

/// Derefs to the [`Consul`].
pub(crate) struct WatchedConsul {
    server: Consul,
    /// With `CONSUL_AS_NEWER=1`, the agent under test talks to this.
    newer: Option<Newer>,
}

impl Deref for WatchedConsul {
    type Target = Consul;
    fn deref(&self) -> &Consul {
        &self.server
    }
}

impl DerefMut for WatchedConsul {
    fn deref_mut(&mut self) -> &mut Consul {
        &mut self.server
    }
}

impl WatchedConsul {
    pub(crate) fn start() -> Self {
        Self::with_connections(200)
    }

    /// Accepts only this many connections from one address.
    pub(crate) fn with_connections(connections: usize) -> Self {
        Self::with(&json!({"limits": {"http_max_conns_per_client": connections}}))
    }

    /// Starts a server with a default-deny policy that blocks the endpoints with these prefixes.
    pub(crate) fn with_acls(blocked: &[&str]) -> Self {
        let acl = json!({"enabled": true, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}});
        Self::with(&json!({"primary_datacenter": "dc1", "acl": acl, "http_config": {"block_endpoints": blocked}}))
    }

    pub(crate) fn with(more: &Value) -> Self {
        let server = Consul::on_disk(more, Some(ROOT));
        let newer = std::env::var_os("CONSUL_AS_NEWER").map(|_| Newer::before(server.port()));
        Self { server, newer }
    }

    /// Switches the agent under test to the responses of a newer Consul.
    pub(crate) fn as_newer(&mut self) {
        self.newer.get_or_insert_with(|| Newer::before(self.server.port()));
    }

    /// The port for the agent under test.
    pub(crate) fn watched_port(&self) -> u16 {
        self.newer.as_ref().map_or(self.server.port(), |newer| newer.port)
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings { address: format!("127.0.0.1:{}", self.watched_port()), ..Settings::default() }
    }

    /// Registers an instance on its own node, with the given health status.
    pub(crate) fn register_node(&self, node: &str, name: &str, status: &str) {
        let check = json!({"Node": node, "CheckID": format!("{name}-check"), "ServiceID": name, "Status": status});
        let service = json!({"ID": name, "Service": name, "Port": 80});
        self.put("catalog/register", &json!({"Node": node, "Address": "10.0.0.1", "Service": service, "Check": check}));
    }

    pub(crate) fn deregister_node(&self, node: &str) {
        // Consul's connection limit can reject this connection too.
        until("Consul accepts a connection", || {
            self.send("PUT", "catalog/deregister", Some(json!({"Node": node}).to_string())).is_some()
        });
    }
}
