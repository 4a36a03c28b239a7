//! Tracks the processes of the other members from their messages.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::Process;
use quorate_proto::{BootNonce, Instance, MemberId};

use crate::leadership::admission::stale_copies::Directories;

/// The maximum number of tracked members. Membership also bounds this number.
const MEMBERS_MAX: usize = 1_024;
/// The minimum interval between reports that a member sent an implausible number.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// The known process of each other member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Processes {
    pub(crate) directories: Directories,
    /// The newest process of each member that sent a message to this agent.
    pub(crate) latest_boot: BTreeMap<MemberId, BootNonce>,
    /// Other instances that use a voter's ID.
    pub(crate) other_instances: BTreeMap<MemberId, OtherInstance>,
    /// When each member was last reported for sending an implausible number.
    pub(crate) implausible_reported_at: BTreeMap<MemberId, Duration>,
}

/// An agent with a voter's ID but a different instance.
#[derive(Debug, Clone, Hash)]
pub(crate) struct OtherInstance {
    instance: Instance,
    /// When the other instance was first seen.
    since: Duration,
    /// When the voter was last seen, if that was long after `since`.
    voter_last_seen: Option<Duration>,
}

impl Processes {
    /// Whether a newer process is known to have started on this process's data directory.
    pub(crate) fn is_superseded(&self, process: &Process) -> bool {
        self.directories.is_superseded(process)
    }

    /// Records the process that sent a message.
    pub(crate) fn record_sender(&mut self, from: &Process) {
        if self.latest_boot.get(&from.id) != Some(&from.boot) && self.latest_boot.len() < MEMBERS_MAX {
            self.latest_boot.insert(from.id.clone(), from.boot);
        }
    }

    /// Whether no other process of this member has sent a message since.
    pub(crate) fn is_latest(&self, process: &Process) -> bool {
        self.latest_boot.get(&process.id).is_none_or(|boot| *boot == process.boot)
    }

    /// Records a message from the real voter. If another instance has used its ID for at least `overlap_window`, both
    /// are alive.
    pub(crate) fn record_voter(&mut self, id: &MemberId, overlap_window: Duration, now: Duration) {
        if let Some(other_instance) = self.other_instances.get_mut(id)
            && now >= other_instance.since + overlap_window
        {
            other_instance.voter_last_seen = Some(now);
        }
    }

    /// Records a message from an agent that has a voter's ID but a different data directory. Returns whether the voter
    /// is also alive.
    pub(crate) fn record_other_instance(&mut self, from: &Process, overlap_window: Duration, now: Duration) -> bool {
        if let Some(existing) = self.other_instances.get(&from.id).filter(|existing| existing.instance == from.instance)
        {
            // The voter may have lost its disk since, and the other instance may be meant to take its place.
            return existing.voter_last_seen.is_some_and(|last_seen| now < last_seen + overlap_window);
        }
        let other_instance = OtherInstance { instance: from.instance, since: now, voter_last_seen: None };
        self.other_instances.insert(from.id.clone(), other_instance);
        false
    }

    /// Records an implausible number from this member. Returns whether to report it now.
    pub(crate) fn record_implausible_number(&mut self, from: &MemberId, now: Duration) -> bool {
        let recently_reported = self.implausible_reported_at.get(from).is_some_and(|at| now < *at + REPORT_INTERVAL);
        if !recently_reported
            && (self.implausible_reported_at.len() < MEMBERS_MAX || self.implausible_reported_at.contains_key(from))
        {
            self.implausible_reported_at.insert(from.clone(), now);
        }
        !recently_reported
    }
}
