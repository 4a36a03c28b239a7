//! All timers of membership in one order (rule G2): by time, then by kind as foca requires, then by age.
//!
//! foca must get `SendIndirectProbe` before the `ProbeRandomMember` of the same moment; otherwise it treats its own
//! probe as incomplete. The driver has timers of its own too, at most one of each kind.

use std::collections::BTreeMap;
use std::time::Duration;

use foca::Timer;

use super::peer::Peer;

/// A periodic job of the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MaintenanceTimer {
    /// Announce while alone (G3).
    Rejoin,
    /// Announce to missing members (G4).
    Reseed,
    /// Request more members (G5).
    Burst,
    /// Rejoin with a renewed identity (G7).
    Renew,
    /// Resend the leave (G9).
    Leave,
    /// Notify suspects (G11).
    NotifySuspects,
    /// Check that probing continues (G12).
    ProbeWatchdog,
    /// Prune members that departed long ago.
    Prune,
}

impl MaintenanceTimer {
    fn as_str(self) -> &'static str {
        match self {
            Self::Rejoin => "rejoin",
            Self::Reseed => "reseed",
            Self::Burst => "join burst",
            Self::Renew => "renew",
            Self::Leave => "leave",
            Self::NotifySuspects => "tell suspects",
            Self::ProbeWatchdog => "watch probing",
            Self::Prune => "forget the gone",
        }
    }
}

/// A due timer.
#[derive(Debug)]
pub(super) enum DueTimer {
    Swim(Timer<Peer>),
    Maintenance(MaintenanceTimer),
}

#[derive(Debug)]
struct PendingTimer {
    timer: Timer<Peer>,
    scheduled_at: Duration,
}

/// All deadlines.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// The gossip timer, suspended while there are no updates, so that an idle agent does not wake up every gossip
    /// period.
    suspended_gossip: Option<Timer<Peer>>,
    swim: BTreeMap<(Duration, u8, u64), PendingTimer>,
    maintenance: BTreeMap<MaintenanceTimer, Duration>,
    sequence: u64,
}

impl Timers {
    /// Adds a timer of foca.
    pub(super) fn submit(&mut self, timer: Timer<Peer>, delay: Duration, now: Duration) {
        self.sequence += 1;
        self.swim.insert((now + delay, class(&timer), self.sequence), PendingTimer { timer, scheduled_at: now });
    }

    /// Pauses gossip, and saves its timer until [`Self::resume_gossip`].
    pub(super) fn suspend_gossip(&mut self, gossip: Timer<Peer>) {
        self.suspended_gossip = Some(gossip);
    }

    /// Resumes the suspended gossip timer when there are updates to send.
    pub(super) fn resume_gossip(&mut self, delay: Duration, now: Duration) {
        if let Some(timer) = self.suspended_gossip.take() {
            self.submit(timer, delay, now);
        }
    }

    /// Removes and returns the timer of the indirect probe of this member.
    pub(super) fn take_indirect_probe(&mut self, member: &Peer) -> Option<Timer<Peer>> {
        let is_member_probe = |_: &_, pending: &mut PendingTimer| matches!(&pending.timer, Timer::SendIndirectProbe { probed_id, .. } if probed_id == member);
        self.swim.extract_if(.., is_member_probe).next().map(|(_, pending)| pending.timer)
    }

    /// Sets or replaces the deadline of a job.
    pub(super) fn set(&mut self, timer: MaintenanceTimer, at: Duration) {
        self.maintenance.insert(timer, at);
    }

    pub(super) fn cancel(&mut self, timer: MaintenanceTimer) {
        self.maintenance.remove(&timer);
    }

    pub(super) fn is_set(&self, timer: MaintenanceTimer) -> bool {
        self.maintenance.contains_key(&timer)
    }

    /// Drops every timer of foca, for an instance that is replaced.
    pub(super) fn clear_swim(&mut self) {
        self.suspended_gossip = None;
        self.swim.clear();
    }

    /// Drops everything.
    pub(super) fn clear(&mut self) {
        self.clear_swim();
        self.maintenance.clear();
    }

    /// The next deadline and its reason.
    pub(super) fn next(&self) -> Option<(Duration, &'static str)> {
        let swim = self.swim.first_key_value().map(|((at, ..), pending)| (*at, reason(&pending.timer)));
        let timer = self.maintenance.iter().map(|(timer, at)| (*at, timer.as_str())).min_by_key(|(at, _)| *at);
        match (swim, timer) {
            (Some(swim), Some(timer)) => Some(if timer.0 < swim.0 { timer } else { swim }),
            (swim, timer) => swim.or(timer),
        }
    }

    /// Removes and returns the earliest due timer.
    pub(super) fn pop(&mut self, now: Duration) -> Option<DueTimer> {
        let timer = self.maintenance.iter().map(|(timer, at)| (*at, *timer)).min().filter(|(at, _)| *at <= now);
        let swim = self.swim.first_key_value().map(|((at, ..), _)| *at).filter(|at| *at <= now);
        match (swim, timer) {
            (swim, Some((at, timer))) if swim.is_none_or(|swim| at < swim) => {
                self.maintenance.remove(&timer);
                Some(DueTimer::Maintenance(timer))
            }
            (Some(_), _) => self.swim.pop_first().map(|(_, pending)| DueTimer::Swim(pending.timer)),
            (None, _) => None,
        }
    }

    /// Postpones the probes and suspicions that were pending when this agent stalled, by the duration of the stall.
    /// Responses could not be received during that time.
    pub(super) fn postpone_failure_detection(&mut self, delay: Duration, stalled_at: Duration) {
        let affected_keys: Vec<_> = self
            .swim
            .iter()
            .filter(|((_, class, _), pending)| *class <= SUSPICION_CLASS && pending.scheduled_at <= stalled_at)
            .map(|(key, _)| *key)
            .collect();
        for key in affected_keys {
            if let Some(pending) = self.swim.remove(&key) {
                self.swim.insert((key.0 + delay, key.1, key.2), pending);
            }
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn drop_probes(&mut self) {
        self.swim.retain(|_, pending| !matches!(pending.timer, Timer::ProbeRandomMember(_)));
    }

    #[cfg(test)]
    pub(super) fn suspicions(&self) -> Vec<Duration> {
        self.swim.keys().filter(|(_, class, _)| *class == SUSPICION_CLASS).map(|(at, ..)| *at).collect()
    }
}

/// The highest class of the failure detection timers, which cover probes and suspicion timeouts.
const SUSPICION_CLASS: u8 = 2;

fn class(timer: &Timer<Peer>) -> u8 {
    match timer {
        Timer::SendIndirectProbe { .. } => 0,
        Timer::ProbeRandomMember(_) => 1,
        Timer::ChangeSuspectToDown { .. } => SUSPICION_CLASS,
        Timer::PeriodicAnnounce(_) => 3,
        Timer::PeriodicGossip(_) => 4,
        Timer::RemoveDown(_) => 5,
        Timer::PeriodicAnnounceDown(_) => 6,
    }
}

fn reason(timer: &Timer<Peer>) -> &'static str {
    match timer {
        Timer::SendIndirectProbe { .. } => "indirect probe",
        Timer::ProbeRandomMember(_) => "probe",
        Timer::ChangeSuspectToDown { .. } => "suspicion",
        Timer::PeriodicAnnounce(_) => "announce",
        Timer::PeriodicGossip(_) => "gossip",
        Timer::RemoveDown(_) => "forget",
        Timer::PeriodicAnnounceDown(_) => "announce to the down",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn an_indirect_probe_comes_before_the_probe_of_the_same_moment() {
        let mut timers = Timers::default();
        timers.submit(Timer::ProbeRandomMember(0), ms(20), ms(0));
        timers.submit(Timer::SendIndirectProbe { probed_id: Peer::OtherReceiver, token: 0 }, ms(10), ms(10));
        timers.set(MaintenanceTimer::ProbeWatchdog, ms(20));
        assert_eq!(timers.next(), Some((ms(20), "indirect probe")));
        assert!(timers.pop(ms(19)).is_none());
        assert!(matches!(timers.pop(ms(20)), Some(DueTimer::Swim(Timer::SendIndirectProbe { .. }))));
        assert!(matches!(timers.pop(ms(20)), Some(DueTimer::Swim(Timer::ProbeRandomMember(_)))));
        assert!(matches!(timers.pop(ms(20)), Some(DueTimer::Maintenance(MaintenanceTimer::ProbeWatchdog))));
        assert!(timers.next().is_none());
    }

    #[test]
    fn the_gossip_timer_is_suspended_until_there_are_updates() {
        let mut timers = Timers::default();
        timers.suspend_gossip(Timer::PeriodicGossip(0));
        assert!(timers.next().is_none());
        timers.resume_gossip(ms(10), ms(500));
        timers.resume_gossip(ms(10), ms(505));
        assert_eq!(timers.next(), Some((ms(510), "gossip")));
        assert!(timers.pop(ms(510)).is_some() && timers.pop(ms(600)).is_none());
    }

    #[test]
    fn only_suspicion_timers_set_before_a_stall_are_postponed() {
        let mut timers = Timers::default();
        let suspicion = || Timer::ChangeSuspectToDown { member_id: Peer::OtherReceiver, incarnation: 0, token: 0 };
        timers.submit(suspicion(), ms(100), ms(0));
        timers.submit(Timer::PeriodicGossip(0), ms(100), ms(0));
        timers.submit(suspicion(), ms(100), ms(900));
        timers.postpone_failure_detection(ms(800), ms(100));
        assert_eq!(timers.suspicions(), [ms(900), ms(1000)]);
        assert_eq!(timers.next(), Some((ms(100), "gossip")));
    }
}
