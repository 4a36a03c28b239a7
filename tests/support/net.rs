//! Simulated hosts: network namespaces on one bridge, and faults between them. Needs root, iproute2 and nftables.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// A bridge and its hosts; removed when dropped.
#[derive(Debug)]
pub struct Net {
    prefix: String,
    hosts: usize,
}

/// Whether the server has neither closed a connection nor sent anything on it.
pub fn is_waiting(stream: &std::net::TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let result = stream.peek(&mut [0]);
    stream.set_nonblocking(false).unwrap();
    result.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

impl Net {
    /// Creates `hosts` hosts with the addresses 10.77.0.1, .2, ..
    pub fn new(hosts: usize) -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "partitions are made with network namespaces, which needs root: run this test as root"
        );
        // Created first, so that it is removed when a command below fails.
        let net = Self { prefix: unique_name(), hosts };
        let switch = net.switch();
        run("ip", &["netns", "add", &switch]);
        run("ip", &["-n", &switch, "link", "add", "br0", "type", "bridge"]);
        run("ip", &["-n", &switch, "link", "set", "br0", "up"]);
        for host in 0..hosts {
            let name = net.host(host);
            let (port, addr) = (format!("p{host}"), format!("{}/24", Self::ip(host)));
            run("ip", &["netns", "add", &name]);
            run(
                "ip",
                &["link", "add", "eth0", "netns", &name, "type", "veth", "peer", "name", &port, "netns", &switch],
            );
            run("ip", &["-n", &switch, "link", "set", &port, "master", "br0", "up"]);
            run("ip", &["-n", &name, "addr", "add", &addr, "dev", "eth0"]);
            run("ip", &["-n", &name, "link", "set", "eth0", "up"]);
            run("ip", &["-n", &name, "link", "set", "lo", "up"]);
            let rules = "table inet chaos {\n set cut { type ipv4_addr; }\n chain in {\n\
                         type filter hook input priority -300;\n ip saddr @cut drop\n }\n}";
            nft(&name, rules);
        }
        net
    }

    pub fn host(&self, host: usize) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// The namespaces of all hosts.
    pub fn hosts(&self) -> impl Iterator<Item = String> {
        (0..self.hosts).map(|host| self.host(host))
    }

    pub fn switch(&self) -> String {
        format!("{}-sw", self.prefix)
    }

    pub fn gossip(host: usize) -> SocketAddr {
        SocketAddr::from((Self::ip(host), 8559))
    }

    fn ip(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, u8::try_from(host + 1).expect("a small number"))
    }

    /// From now on `host` receives nothing from `from`.
    pub fn drop_incoming(&self, host: usize, from: usize) {
        nft(&self.host(host), &format!("add element inet chaos cut {{ {} }}", Self::ip(from)));
    }

    /// From now on `host` accepts no control connection from `from`. Its own connections and gossip still work.
    pub fn block_control_connections(&self, host: usize, from: usize) {
        let rule = format!("add rule inet chaos in ip saddr {} tcp dport 8559 drop", Self::ip(from));
        nft(&self.host(host), &rule);
    }

    /// Removes all faults between the hosts.
    pub fn heal(&self) {
        for host in 0..self.hosts {
            nft(&self.host(host), "flush set inet chaos cut");
        }
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for name in self.hosts().chain([self.switch()]) {
            drop(Command::new("ip").args(["netns", "del", &name]).output());
        }
    }
}

/// A namespace with only a loopback: all its ports are free, and all its traffic is ours. Removed when dropped.
#[derive(Debug)]
pub struct LoopbackNamespace(String);

impl LoopbackNamespace {
    pub fn create() -> Self {
        let namespace = Self(format!("{}-lo", unique_name()));
        run("ip", &["netns", "add", &namespace.0]);
        run("ip", &["-n", &namespace.0, "link", "set", "lo", "up"]);
        namespace
    }

    /// Returns the namespace name.
    pub fn name(&self) -> &str {
        &self.0
    }
}

impl Drop for LoopbackNamespace {
    fn drop(&mut self) {
        drop(Command::new("ip").args(["netns", "del", &self.0]).output());
    }
}

fn unique_name() -> String {
    format!("qu{}", &uuid::Uuid::new_v4().simple().to_string()[..8])
}

/// Runs `work` [`inside`] a namespace if one is given, and otherwise here.
pub fn on<T: Send>(namespace: Option<&str>, work: impl FnOnce() -> T + Send) -> T {
    match namespace {
        Some(namespace) => inside(namespace, work),
        None => work(),
    }
}

/// Runs `work` on a thread inside a namespace. A process that it starts stays there.
pub fn inside<T: Send>(namespace: &str, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let file = std::fs::File::open(format!("/run/netns/{namespace}")).expect("open the namespace");
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).expect("enter the namespace");
        work()
    };
    std::thread::scope(|scope| match scope.spawn(enter).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Applies nftables rules in a namespace.
pub fn nft(namespace: &str, rules: &str) {
    run("ip", &["netns", "exec", namespace, "nft", rules]);
}

pub fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output();
    let output = output.unwrap_or_else(|error| panic!("namespaces need {program} (iproute2, nftables): {error}"));
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}
