//! Simulated hosts: network namespaces on one bridge, with packet loss and cuts. Needs root, iproute2 and nftables.
//!
//! Packets are dropped at the network device of a host, below IP, so the agent sees no error, as with a real cable. The
//! packets have no delay, because netem is not available.

use std::process::{Command, Stdio};

use test_support::net::{Net, nft};

/// Hosts with the addresses 10.77.0.1, .2, .. and their link faults. Removed on drop.
#[derive(Debug)]
pub(crate) struct FaultyNetwork(Net);

impl FaultyNetwork {
    pub(crate) fn new(hosts: usize) -> Self {
        let net = Net::new(hosts);
        let rules = "table netdev bench {\n chain in { type filter hook ingress device \"eth0\" priority 0; }\n\
                     chain out { type filter hook egress device \"eth0\" priority 0; }\n}";
        net.hosts().for_each(|host| nft(&host, rules));
        Self(net)
    }

    /// The namespace of a host.
    pub(crate) fn host(&self, host: usize) -> String {
        self.0.host(host)
    }

    /// Cuts the network of a host.
    pub(crate) fn cut(&self, host: usize) {
        nft(&self.host(host), "add rule netdev bench in drop\nadd rule netdev bench out drop");
    }

    /// Undoes [`Self::cut`].
    pub(crate) fn heal(&self, host: usize) {
        nft(&self.host(host), "flush chain netdev bench in\nflush chain netdev bench out");
    }

    /// Every host loses this share of the UDP and TCP packets that are sent to it.
    pub(crate) fn set_packet_loss(&self, percent: u32) {
        let rule =
            format!("add rule netdev bench in ip protocol {{ udp, tcp }} numgen random mod 100 < {percent} drop");
        self.0.hosts().filter(|_| percent > 0).for_each(|host| nft(&host, &rule));
    }
}

/// The missing prerequisites of simulated hosts, in one line, or `None`.
pub(crate) fn missing_prerequisites() -> Option<String> {
    if !is_root() {
        return Some("network namespaces need root: run it as root".to_owned());
    }
    let tools = [("ip", "iproute2"), ("nft", "nftables")];
    let missing: Vec<_> = tools.iter().filter(|(program, _)| !is_installed(program)).collect();
    let names = |pick: fn(&(&'static str, &'static str)) -> &'static str| {
        missing.iter().map(|tool| pick(tool)).collect::<Vec<_>>()
    };
    (!missing.is_empty()).then(|| {
        format!("{} not found: apt-get install {}", names(|tool| tool.0).join(" and "), names(|tool| tool.1).join(" "))
    })
}

/// Whether a program is on the PATH.
fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").stdin(Stdio::null()).output().is_ok()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
