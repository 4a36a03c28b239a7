//! The thread that owns the store. Transactions are written in order and acknowledged once on disk. Those that arrive
//! during a write are batched into one fsync. The gossip thread never blocks on this thread.
//!
//! When the disk is full, the core is notified and all writes wait for free space; no message that depends on the
//! pending data is sent. Writes also wait after a failed probe, which has no data to lose. After any other write error
//! the process exits with a clear message, because a promise must never exist only in memory (R6).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::durable::Change;
use quorate_cluster::{DiskFault, Ticket};
use quorate_proto::{Generation, MemberId};
use quorate_report::metrics::Metrics;
use tracing::error;

use super::gossip::command::Command;

/// Free space check interval while the disk is full.
const FULL_CHECK_PERIOD: Duration = Duration::from_millis(500);
/// Free space check interval while idle, so that `/readyz` reports a full disk before a change fails.
const IDLE_CHECK_PERIOD: Duration = Duration::from_secs(3);
/// The disk-full state clears once this many extra bytes are free.
const HYSTERESIS: usize = 2 * 1024 * 1024;

/// Maximum number of transactions per batch.
const BATCH_MAX: usize = 64;

/// Sends jobs to the thread. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Store(mpsc::Sender<Job>);

#[derive(Debug)]
enum Job {
    /// One or more transactions with their tickets.
    Persist(Vec<Ticket>, Vec<Vec<Change>>),
    /// A write that only tests the disk.
    Probe(Ticket),
    RaiseGeneration(Generation),
    AddressBook(Vec<(MemberId, SocketAddr)>),
    JoinAddresses(Vec<String>),
    /// Another component failed to write this many bytes because the disk is full.
    CheckSpace(usize),
}

impl Job {
    fn joins_cluster(&self) -> bool {
        let Self::Persist(_, transactions) = self else { return false };
        transactions.iter().flatten().any(|change| matches!(change, Change::Cluster(_)))
    }
}

impl Store {
    /// Queues a transaction, or a probe if there are no changes. The thread replies with `Command::Persisted` once it is
    /// on disk.
    pub fn persist(&self, ticket: Ticket, changes: Vec<Change>) {
        self.send(if changes.is_empty() { Job::Probe(ticket) } else { Job::Persist(vec![ticket], vec![changes]) });
    }

    /// Queues a write of this agent's new gossip generation number. The thread replies with `Command::GenerationPersisted`.
    pub fn persist_generation(&self, generation: Generation) {
        self.send(Job::RaiseGeneration(generation));
    }

    /// Stores the addresses of the other agents, as a hint for the next start.
    pub fn save_address_book(&self, peers: Vec<(MemberId, SocketAddr)>) {
        self.send(Job::AddressBook(peers));
    }

    /// Stores the `join` and `contacts` with which this agent has joined.
    pub fn save_join_addresses(&self, addresses: Vec<String>) {
        self.send(Job::JoinAddresses(addresses));
    }

    /// Reports that another component failed to write this many bytes. The disk is considered full until they fit.
    pub fn wait_for_space(&self, bytes: usize) {
        self.send(Job::CheckSpace(bytes));
    }

    fn send(&self, job: Job) {
        // The thread runs until the process exits.
        drop(self.0.send(job));
    }
}

/// Starts the thread. `fatal_errors` receives a disk error, after which nothing more is written.
pub fn start(
    mut store: quorate_store::Store,
    commands: tokio::sync::mpsc::Sender<Command>,
    fatal_errors: tokio::sync::mpsc::UnboundedSender<String>,
    metrics: Arc<Metrics>,
) -> std::io::Result<Store> {
    let (sender, jobs) = mpsc::channel();
    let thread_main = move || {
        let mut deferred_job = None;
        while let Some(job) =
            next_job(&jobs, &mut deferred_job, || store.check_free_space(0).is_err_and(|it| it.is_disk_full()))
        {
            let started_at = clock::now().mono;
            if job.joins_cluster() {
                store.record_join(clock::wall().as_millisecond());
            }
            let (is_probe, mut has_fault) = (matches!(job, Job::Probe(_)), false);
            let result = loop {
                let result = match &job {
                    Job::Persist(tickets, transactions) => store
                        .commit_batch(transactions)
                        .map(|()| tickets.iter().copied().map(Command::Persisted).collect::<Vec<_>>()),
                    Job::Probe(ticket) => store.probe().map(|()| vec![Command::Persisted(*ticket)]),
                    Job::RaiseGeneration(generation) => {
                        store.raise_generation(*generation).map(|()| vec![Command::GenerationPersisted(*generation)])
                    }
                    Job::AddressBook(peers) => store.put_address_book(peers).map(|()| Vec::new()),
                    Job::JoinAddresses(addresses) => {
                        store.record_join_addresses(addresses);
                        Ok(Vec::new())
                    }
                    Job::CheckSpace(bytes) => store.check_free_space(*bytes).map(|()| Vec::new()),
                };
                match result {
                    Err(error) if error.is_disk_full() || is_probe => {
                        let fault = if error.is_disk_full() { DiskFault::Full } else { DiskFault::Unwritable };
                        let report = || commands.blocking_send(Command::DiskFault(fault(error.to_string())));
                        if commands.is_closed() || !has_fault && report().is_err() {
                            return;
                        }
                        has_fault = true;
                        // Wait for more space than needed, so that the disk does not fill up again immediately.
                        while store.check_free_space(HYSTERESIS).is_err() {
                            std::thread::sleep(FULL_CHECK_PERIOD);
                            if commands.is_closed() {
                                return;
                            }
                        }
                        std::thread::sleep(FULL_CHECK_PERIOD);
                    }
                    result => break result,
                }
            };
            if has_fault && result.is_ok() && commands.blocking_send(Command::DiskOk).is_err() {
                return;
            }
            match result {
                Ok(responses) => {
                    if !is_probe {
                        metrics.record_store_commit(clock::now().mono.saturating_sub(started_at));
                    }
                    for command in responses {
                        if commands.blocking_send(command).is_err() {
                            return;
                        }
                    }
                }
                Err(error) => {
                    error!(%error, "a write to disk failed: stopping, because this agent must not vote without persisting its vote");
                    drop(fatal_errors.send(format!("failed to write to the data directory: {error}")));
                    return;
                }
            }
        }
    };
    std::thread::Builder::new().name("store".to_owned()).stack_size(1 << 20).spawn(thread_main)?;
    Ok(Store(sender))
}

/// Returns the next job, merging consecutive queued transactions. `deferred_job` holds the job that follows the batch.
fn next_job(jobs: &mpsc::Receiver<Job>, deferred_job: &mut Option<Job>, is_full: impl Fn() -> bool) -> Option<Job> {
    let mut job = match deferred_job.take() {
        Some(job) => job,
        None => loop {
            match jobs.recv_timeout(IDLE_CHECK_PERIOD) {
                Ok(job) => break job,
                Err(RecvTimeoutError::Timeout) if is_full() => break Job::CheckSpace(0),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        },
    };
    if let Job::Persist(tickets, transactions) = &mut job {
        while tickets.len() < BATCH_MAX {
            match jobs.try_recv() {
                Ok(Job::Persist(ticket, changes)) => {
                    tickets.extend(ticket);
                    transactions.extend(changes);
                }
                Ok(other) => {
                    *deferred_job = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
    }
    Some(job)
}

/// Minimum interval between address book writes.
pub const ADDRESS_BOOK_PERIOD: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_noticed_without_a_write() {
        let (_sender, jobs) = mpsc::channel();
        assert!(matches!(next_job(&jobs, &mut None, || true), Some(Job::CheckSpace(0))));
    }

    #[test]
    fn waiting_transactions_are_batched_in_order() {
        let (sender, jobs) = mpsc::channel();
        let store = Store(sender);
        let changes = || vec![Change::Remove { key: "a".to_owned() }];
        for ticket in 1..=3 {
            store.persist(Ticket(ticket), changes());
        }
        store.save_address_book(Vec::new());
        store.persist(Ticket(4), changes());
        drop(store);
        let (mut deferred_job, mut seen) = (None, Vec::new());
        while let Some(job) = next_job(&jobs, &mut deferred_job, || false) {
            seen.push(match job {
                Job::Persist(tickets, transactions) => {
                    assert_eq!(tickets.len(), transactions.len());
                    tickets.iter().map(|ticket| ticket.0).collect()
                }
                _ => Vec::new(),
            });
        }
        assert_eq!(seen, [vec![1, 2, 3], vec![], vec![4]]);
    }
}
