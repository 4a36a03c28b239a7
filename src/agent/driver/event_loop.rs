//! The event loop of an agent. It passes leases to the tasks, runs to the guardian, and results back. The end of the loop
//! is in `shutdown`, requests from outside are in `requests`, and `publish` shows the state to others.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::{Internal, Loop};
use crate::agent::event_log;
use crate::agent::request::Request;
use crate::clock;
use crate::cluster::Event;
use crate::guardian::{self, Datagram, OnDeath};
use crate::peer::gossip::Notice;
use crate::peer::gossip::command::Command;
use crate::peer::gossip::death_notice::{Datagrams, DeathNotice};
use crate::peer::persist::ADDRESS_BOOK_PERIOD;
use crate::run::delegation::DelegationEvent;
use crate::run::runner::RunOutcome;
use crate::source::consul::Update;
use crate::task::{self, RunId};

/// Interval at which a follower compares its files with the leader's.
const FILES_PERIOD: Duration = Duration::from_secs(5);
/// Interval of the check whether Consul can be read again. Answers and errors are handled at once.
const CONSUL_PERIOD: Duration = Duration::from_secs(1);

/// Interval at which the progress of current runs is published.
const PROGRESS_PERIOD: Duration = Duration::from_millis(500);

/// The inputs of the loop.
pub(super) struct Queues {
    pub(super) notices: mpsc::UnboundedReceiver<Notice>,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) finished: mpsc::UnboundedReceiver<(RunId, RunOutcome)>,
    pub(super) internal: mpsc::UnboundedReceiver<Internal>,
    pub(super) signals: Signals,
    pub(super) failed: mpsc::UnboundedReceiver<String>,
    pub(super) guardian: mpsc::Receiver<guardian::Notice>,
    pub(super) death_notice: watch::Receiver<DeathNotice>,
    pub(super) consul: mpsc::UnboundedReceiver<Update>,
    pub(super) delegation: mpsc::UnboundedReceiver<DelegationEvent>,
}

/// The signals of the process: read the configuration again, and stop.
pub(super) struct Signals {
    pub(super) hang_up: mpsc::Receiver<()>,
    pub(super) shutdown: CancellationToken,
}

impl Loop {
    pub(super) async fn run(mut self, mut queues: Queues) -> Result<(), String> {
        let mut address_book = tokio::time::interval(ADDRESS_BOOK_PERIOD);
        let mut files = tokio::time::interval(FILES_PERIOD);
        let mut consul = tokio::time::interval(CONSUL_PERIOD);
        let mut progress = tokio::time::interval(PROGRESS_PERIOD);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Results that wait until a suspended lease is renewed or lost.
        let mut postponed = VecDeque::new();
        self.view_changed();
        loop {
            while !self.leadership.is_suspended()
                && let Some(result) = postponed.pop_front()
            {
                if let Some(fatal) = self.internal_result(result).await {
                    return self.end(Err(fatal)).await;
                }
            }
            self.drain();
            self.close_interrupted().await;
            let wake = self.poll_timeout().saturating_sub(clock::now().mono);
            tokio::select! {
                notice = queues.notices.recv() => match notice {
                    Some(Notice::Left) => return self.end(Ok(())).await,
                    None => return self.end(Err("the gossip thread has ended by itself".to_owned())).await,
                    Some(notice) => {
                        if let Some(fatal) = self.notice(notice).await {
                            return self.end(Err(fatal)).await;
                        }
                    }
                },
                changed = self.cluster.views.changed() => {
                    if changed.is_ok() {
                        self.view_changed();
                    }
                }
                Some((run, carried)) = queues.finished.recv() => self.run_over(run, carried).await,
                Some(result) = queues.internal.recv() => {
                    let needs_lease = matches!(result, Internal::Recovered(_) | Internal::Reloaded(..) | Internal::Tried(_));
                    if needs_lease && self.leadership.is_suspended() {
                        postponed.push_back(result);
                    } else if let Some(fatal) = self.internal_result(result).await {
                        return self.end(Err(fatal)).await;
                    }
                }
                Some(()) = queues.signals.hang_up.recv() => self.begin_reload(None),
                Some(request) = queues.requests.recv() => self.request(request).await,
                failed = queues.failed.recv() => match failed {
                    Some(why) => return self.end(Err(why)).await,
                    // This channel ends with the gossip thread, perhaps before the last notice of that thread arrives.
                    None if self.shutdown.has_said_goodbye() => return self.end(Ok(())).await,
                    None => return self.end(Err("the thread of the store has ended by itself".to_owned())).await,
                },
                notice = queues.guardian.recv() => match notice {
                    Some(notice) => {
                        if let Some(fatal) = self.guardian_notice(notice) {
                            return self.end(Err(fatal)).await;
                        }
                    }
                    None => return self.end(Err("the guardian is gone".to_owned())).await,
                },
                changed = queues.death_notice.changed() => {
                    if changed.is_ok() {
                        let words = queues.death_notice.borrow_and_update().clone();
                        let datagrams = |all: Datagrams| all.into_iter().map(|(to, bytes)| Datagram { to, bytes }).collect();
                        let (lease_ended, release) = (datagrams(words.lease_ended), datagrams(words.release));
                        let on_death = OnDeath { from: self.settings.from, lease_ended, release };
                        self.runs.runner.processes.guardian.on_death(on_death);
                    }
                }
                () = queues.signals.shutdown.cancelled(), if !self.shutdown.is_stopping() => self.begin_stop().await,
                _ = address_book.tick() => self.cluster.remember_addresses(&self.settings.me),
                _ = files.tick() => self.check_files(),
                Some(told) = queues.delegation.recv() => self.handle_delegation_event(told).await,
                Some(update) = queues.consul.recv() => self.handle_consul(update),
                _ = consul.tick(), if self.sources.consul.is_some() => self.check_consul(),
                _ = progress.tick(), if !self.runs.current.is_empty() => self.check_progress(),
                () = tokio::time::sleep(wake) => self.timeout().await,
            }
        }
    }

    /// Handles the result of work outside this loop. Returns a fatal error, if there is one.
    async fn internal_result(&mut self, result: Internal) -> Option<String> {
        match result {
            Internal::Recovered(found) => self.recovered(*found),
            Internal::Unreadable(epoch, why) => return self.cannot_read(epoch, &why).await,
            Internal::Written(reply, outcome) => drop(reply.send(outcome)),
            Internal::Kept(task, is_kept) => self.kept_on_majority(&task, is_kept),
            Internal::RunEnded(ended) => self.run_ended(*ended).await,
            Internal::Adopted(adopting) => self.adopted(adopting),
            Internal::Tried(tried) => {
                self.tried(*tried);
                self.check_lost().await;
                self.check_hand_over().await;
            }
            Internal::Reloaded(loaded, reply) => self.reloaded(loaded, reply),
            Internal::Sequence(Ok(())) => self.begin_stop().await,
            Internal::Sequence(Err(why)) => return Some(why),
        }
        None
    }

    // The core.

    pub(super) async fn notice(&mut self, notice: Notice) -> Option<String> {
        match notice {
            Notice::Led { lease, journal, keyring, released, leaderships } => {
                event_log::log(&Event::LeaseGained(lease));
                // This must come before anything is read or written under this lease.
                self.learn_keys(keyring);
                // The core may have noted runs of an earlier leadership.
                self.cluster.command(Command::ActiveRuns(false)).await;
                self.lead(lease, &journal, &released, &leaderships);
            }
            Notice::Event(Event::HandOver { successor, after_runs: true, .. })
                if let Some(until) = self.keeps_leading(successor.as_ref()) =>
            {
                self.postpone_hand_back(successor, until).await;
            }
            // A single agent that stops has no successor, so this is no reason for a warning.
            Notice::Event(Event::LeaderChanged { leader: None, .. })
                if self.shutdown.is_stopping() && !self.settings.clustered => {}
            Notice::Event(event) => {
                event_log::log(&event);
                match event {
                    Event::LeaseExtended(lease) if !self.leadership.is_released => {
                        let resumes = !self.leadership.has_lease();
                        self.extend(lease);
                        if resumes {
                            self.record_late();
                            self.publish();
                        }
                    }
                    Event::LeaseSuspended { .. } => {
                        self.leadership.set_lease(None);
                        self.publish();
                    }
                    Event::LeaseLost { epoch, why } => {
                        self.lose(&why);
                        self.leadership.lost = Some(epoch);
                        self.check_lost().await;
                    }
                    Event::HandOver { .. } => self.begin_hand_over().await,
                    Event::Released { epoch, by } => self.runs_released(epoch, &by),
                    Event::RunsEnded { id, boot } => self.process_ended(&id, boot),
                    Event::DiskFull { why } => self.disk_is_full(Some(why)),
                    Event::DiskOk => self.disk_is_full(None),
                    Event::Claiming { .. } => self.published.metrics.election(),
                    Event::MemberSuspect { .. } => self.published.metrics.suspicion(),
                    Event::MemberRefuted { .. } => self.published.metrics.refutation(),
                    Event::Fatal { text } => return Some(text),
                    _ => {}
                }
            }
            Notice::Left => {}
        }
        None
    }

    fn disk_is_full(&mut self, why: Option<String>) {
        self.published.disk_full = why;
        self.publish();
    }

    pub(super) fn view_changed(&mut self) {
        if let Some(members) = self.cluster.changed_members() {
            self.tasks.handle_members(members, clock::now(), clock::wall());
        }
        self.publish();
    }

    // Runs.

    /// Carries out what the tasks have decided: starts runs, stores events, writes the log.
    pub(super) fn drain(&mut self) {
        while let Some(output) = self.tasks.poll_output() {
            match output {
                task::Output::Start(mut start) => {
                    self.runs.current.begin(start.run, start.spec.grace);
                    self.settle_interrupted(&start.task);
                    if let Some(executor) = start.executor.take() {
                        self.runs.start_delegated(start, executor);
                    } else if let Some(why) = self.runs.runs_elsewhere(&start.task) {
                        let carried = RunOutcome::not_begun(start.task, why);
                        drop(self.runs.current.finished.send((start.run, carried)));
                    } else {
                        let (runner, run, task) = (self.runs.runner.clone(), start.run, start.task.clone());
                        self.runs.current.wait_for(run, task, async move { runner.carry_out(&start).await });
                    }
                    self.publish_later();
                }
                task::Output::Changed => self.publish_later(),
                task::Output::Served { ticket, task, error } => self.runs.requested.run_ended(ticket, &task, error),
                task::Output::Recorded(task) => self.record(&task),
                task::Output::Log(line) => match line.level {
                    // The run itself has already logged its success and its duration.
                    task::Level::Info if line.run.is_some() => debug!(task = line.task, "{}", line.text),
                    task::Level::Info => info!(task = line.task, "{}", line.text),
                    task::Level::Warn => warn!(task = line.task, "{}", line.text),
                    task::Level::Error => error!(task = line.task, "{}", line.text),
                },
            }
        }
        if self.published.is_outdated {
            self.publish();
        }
        let leases = &self.runs.runner.authority.lent;
        self.runs
            .runner
            .observers
            .traces
            .close(|run| self.runs.current.contains(run) || self.tasks.is_open(run) || leases.holds(run));
    }

    pub(super) fn guardian_notice(&mut self, notice: guardian::Notice) -> Option<String> {
        match &notice {
            guardian::Notice::Ready { cgroups } => info!(cgroups, "the guardian is up"),
            guardian::Notice::Lost { why } => {
                self.runs.runner.processes.exits.clear();
                self.shutdown.guardian_is_lost = true;
                return Some(format!("the guardian is gone ({why}): runs cannot be watched any more"));
            }
            guardian::Notice::Output { run, .. } | guardian::Notice::Exited { run, .. } => {
                let run = run.clone();
                self.runs.runner.processes.exits.handle(&run, notice);
            }
        }
        None
    }

    // Time.

    pub(super) fn poll_timeout(&self) -> Duration {
        let now = clock::now().mono;
        let tasks = self.tasks.poll_timeout().map(|(at, _)| at);
        let shutdown = self.shutdown.check_period(self.leadership.waits_for_writes()).map(|period| now + period);
        let hand_back = self.leadership.hand_back.poll_timeout(now);
        let all = [tasks, self.leadership.stop_runs_at(), hand_back, shutdown, Some(now + Duration::from_mins(1))];
        all.into_iter().flatten().min().unwrap_or(now)
    }

    pub(super) async fn timeout(&mut self) {
        let now = clock::now();
        self.tasks.handle_timeout(now, clock::wall());
        if self.leadership.stop_runs_at().is_some_and(|end| now.mono >= end) {
            self.stop_runs("leadership is handed over");
        }
        self.check_hand_over().await;
        self.check_leave().await;
        self.check_stop().await;
    }
}
