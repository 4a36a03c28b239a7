//! Describes the processes that a run left behind, just before they are terminated.
//!
//! Every read is bounded, because the guardian enforces the deadlines of other runs on the same thread.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};

use crate::message::TerminatedProcess;
use crate::tree::Proc;

/// Maximum number of described processes per run.
const PROCESSES_MAX: usize = 64;
/// Maximum number of descriptors read per process. Daemons open their listeners early.
const DESCRIPTORS_MAX: usize = 256;
/// Maximum number of sockets read per kernel table.
const SOCKETS_MAX: usize = 4096;
/// Maximum number of reported ports per process.
const PORTS_MAX: usize = 4;
/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTENING: &str = "0A";
/// The state of a socket that accepts datagrams from any address in `/proc/net/udp`.
const UDP_UNCONNECTED: &str = "07";

/// Ports such as `tcp/80`, by socket inode.
type Listeners = BTreeMap<u64, String>;

/// The terminated processes of one run.
#[derive(Debug, Default)]
pub(super) struct Terminated {
    /// The PID and start time of every process.
    all: BTreeSet<(i32, u64)>,
    described: Vec<TerminatedProcess>,
    /// The index of a process whose descriptors the guardian may not read, and the machine's listeners at that time. In
    /// a container, this applies to any daemon that changed its user.
    unreadable: Option<(usize, Listeners)>,
}

impl Terminated {
    /// Records processes that are about to be signaled.
    pub(super) fn add<'a>(&mut self, processes: impl Iterator<Item = &'a Proc>, finds_ports: bool) {
        let listeners = LazyCell::new(read_listeners);
        for &Proc { pid, start_time, .. } in processes {
            if !self.all.insert((pid, start_time)) || self.described.len() == PROCESSES_MAX {
                continue;
            }
            let name = fs::read(format!("/proc/{pid}/comm")).unwrap_or_else(|_| b"unknown".to_vec());
            let name = String::from_utf8_lossy(name.trim_ascii_end()).into_owned();
            let mut ports = Vec::new();
            match finds_ports.then(|| read_sockets(pid)) {
                Some(Ok(inodes)) => ports = first_ports(inodes.iter().filter_map(|inode| listeners.get(inode))),
                Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied && has_memory(pid) => {
                    self.unreadable.get_or_insert_with(|| (self.described.len(), listeners.clone()));
                }
                _ => {}
            }
            self.described.push(TerminatedProcess { pid, name, ports });
        }
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.all.len()).unwrap_or(u32::MAX)
    }

    /// Returns the descriptions, once all processes have exited. An unreadable process is assumed to have owned the
    /// listeners that closed with it.
    pub(super) fn finish(mut self) -> Vec<TerminatedProcess> {
        if let Some((index, mut closed)) = self.unreadable {
            let open = read_listeners();
            closed.retain(|inode, _| !open.contains_key(inode));
            self.described[index].ports = first_ports(closed.values());
        }
        self.described
    }
}

fn first_ports<'a>(ports: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut distinct = BTreeSet::new();
    distinct.extend(ports.cloned());
    distinct.into_iter().take(PORTS_MAX).collect()
}

/// Whether a process still has its memory. The kernel also denies access to the descriptors of one that is exiting.
fn has_memory(pid: i32) -> bool {
    fs::read(format!("/proc/{pid}/statm")).is_ok_and(|sizes| !sizes.starts_with(b"0 "))
}

/// Returns the inodes of a process's sockets.
fn read_sockets(pid: i32) -> io::Result<Vec<u64>> {
    let inode = |target: &str| target.strip_circumfix("socket:[", ']')?.parse::<u64>().ok();
    let mut inodes = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))?.take(DESCRIPTORS_MAX) {
        match fs::read_link(entry?.path()) {
            Ok(target) => inodes.extend(target.to_str().and_then(inode)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(inodes)
}

/// Reads the listening sockets of this network namespace.
fn read_listeners() -> Listeners {
    let rows = |table: &str| {
        let lines = File::open(format!("/proc/net/{table}")).into_iter().flat_map(|file| BufReader::new(file).lines());
        lines.map_while(Result::ok).skip(1).take(SOCKETS_MAX)
    };
    let mut listeners = Listeners::new();
    for (tcp, udp) in [("tcp", "udp"), ("tcp6", "udp6")] {
        // The kernel lists the listeners before the connections, of which a load balancer has many.
        listeners.extend(rows(tcp).map_while(|row| parse_listener(&row, "tcp", TCP_LISTENING)));
        listeners.extend(rows(udp).filter_map(|row| parse_listener(&row, "udp", UDP_UNCONNECTED)));
    }
    listeners
}

/// Returns the inode and port in a row of a socket table, if the socket has this state.
fn parse_listener(row: &str, protocol: &str, state: &str) -> Option<(u64, String)> {
    let fields: Vec<&str> = row.split_ascii_whitespace().collect();
    let port = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
    let inode = fields.get(9)?.parse().ok()?;
    (*fields.get(3)? == state).then(|| (inode, format!("{protocol}/{port}")))
}
