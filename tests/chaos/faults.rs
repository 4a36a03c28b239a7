//! The faults, how each is caused, and how it is repaired.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::RngExt;
use rand::rngs::StdRng;

/// One fault, on a bridge with five hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// These hosts are partitioned from the others in both directions.
    Split(Vec<usize>),
    /// These hosts can receive from the others, but not send to them.
    Mute(Vec<usize>),
    /// One host receives nothing from another.
    OneWay { deaf: usize, to: usize },
    /// Every host loses this share of what it receives.
    Loss(u32),
    /// The packets that a host sends wait in the queue of a slow link.
    Delay(usize),
    /// This share of the packets on one link arrives twice.
    Duplicates(usize, u32),
    /// This share of the packets that a host receives is damaged in the middle, with correct checksums.
    Corruption(usize, u32),
    /// SIGSTOP, later SIGCONT.
    Pause(usize),
    /// A host receives no TCP from other agents, while UDP works.
    TcpLost(usize),
    /// A host receives nothing from Consul.
    ConsulLost(usize),
    /// Several agent pauses, each shorter than a lease.
    Stalls(usize),
    /// SIGHUP.
    Reload(usize),
    /// SIGKILL to the agent and its guardian.
    KillWithGuardian(usize),
    /// SIGKILL to the agent.
    Kill(usize),
    /// SIGKILL to everything on the host.
    PowerCut(usize),
    /// SIGTERM.
    Stop(usize),
    /// The file system of the data directory is full.
    FullDisk(usize),
    /// The wall clock of the agent jumps by so many seconds.
    Clock(usize, i64),
}

impl Fault {
    /// Returns the fault type, for the report.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Split(_) => "partition",
            Self::Mute(_) => "partition, one way",
            Self::OneWay { .. } => "link cut, one way",
            Self::Loss(_) => "packet loss",
            Self::Delay(_) => "slow link",
            Self::Duplicates(..) => "duplication",
            Self::Corruption(..) => "corruption",
            Self::Pause(_) => "SIGSTOP",
            Self::TcpLost(_) => "TCP lost",
            Self::ConsulLost(_) => "Consul lost",
            Self::Stalls(_) => "short stalls",
            Self::Reload(_) => "reload",
            Self::KillWithGuardian(_) => "SIGKILL with guardian",
            Self::Kill(_) => "SIGKILL",
            Self::PowerCut(_) => "power cut",
            Self::Stop(_) => "SIGTERM",
            Self::FullDisk(_) => "full disk",
            Self::Clock(..) => "clock jump",
        }
    }

    /// Returns the host that cannot count toward quorum during this fault.
    pub(crate) fn unavailable_host(&self) -> Option<usize> {
        match self {
            Self::Pause(host) | Self::FullDisk(host) => Some(*host),
            _ => self.terminated_host(),
        }
    }

    /// Returns the host whose agent this fault terminates.
    pub(crate) fn terminated_host(&self) -> Option<usize> {
        match self {
            Self::Kill(host) | Self::KillWithGuardian(host) | Self::PowerCut(host) | Self::Stop(host) => Some(*host),
            _ => None,
        }
    }

    /// Returns the host whose agent must be running when this fault starts.
    pub(crate) fn required_host(&self) -> Option<usize> {
        match self {
            Self::Stalls(host) | Self::Reload(host) => Some(*host),
            _ => self.unavailable_host(),
        }
    }

    /// Whether the fault disturbs the network so much that a majority may need any length of time.
    pub(crate) fn degrades_network(&self) -> bool {
        matches!(self, Self::Loss(_) | Self::Delay(_) | Self::Duplicates(..) | Self::Corruption(..) | Self::TcpLost(_))
    }

    /// Returns a random fault. `hosts` is the number of running hosts.
    pub(crate) fn random(rng: &mut StdRng, hosts: usize, clocks: bool) -> Self {
        let host = rng.random_range(0..hosts);
        let other = (host + rng.random_range(1..hosts)) % hosts;
        let side = || -> Vec<usize> { Vec::new() };
        let mut group = side();
        let mask = rng.random_range(1..(1_u32 << hosts) - 1);
        group.extend((0..hosts).filter(|n| mask & (1 << n) != 0));
        match rng.random_range(0..if clocks { 20 } else { 19 }) {
            0 | 1 => Self::Split(group),
            2 => Self::Mute(group),
            3 => Self::OneWay { deaf: host, to: other },
            4 => Self::Loss(rng.random_range(5..30)),
            5 => Self::Delay(host),
            6 => Self::Duplicates(host, rng.random_range(10..60)),
            7 => Self::Corruption(host, rng.random_range(5..30)),
            8 | 9 => Self::Pause(host),
            10 | 11 => Self::Kill(host),
            12 => {
                if rng.random() {
                    Self::PowerCut(host)
                } else {
                    Self::Stop(host)
                }
            }
            13 => Self::FullDisk(host),
            14 => Self::TcpLost(host),
            15 => Self::ConsulLost(host),
            16 => Self::Stalls(host),
            17 => Self::Reload(host),
            18 => Self::KillWithGuardian(host),
            // After a clock was up to three hours ahead, schedules wait for that time, so that no tick comes twice.
            _ if rng.random() => Self::Clock(host, rng.random_range(12_000..100_000)),
            _ => Self::Clock(host, rng.random_range(-100_000..0)),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {self:?}", self.kind())
    }
}

/// Sets the rule for loss and corruption on one host; an empty rule removes it.
pub(crate) fn disturb(namespace: &str, rule: &str) {
    let text =
        format!("table inet disturb {{\n chain in {{\n type filter hook input priority -200;\n {rule}\n }}\n}}\n");
    nft(namespace, &["delete table inet disturb"], true);
    if !rule.is_empty() {
        nft(namespace, &[&text], false);
    }
}

/// Sends copies of some packets that arrive at one switch port to another port.
pub(crate) fn duplicate(switch: &str, port: &str, to: &str, percent: u32) {
    nft(switch, &[&format!("delete table netdev dup{port}")], true);
    if percent > 0 {
        let text = format!(
            "table netdev dup{port} {{\n chain in {{\n type filter hook ingress device \"{port}\" priority 0;\n \
             numgen random mod 100 < {percent} dup to \"{to}\"\n }}\n}}\n"
        );
        nft(switch, &[&text], false);
    }
}

/// Makes the link slow, with a short queue, so that packets wait for each other.
pub(crate) fn set_slow_link(namespace: &str, on: bool) {
    let action = if on { "replace" } else { "del" };
    let mut args = vec!["netns", "exec", namespace, "tc", "qdisc", action, "dev", "eth0", "root"];
    if on {
        args.extend(["tbf", "rate", "400kbit", "burst", "4kb", "latency", "300ms"]);
    }
    let output = Command::new("ip").args(&args).output().expect("run ip");
    assert!(!on || output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn nft(namespace: &str, rules: &[&str], may_fail: bool) {
    let output = Command::new("ip").args(["netns", "exec", namespace, "nft"]).args(rules).output().expect("run nft");
    assert!(may_fail || output.status.success(), "{rules:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A small file system in memory, mounted on a directory.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
}

impl Disk {
    pub(crate) fn mount(dir: &Path) -> Self {
        fs::create_dir_all(dir).expect("make the directory");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", "size=96m", "none"]).arg(dir).output();
        let output = output.expect("run mount");
        assert!(output.status.success(), "mount a tmpfs: {}", String::from_utf8_lossy(&output.stderr));
        Self { dir: dir.to_owned() }
    }

    /// Fills the file system.
    pub(crate) fn fill(&self) {
        let filler = fs::File::create(self.dir.join("filler"));
        let Ok(mut filler) = filler else { return };
        let block = vec![1_u8; 1 << 16];
        while std::io::Write::write_all(&mut filler, &block).is_ok() {}
    }

    pub(crate) fn clear(&self) {
        drop(fs::remove_file(self.dir.join("filler")));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.dir).output());
    }
}
