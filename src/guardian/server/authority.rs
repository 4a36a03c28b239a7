//! Tracks under which epoch, and until when, the guardian may start and continue runs. Pure: the time is an argument.

use quorate_cluster::Now;
use quorate_proto::Epoch;

use crate::message::Expiry;

/// The authority granted by the agent's lease, as last reported.
#[derive(Debug, Default)]
pub(super) struct LeaseState {
    latest: Option<(Epoch, Expiry)>,
    /// The highest stopped epoch. No run starts under it or an earlier epoch, even if a delayed message requests one.
    closed_epoch: Option<Epoch>,
    /// Whether the agent has exited or is shutting down.
    is_shut_down: bool,
}

impl LeaseState {
    /// Extends the lease of `epoch` until `expiry`. Never shortens a lease, and ignores older epochs.
    pub(super) fn extend(&mut self, epoch: Epoch, expiry: Expiry) {
        self.latest = Some(match self.latest {
            Some((latest_epoch, current_expiry)) if epoch == latest_epoch => (latest_epoch, current_expiry.max(expiry)),
            Some((latest_epoch, current_expiry)) if epoch < latest_epoch => (latest_epoch, current_expiry),
            Some(_) | None => (epoch, expiry),
        });
    }

    /// Rejects new runs under this epoch or an earlier one.
    pub(super) fn close(&mut self, epoch: Epoch) {
        self.closed_epoch = self.closed_epoch.max(Some(epoch));
    }

    /// Rejects all new runs.
    pub(super) fn shut_down(&mut self) {
        self.is_shut_down = true;
    }

    /// Whether a run may start now under `epoch`.
    pub(super) fn allows(&self, epoch: Epoch, now: Now) -> bool {
        !self.is_shut_down
            && self.closed_epoch < Some(epoch)
            && self.expiry(epoch).is_some_and(|expiry| !expiry.remaining(now).is_zero())
    }

    /// Returns the lease expiry of `epoch`, if it is the latest epoch.
    pub(super) fn expiry(&self, epoch: Epoch) -> Option<Expiry> {
        self.latest.filter(|(latest_epoch, _)| *latest_epoch == epoch).map(|(_, expiry)| expiry)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> Now {
        Now { mono: Duration::from_secs(seconds), boot: Duration::from_secs(seconds) }
    }

    fn until(seconds: u64) -> Expiry {
        Expiry { boot: Duration::from_secs(seconds), mono: Duration::from_secs(seconds) }
    }

    #[test]
    fn runs_are_not_allowed_before_the_first_lease_or_after_expiry() {
        let mut authority = LeaseState::default();
        assert!(!authority.allows(Epoch(1), at(0)));
        authority.extend(Epoch(1), until(5));
        assert!(authority.allows(Epoch(1), at(4)));
        assert!(!authority.allows(Epoch(1), at(5)));
        authority.extend(Epoch(1), until(9));
        assert!(authority.allows(Epoch(1), at(5)), "an extended lease allows again");
    }

    #[test]
    fn the_lease_expires_on_either_the_boot_or_the_monotonic_clock() {
        let mut authority = LeaseState::default();
        authority.extend(Epoch(1), until(5));
        assert!(!authority.allows(Epoch(1), Now { boot: Duration::from_secs(6), ..at(1) }), "suspended meanwhile");
        assert!(!authority.allows(Epoch(1), Now { mono: Duration::from_secs(6), ..at(1) }));
    }

    #[test]
    fn older_epochs_and_earlier_expiries_do_not_change_the_lease() {
        let mut authority = LeaseState::default();
        authority.extend(Epoch(2), until(5));
        authority.extend(Epoch(1), until(50));
        authority.extend(Epoch(2), until(3));
        assert!(!authority.allows(Epoch(1), at(0)));
        assert_eq!(authority.expiry(Epoch(2)), Some(until(5)));
    }

    #[test]
    fn a_closed_epoch_stays_closed_and_the_next_one_is_open() {
        let mut authority = LeaseState::default();
        authority.extend(Epoch(2), until(5));
        authority.close(Epoch(2));
        authority.extend(Epoch(2), until(50));
        assert!(!authority.allows(Epoch(2), at(0)));
        authority.extend(Epoch(3), until(50));
        assert!(authority.allows(Epoch(3), at(0)));
        authority.shut_down();
        assert!(!authority.allows(Epoch(3), at(0)));
    }
}
