//! The machines on the command line of `config init`.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use quorate_proto::MemberId;
use rustls::pki_types::DnsName;

use super::directory::ADMIN;

/// An agent's ID and the IP address or hostname at which other agents reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) id: String,
    pub(super) host: String,
}

impl Machine {
    /// Returns the IP address, or `None` if the machine has a hostname.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns the host for use in `host:port`, with brackets around an IPv6 address.
    pub(super) fn bracketed_host(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    pub(super) fn with_port(&self, port: u16) -> String {
        format!("{}:{port}", self.bracketed_host())
    }
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, host) = text.split_once('=').ok_or("expected ID=ADDRESS, such as edge-1=10.0.0.1")?;
        MemberId::new(id).map_err(|error| error.to_string())?;
        if id.eq_ignore_ascii_case(ADMIN) || id.starts_with('.') {
            return Err(format!("the ID is used as a directory name, so it cannot be `{ADMIN}` or start with a dot"));
        }
        if host.parse::<SocketAddr>().is_ok() {
            return Err("omit the port; to use ports other than 8558 and 8559, edit the generated files".to_owned());
        }
        let unbracketed = host.strip_circumfix('[', ']').unwrap_or(host);
        let host = match unbracketed.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => ip.to_string(),
            Err(_) if DnsName::try_from(host).is_ok() => host.trim_end_matches('.').to_ascii_lowercase(),
            _ => return Err(format!("{host:?} is not a valid IP address or hostname for a machine")),
        };
        Ok(Self { id: id.to_owned(), host })
    }
}

/// Rejects machines that cannot be in the same cluster, and witnesses that are not in the list.
pub(super) fn check_list(machines: &[Machine], witnesses: &[String]) -> Result<(), String> {
    let network = |ip: IpAddr| (ip.is_ipv4(), ip.is_loopback());
    for (position, machine) in machines.iter().enumerate() {
        for other in &machines[..position] {
            if machine.id == other.id {
                return Err(format!("{} is listed twice: each machine needs a unique ID", machine.id));
            }
            if machine.host == other.host {
                return Err(format!(
                    "{} and {} both have {}: give each its own address",
                    other.id, machine.id, machine.host
                ));
            }
            if machine.ip().zip(other.ip()).is_some_and(|(machine, other)| network(machine) != network(other)) {
                let advice = "use one IP version, and do not mix loopback and other addresses";
                return Err(format!("{} cannot reach {}: {advice}", other.host, machine.host));
            }
        }
    }
    match witnesses.iter().find(|id| !machines.iter().any(|machine| machine.id == **id)) {
        Some(id) => Err(format!("-witness {id} does not match a listed machine: use `-witness ID ID=ADDRESS`")),
        None => Ok(()),
    }
}

/// Rejects machines that cannot bootstrap a cluster. Returns a warning if the cluster would tolerate no failures.
pub(super) fn check_initial_members(machines: &[Machine], witnesses: &[String]) -> Result<Option<String>, String> {
    if 2 * machines.iter().filter(|machine| witnesses.contains(&machine.id)).count() > machines.len() {
        return Err("at most half of the machines can be witnesses: use fewer -witness flags".to_owned());
    }
    let warning = "with fewer than three machines, the loss of one stops all tasks. The third can be a small -witness";
    Ok((machines.len() < 3).then(|| warning.to_owned()))
}
