//! Moves the members' reports between agents. The leader collects and stores them, and the others read its record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::{Lease, View};
use quorate_core::health::{EligibilityReport, HealthRecord};
use quorate_core::records::{DRAINED, HEALTH};
use quorate_peer::replica::Replica;
use quorate_proto::{Epoch, MemberId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::driver::peer_handle::PeerHandle;
use crate::member_health::MemberHealthService;

/// Interval at which the leader polls for reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the other agents read their copy of the record.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps this agent's health record current, and passes the eligibility reports to a leader's coordinator.
pub(super) struct ReportExchange {
    replica: Replica,
    views: watch::Receiver<Arc<View>>,
    lease: watch::Receiver<Option<Lease>>,
    eligibility: mpsc::Sender<BTreeMap<MemberId, EligibilityReport>>,
    record: watch::Sender<Arc<HealthRecord>>,
    /// The stored record as it was last read, and the epoch if this agent was the leader then.
    last_read: (Option<Vec<u8>>, Option<Epoch>),
    write: Option<JoinHandle<()>>,
}

impl ReportExchange {
    pub(super) fn new(
        peer: &PeerHandle,
        eligibility: mpsc::Sender<BTreeMap<MemberId, EligibilityReport>>,
        record: watch::Sender<Arc<HealthRecord>>,
    ) -> Self {
        let (replica, views, lease) = (peer.replica.committed(), peer.views.clone(), peer.lease.subscribe());
        Self { replica, views, lease, eligibility, record, last_read: (None, None), write: None }
    }

    /// Runs until the agent stops. `members` is `None` on a witness.
    pub(super) async fn run(mut self, members: Option<Arc<MemberHealthService>>) {
        let mut round = 0;
        while !self.record.is_closed() {
            let epoch = self.lease.borrow().map(|lease| lease.epoch());
            self.read(epoch).await;
            if let Some((epoch, members)) = epoch.zip(members.as_ref()) {
                let next_round_at = Instant::now() + REPORT_INTERVAL;
                self.collect(members, epoch, round).await;
                round += 1;
                sleep_until(next_round_at).await;
            } else if matches!(timeout(READ_INTERVAL, self.lease.wait_for(Option::is_some)).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// Loads the stored record. A leader does so only once, because its own copy is newer after that.
    async fn read(&mut self, epoch: Option<Epoch>) {
        let stored =
            if self.is_published() { self.replica.get(HEALTH.register.name).await.ok().flatten() } else { None };
        let (previous, previous_epoch) = &self.last_read;
        if epoch != *previous_epoch || epoch.is_none() && stored != *previous {
            self.set_record(stored.as_deref().and_then(|bytes| HEALTH.decode(bytes)).unwrap_or_default());
        }
        self.last_read = (stored, epoch);
    }

    async fn collect(&mut self, members: &MemberHealthService, epoch: Epoch, round: usize) {
        let polled = members.poll(round).await;
        let mut record = HealthRecord::clone(&self.record.borrow());
        let reports = record.add_round(polled, &self.views.borrow());
        // This fails only while the agent stops.
        drop(self.eligibility.send(reports).await);

        let drains = self.replica.values(&[DRAINED.register]).await.ok().filter(|_| members.delegates_runs());
        record.drained = drains.iter().flat_map(|it| DRAINED.scan(it)).map(|(id, _)| id.to_owned()).collect_set();
        let entry = HEALTH.put("", &record);
        self.set_record(record);
        // A stalled write must not delay the eligibility reports. The next round repeats a failed one.
        if self.is_published()
            && entry.value != self.last_read.0
            && self.write.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let replica = self.replica.clone();
            self.write = Some(runtime::spawn(async move { drop(replica.propose(epoch, vec![entry]).await) }));
        }
    }

    fn is_published(&self) -> bool {
        HealthRecord::is_published(&self.views.borrow())
    }

    fn set_record(&self, record: HealthRecord) {
        if **self.record.borrow() != record {
            self.record.send_replace(Arc::new(record));
        }
    }
}
