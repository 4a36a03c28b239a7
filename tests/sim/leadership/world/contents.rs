//! Simulates large values (blobs) and full disks. A blob is stored before it is proposed, is transferred separately,
//! and is lost if the process exits before the blob is on disk.

use std::net::SocketAddr;

use quorate_proto::message::{Put, Value};
use quorate_proto::{BlobHash, Epoch};

use super::{SimEvent, World, host_of};
use crate::leadership::checkers::hash_of;
use crate::leadership::facts::{self, Fact};
use crate::leadership::node::Input;
use crate::leadership::scenario::MS;

/// A typical blob length.
const LEN: u32 = 100_000;

impl World {
    /// Writes a blob to the local disk before it is proposed.
    pub(super) fn store_blob(&mut self, host: usize, key: String, value: facts::Value) {
        let Some(life) = self.hosts[host].running.as_ref().map(|r| r.life) else { return };
        let delay = self.rng.range(200, self.scenario.fsync * 3);
        self.after(delay, SimEvent::LocalBlobStored { host, life, key, value });
    }

    /// Proposes the stored blob's hash, even if the agent is no longer the leader.
    pub(super) fn propose_stored_blob(&mut self, host: usize, life: u32, key: &str, value: facts::Value) {
        if !self.is_process_alive(host, life) || self.hosts[host].paused || self.detect_full_disk(host) {
            return;
        }
        let hash = hash_of(value);
        self.hosts[host].disk.durable.blobs.insert(hash);
        self.input(host, Input::Blob(hash));
        self.stats.count("large values");
        let put = Put { key: key.to_owned(), value: Some(Value::Blob { hash, len: LEN }) };
        self.write(host, &put, value);
    }

    pub(super) fn fetch(&mut self, host: usize, life: u32, hash: BlobHash, from: SocketAddr) {
        self.stats.count("contents asked for");
        let Some(target) = host_of(from).filter(|t| *t < self.hosts.len()) else { return };
        let [first, _] = self.network.arrivals(host, target, self.real, &mut self.rng);
        if let Some(at) = first {
            self.at(at, SimEvent::BlobRequest { requester: host, life, host: target, hash });
        }
    }

    pub(super) fn handle_blob_request(&mut self, requester: usize, life: u32, host: usize, hash: BlobHash) {
        if self.hosts[host].running.is_none() || self.hosts[host].paused {
            return;
        }
        let found = self.hosts[host].disk.durable.blobs.contains(&hash);
        let [first, _] = self.network.arrivals(host, requester, self.real, &mut self.rng);
        let from = self.hosts[host].addr;
        if let Some(at) = first {
            // Transferring a blob takes longer.
            let transfer_time = if found { self.rng.exponential(30 * MS) } else { 0 };
            self.at(at + transfer_time, SimEvent::BlobResponse { host: requester, life, responder: from, hash, found });
        }
    }

    pub(super) fn handle_blob_response(
        &mut self,
        host: usize,
        life: u32,
        responder: SocketAddr,
        hash: BlobHash,
        found: bool,
    ) {
        if !self.is_process_alive(host, life) {
            return;
        }
        if !found {
            self.stats.count("contents not found");
            return self.input(host, Input::BlobGone(hash, responder));
        }
        let delay = self.rng.range(200, self.scenario.fsync * 3);
        self.after(delay, SimEvent::FetchedBlobStored { host, life, hash });
    }

    /// Makes a received blob durable, unless the process has since crashed.
    pub(super) fn persist_fetched_blob(&mut self, host: usize, life: u32, hash: BlobHash) {
        if !self.is_process_alive(host, life) || self.detect_full_disk(host) {
            return;
        }
        self.stats.count("contents received");
        self.hosts[host].disk.durable.blobs.insert(hash);
        self.input(host, Input::Blob(hash));
    }

    pub(super) fn drop_blob(&mut self, host: usize, hash: BlobHash) {
        self.stats.count("contents dropped");
        self.hosts[host].disk.durable.blobs.remove(&hash);
    }

    /// Reports to the checkers whether an active leader has the blobs that its registers reference.
    pub(super) fn check_blobs(&mut self, host: usize, epoch: Epoch) {
        let node = &self.hosts[host];
        let Some(running) = &node.running else { return };
        let registers = &running.machine.durable().registers;
        let referenced =
            registers.iter().filter_map(|(key, (_, value))| Some((key.clone(), value.as_ref()?.blob()?.0)));
        let referenced: Vec<(String, bool)> =
            referenced.map(|(key, hash)| (key, node.disk.durable.blobs.contains(&hash))).collect();
        for (key, on_disk) in referenced {
            self.check_fact(&Fact::Contents { key: &key, epoch, on_disk });
        }
    }

    /// Whether the disk is full. The process detects this when it tries to write.
    pub(super) fn detect_full_disk(&mut self, host: usize) -> bool {
        let disk = &mut self.hosts[host].disk;
        if disk.full && !std::mem::replace(&mut disk.full_reported, true) {
            self.stats.count("processes with a full disk");
            self.input(host, Input::DiskFull);
        }
        self.hosts[host].disk.full
    }

    /// Frees disk space. Pending writes complete in order, then the process is notified.
    pub(crate) fn free_disk_space(&mut self, host: usize) {
        let disk = &mut self.hosts[host].disk;
        if !std::mem::replace(&mut disk.full, false) {
            return;
        }
        let full_reported = std::mem::replace(&mut disk.full_reported, false);
        let waiting: Vec<_> = disk.pending.iter().map(|(ticket, _)| *ticket).collect();
        let Some(life) = self.hosts[host].running.as_ref().map(|r| r.life) else { return };
        let mut done = self.real.max(self.hosts[host].disk.busy_until);
        for ticket in waiting {
            done += self.rng.range(200, self.scenario.fsync);
            self.at(done, SimEvent::DiskDone { host, life, ticket });
        }
        self.hosts[host].disk.busy_until = done;
        if full_reported {
            self.at(done + 1, SimEvent::SpaceReported { host, life });
        }
    }
}
