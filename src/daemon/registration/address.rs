//! Chooses the address at which Consul checks this agent's API.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use quorate_base::http_client::with_default_scheme;
use quorate_config::Settings;
use quorate_source::consul::settings::Registration;

use super::CHECK_ADVICE;

/// Sets the default check's address and the service address if `localhost` would not reach the API.
pub(super) fn set_default_addresses(registration: &mut Registration, settings: &Settings, port: u16, is_tls: bool) {
    let Some(host) = CheckRoute::for_default_check(settings).and_then(|route| route.host()) else { return };
    let scheme = if is_tls { "https" } else { "http" };
    let url_host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.clone() };
    registration.check_address = format!("{scheme}://{url_host}:{port}");
    if registration.address.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        registration.address = host;
    }
}

/// A warning if the configuration alone shows that the default check will not reach this agent.
pub(crate) fn unreachable_check_warning(settings: &Settings) -> Option<String> {
    let reason = CheckRoute::for_default_check(settings)?.problem()?;
    Some(format!(
        "this agent registers a health check on localhost in Consul, which stays critical {reason}. {CHECK_ADVICE}"
    ))
}

/// The addresses that determine whether Consul's health check can reach this agent's API.
struct CheckRoute<'a> {
    consul: &'a str,
    api: IpAddr,
    /// `instance { address }`, or empty.
    instance: &'a str,
}

impl<'a> CheckRoute<'a> {
    /// Returns the route of the default check, or `None` if it is disabled or has an explicit address.
    fn for_default_check(settings: &'a Settings) -> Option<Self> {
        let consul = settings.sources.consul.as_ref()?;
        let registration = consul.registration.as_ref()?;
        let instance = settings.cluster.as_ref().map_or("", |ha| &ha.instance_address);
        let route = Self { consul: &consul.address, api: settings.api.addr.tcp()?.ip(), instance };
        (registration.default_check && registration.check_address.is_empty()).then_some(route)
    }

    /// The host to check. `None` stands for `localhost`, as in CTS.
    fn host(&self) -> Option<String> {
        if self.api.is_unspecified() {
            return (!self.instance.is_empty() && self.remote_consul_reason().is_some())
                .then(|| self.instance.to_owned());
        }
        (self.api != Ipv4Addr::LOCALHOST).then(|| self.api.to_string())
    }

    /// Why the check cannot pass.
    fn problem(&self) -> Option<String> {
        self.remote_consul_reason().filter(|_| self.api.is_loopback() || self.host().is_none())
    }

    /// Returns a reason to append to the health check warning, if Consul is or may be on another machine.
    fn remote_consul_reason(&self) -> Option<String> {
        let url =
            reqwest::Url::parse(&with_default_scheme(self.consul, "http")).ok().filter(|url| url.scheme() != "unix")?;
        let host = url.host_str()?;
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            // Only an address of this machine can be bound. Nothing is sent.
            Ok(ip) if ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok() => None,
            Ok(_) => Some(format!("because Consul at {host} is on another machine")),
            Err(_) if host == "localhost" => None,
            Err(_) => Some(format!("if Consul at {host} is on another machine")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_uses_an_address_that_consul_reaches_or_there_is_a_warning() {
        let local = ["localhost:8500", "https://127.0.0.1:8501", "[::1]:8500", "unix:///run/consul.sock"].as_slice();
        let remote = ["203.0.113.9:8500", "https://consul.example.com"].as_slice();
        for (consuls, api, instance, host, warns) in [
            (local, "127.0.0.1", "", None, false),
            (local, "0.0.0.0", "a.test", None, false),
            (local, "::1", "", Some("::1"), false),
            (local, "192.0.2.1", "", Some("192.0.2.1"), false),
            (remote, "192.0.2.1", "a.test", Some("192.0.2.1"), false),
            (remote, "0.0.0.0", "a.test", Some("a.test"), false),
            (remote, "0.0.0.0", "", None, true),
            (remote, "127.0.0.1", "a.test", None, true),
        ] {
            for consul in consuls {
                let route = CheckRoute { consul, api: api.parse().unwrap(), instance };
                assert_eq!((route.host().as_deref(), route.problem().is_some()), (host, warns), "{consul} {api}");
            }
        }
    }
}
