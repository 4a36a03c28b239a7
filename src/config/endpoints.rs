//! Reads an agent's addresses from configuration files that are meant for another machine and cannot be loaded locally.

use super::diagnostic::Diagnostics;
use super::raw::RawRoot;
use super::read::{Read as _, Spanned};
use super::resolve::address;
use super::span::{Format, SourceFile};
use super::{GOSSIP_PORT, HTTP_PORT, hcl1};

/// Where an agent is reached. All addresses are `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    /// The gossip address, if known.
    pub gossip: Option<String>,
    /// The API address, if known.
    pub api: Option<String>,
    /// The seeds in `join`.
    pub seeds: Vec<String>,
    /// Whether the agent's role is `witness`.
    pub is_witness: bool,
}

impl Endpoints {
    /// Merges HCL sources in order, ignoring errors. `host` is the fallback for listeners that specify no host.
    pub fn read(texts: &[&str], host: Option<&str>) -> Self {
        let mut raw = RawRoot::default();
        for object in texts.iter().flat_map(|text| hcl1::parse(&SourceFile::new("", *text, Format::Hcl))) {
            raw.merge_from(RawRoot::from_object(&object, "", &mut Diagnostics::default()));
        }
        let ha = value(raw.high_availability).unwrap_or_default();
        let gossip = value(ha.cluster).and_then(|cluster| value(cluster.gossip)).unwrap_or_default();
        let instance = value(ha.instance).and_then(|instance| value(instance.address));
        let (bind, http_addr, host) = (value(gossip.bind), value(raw.http_addr), host.map(str::to_owned));
        let gossip_port = port(bind.as_deref()).unwrap_or(GOSSIP_PORT);
        let api_port = port(http_addr.as_deref()).or(value(raw.port)).unwrap_or(HTTP_PORT);
        let seeds = value(gossip.join).unwrap_or_default();
        Self {
            gossip: first_usable(&[value(gossip.advertise), bind, instance.clone(), host.clone()], gossip_port),
            api: first_usable(&[instance, http_addr, host], api_port),
            seeds: seeds.iter().flat_map(|seed| address::seed(&seed.value, GOSSIP_PORT)).collect(),
            is_witness: value(raw.role).is_some_and(|role| role.eq_ignore_ascii_case("witness")),
        }
    }
}

fn value<T>(raw: Option<Spanned<T>>) -> Option<T> {
    raw.map(|raw| raw.value)
}

fn port(listener: Option<&str>) -> Option<u16> {
    address::split(listener?).ok()?.1
}

/// Returns the first valid address that is not a wildcard, as `host:port`.
fn first_usable(addresses: &[Option<String>], port: u16) -> Option<String> {
    addresses.iter().flatten().find_map(|text| address::seed(text, port).ok())
}
