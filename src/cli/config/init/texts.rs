//! Templates for `config init`: the configuration files and the next steps that it prints.

use std::path::Path;

use quorate_config::{GOSSIP_PORT, HTTP_PORT};
use quorate_core::state::shell_quote;

use super::Changes;
use super::directory::{ADMIN, API_CERTIFICATE, API_KEY, AT_REST_KEY, CLUSTER_CONFIG, ENV, GOSSIP_KEY};
use super::machine::Machine;

/// The directories of the package and of its systemd unit.
const CONFIG_DIR: &str = "/etc/quorate";
const DATA_DIR: &str = "/var/lib/quorate";

/// The part of the configuration that is the same on all machines.
pub(super) fn cluster_config(name: &str, initial_members: &[Machine]) -> String {
    let join: Vec<String> =
        initial_members.iter().map(|machine| format!("\"{}\"", machine.with_port(GOSSIP_PORT))).collect();
    let join = join.join(", ");
    let expect = initial_members.len();
    format!(
        r#"# This file is the same on all machines. Define tasks in separate files in this directory.

high_availability {{
  cluster {{
    name = "{name}"

    gossip {{
      # The machines that bootstrap the cluster. Do not change these two settings when you add a machine.
      join         = [{join}]
      expect       = {expect}
      encrypt_file = "{CONFIG_DIR}/{GOSSIP_KEY}"
    }}

    at_rest {{
      key_file = "{CONFIG_DIR}/{AT_REST_KEY}"
    }}
  }}
}}

tls {{
  cert = "{CONFIG_DIR}/{API_CERTIFICATE}"
  key  = "{CONFIG_DIR}/{API_KEY}"
}}

# Every API client needs a token.
access {{
  default = "deny"
}}
"#
    )
}

/// Renders the machine-specific configuration. A machine with a hostname listens on all interfaces.
pub(super) fn machine_config(machine: &Machine, is_witness: bool, contacts: &[String]) -> String {
    let Machine { id, host } = machine;
    let role = if is_witness { "witness" } else { "agent" };
    let bind_host = if machine.ip().is_some() { machine.bracketed_host() } else { "0.0.0.0".to_owned() };
    let instance = if machine.ip().is_some() {
        String::new()
    } else {
        format!("  instance {{\n    address = \"{host}\"\n  }}\n\n")
    };
    let contacts = if contacts.is_empty() {
        String::new()
    } else {
        format!(
            "\n      # Additional machines to join through, in case those in `join` are gone.\n      contacts = {contacts:?}\n"
        )
    };
    format!(
        r#"# Settings for this machine. Shared settings are in {CLUSTER_CONFIG}.

id          = "{id}"
role        = "{role}"
http_addr   = "{bind_host}:{HTTP_PORT}"
data_dir    = "{DATA_DIR}"
working_dir = "{DATA_DIR}/sync-tasks"

high_availability {{
{instance}  cluster {{
    gossip {{
      bind = "{bind_host}:{GOSSIP_PORT}"
{contacts}    }}
  }}
}}
"#
    )
}

/// Summarizes what was written and lists the commands to run next. Only the commands are indented.
pub(super) fn next_steps(out: &Path, changes: &Changes) -> String {
    let dir = shell_quote(out.to_string_lossy().trim_end_matches('/'));
    let target =
        |machine: &Machine, path| shell_quote(&format!("root@{}:{CONFIG_DIR}/{path}", machine.bracketed_host()));
    let ids = |machines: &[Machine]| machines.iter().map(|machine| machine.id.as_str()).collect::<Vec<_>>().join(", ");
    let mut lines = Vec::new();
    if let Some(first) = changes.added.first() {
        lines.push(format!(
            "Wrote the configuration for {} to {dir}. Keep this directory safe: it contains the keys.\n",
            ids(&changes.added)
        ));
        lines.push(format!(
            "1. Install the package on each machine. Open {GOSSIP_PORT} (UDP and TCP) between them, and {HTTP_PORT} for clients.\n"
        ));
        lines.push("2. Copy the files, and start the agents:".to_owned());
        for machine in &changes.added {
            lines.push(format!("     scp -r {dir}/{}/* {}", machine.id, target(machine, "")));
            lines.push(format!(
                "     ssh root@{} 'chgrp -R quorate {CONFIG_DIR} && chmod -R g+rX {CONFIG_DIR} && systemctl enable --now quorate'",
                machine.host
            ));
        }
        if changes.is_new_cluster {
            lines.push(
                "\n3. Create the first token and check the cluster status. Store $QUORATE_TOKEN safely:".to_owned(),
            );
            lines.push(format!("     . {dir}/{ADMIN}/{ENV}"));
            lines.push(format!(
                "     export QUORATE_TOKEN=$(ssh root@{} quorate token bootstrap -data-dir {DATA_DIR} -leader-wait 2m)",
                first.host
            ));
            lines.push("     quorate status\n".to_owned());
        } else {
            lines.push(
                "\nA new machine also needs the files that you added to the others. It receives deployed \
                 tasks automatically.\n"
                    .to_owned(),
            );
        }
    }
    if !changes.renewed.is_empty() {
        lines.push(format!("Renewed the certificates of {}. Copy them; no restart is needed:", ids(&changes.renewed)));
        for machine in &changes.renewed {
            let source_dir = format!("{dir}/{}", shell_quote(&machine.id));
            lines.push(format!(
                "     scp {source_dir}/{API_CERTIFICATE} {source_dir}/{API_KEY} {}",
                target(machine, "secrets/")
            ));
        }
    }
    if changes.has_new_environment && !changes.is_new_cluster {
        lines.push(format!("Updated the list of agents in {ADMIN}/{ENV}. Source it again:"));
        lines.push(format!("     . {dir}/{ADMIN}/{ENV}"));
    }
    if lines.is_empty() {
        lines.push(format!(
            "Nothing in {dir} has changed. Add a machine with ID=ADDRESS, or renew certificates with -renew."
        ));
    }
    format!("{}\n", lines.join("\n").trim_end())
}
