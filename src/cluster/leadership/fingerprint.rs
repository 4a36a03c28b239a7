//! Clones and hashes the state machine for the model checker (`tests/model`). Requires the `testing` feature.
//!
//! Two machines with the same fingerprint behave identically, because it includes every field that affects a decision.
//! It excludes fields that are informational, always empty between inputs, or only compared for equality.

use std::hash::{Hash, Hasher};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::election::known_leader::KnownLeader;
use super::election::release::Releases;
use super::election::succession::Succession;
use super::node::Node;
use super::node::disk::Disk;
use super::node::outputs::Outputs;
use super::node::processes::Processes;

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            me,
            acceptor,
            disk,
            blobs,
            peers,
            assessment,
            processes,
            is_solo,
            outputs,
            // The same in every machine of a model.
            voting: _,
            timing: _,
            rules: _,
            version: _,
            // For events; no decision of this machine reads them.
            past_leaders: _,
        } = self;
        (me, acceptor, disk, blobs, peers, assessment, processes, is_solo, outputs).hash(state);
    }
}

impl Clone for Succession {
    /// The copy starts with the same random seed, so that every branch of the model has the same jitter.
    fn clone(&self) -> Self {
        Self {
            withdrawn: self.withdrawn.clone(),
            designated_successor: self.designated_successor.clone(),
            deferred_epoch: self.deferred_epoch,
            backoff_until: self.backoff_until,
            last_failure: self.last_failure.clone(),
            rng: StdRng::from_seed([0; 32]),
            leaderless_since: self.leaderless_since,
            retired: self.retired,
            is_removed: self.is_removed,
        }
    }
}

impl Hash for Succession {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            withdrawn,
            designated_successor,
            deferred_epoch,
            backoff_until,
            leaderless_since,
            retired,
            is_removed,
            // Every copy starts with the same seed.
            rng: _,
            // Informational; affects no decision.
            last_failure: _,
        } = self;
        (withdrawn, designated_successor, deferred_epoch, backoff_until, leaderless_since, retired, is_removed)
            .hash(state);
    }
}

impl Hash for KnownLeader {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            id,
            // For events; no decision of this machine reads it.
            lease_ended_at: _,
        } = self;
        id.hash(state);
    }
}

impl Hash for Outputs {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            has_fatal_error,
            last_round,
            // Empty: the driver takes all outputs after each input.
            queue: _,
            // These numbers are only compared with each other.
            next_write: _,
            // Informational; these affect no decision.
            alarms: _,
            alarm_expiry: _,
        } = self;
        (has_fatal_error, last_round).hash(state);
    }
}

impl Hash for Processes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            other_instances,
            // The models leave `Rule::RejectStaleCopies` out, so nothing reads this field.
            directories: _,
            // For events; no decision of this machine reads them.
            latest_boot: _,
            implausible_reported_at: _,
        } = self;
        other_instances.hash(state);
    }
}

impl Hash for Releases {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            released_epochs,
            last_received,
            pending,
            lost_epoch,
            // Informational.
            last_release: _,
            is_planned: _,
        } = self;
        (released_epochs, last_received, pending, lost_epoch).hash(state);
    }
}

impl Hash for Disk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            fault,
            pending_writes,
            busy_until,
            // These affect decisions only through the two methods below. The models do not probe disks.
            progress_at: _,
            latency: _,
            // The models leave `Rule::RejectStaleCopies` out, so nothing reads this field.
            commits: _,
            // These numbers are only compared with each other. The order of the waiting writes is in `pending_writes`.
            next_ticket: _,
        } = self;
        (fault, busy_until, self.stalled_since(), self.write_allowance(), pending_writes.len()).hash(state);
        for write in pending_writes.values() {
            write.hash(state);
        }
    }
}
