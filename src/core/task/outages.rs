//! Turns the results of the `target` and `vault` checks into the ends of outages, which make waiting tasks run.
//!
//! Something that flaps is handled at most once per [`MIN_INTERVAL`]. An earlier end is deferred rather than dropped,
//! because it may be the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use super::TaskName;
use crate::health::Outages;

const MIN_INTERVAL: Duration = Duration::from_mins(1);
/// All agents notice the end of an outage within this time of each other.
const NOTICED_WITHIN: Duration = Duration::from_secs(20);
/// A new leader handles the ends that it noticed this long before its term, when there may have been no leader.
const FAILOVER_TIME: Duration = Duration::from_secs(30);

/// What a check could not use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outage {
    /// The device of the target with this name.
    Device(String),
    /// The secrets of this task in Vault.
    Vault(TaskName),
}

/// The member whose checks found an outage, or `None` for this agent.
type Observer = Option<MemberId>;

/// The current and the recently ended outages. Times are on the `Now::mono` clock.
#[derive(Debug, Default)]
pub(super) struct OutageTracker {
    /// When each observer's current outages were first reported.
    ongoing: BTreeMap<Observer, BTreeMap<Outage, Duration>>,
    /// When the outages ended whose tasks have not been resumed yet.
    ended: BTreeMap<(Outage, Observer), Duration>,
    handled_at: BTreeMap<Outage, Duration>,
}

impl OutageTracker {
    /// Records everything that an agent's latest checks could not use. Returns whether an end remains to be handled.
    pub(super) fn record(&mut self, observer: Option<&MemberId>, outages: &Outages, now: Duration) -> bool {
        let devices = outages.targets.iter().cloned().map(Outage::Device);
        let mut previous = self.ongoing.remove(&observer.cloned()).unwrap_or_default();
        let mut current = BTreeMap::new();
        for outage in devices.chain(outages.secrets.iter().cloned().map(Outage::Vault)) {
            self.ended.remove(&(outage.clone(), observer.cloned()));
            let since = previous.remove(&outage).unwrap_or(now);
            current.insert(outage, since);
        }
        for (outage, since) in previous {
            if !self.handled_at.get(&outage).is_some_and(|at| since <= *at && now < *at + NOTICED_WITHIN) {
                self.ended.insert((outage, observer.cloned()), now);
            }
        }
        self.ongoing.extend((!current.is_empty()).then(|| (observer.cloned(), current)));
        !self.ended.is_empty()
    }

    /// Forgets what is outdated for a new leader. Only a leader receives the reports of other members.
    pub(super) fn begin_term(&mut self, now: Duration) {
        self.ongoing.retain(|observer, _| observer.is_none());
        self.ended.retain(|_, ended_at| now < *ended_at + FAILOVER_TIME);
    }

    /// Returns the ended outages whose tasks must be resumed now.
    pub(super) fn take_ended(&mut self, now: Duration) -> BTreeSet<Outage> {
        if self.ended.is_empty() {
            return BTreeSet::new();
        }
        self.handled_at.retain(|_, at| now < *at + MIN_INTERVAL);
        let due = self.ended.extract_if(.., |(outage, _), _| !self.handled_at.contains_key(outage));
        let due = due.map(|((outage, _), _)| outage).collect_set();
        self.handled_at.extend(due.iter().map(|outage| (outage.clone(), now)));
        due
    }

    /// Returns when a deferred end is due.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.ended.keys().filter_map(|(outage, _)| Some(*self.handled_at.get(outage)? + MIN_INTERVAL)).min()
    }
}
