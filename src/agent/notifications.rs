//! Sends notifications from the leader. Each `notify` block has its own async task, so a slow receiver delays neither
//! other blocks nor runs.
//!
//! A notification's ID ([`Notification::id`]) depends on the event, not the sender. Deliveries are replicated
//! (`notified/<block>`), so the next leader sends only the missing ones. A duplicate occurs only if a leader dies
//! between a delivery and that write. Runs that finished before any leader had the block trigger no notifications.

mod history;
mod problems;
mod rejection;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::Lease;
use quorate_cluster::member::MemberState;
use quorate_cluster::view::MemberChange;
use quorate_core::coordinator::{TaskEvent, TaskEventKind};
use quorate_core::health::ProblemKind;
use quorate_core::hold::PushStatus;
use quorate_core::task::report::{RunResult, Status, TaskReport};
use quorate_core::task::{Next, ObstacleKind, RetryPolicy, Trigger};
use quorate_guardian::run_env;
use quorate_peer::replica::Replica;
use quorate_proto::MemberId;
use quorate_report::metrics::Metrics;
use quorate_report::notify::{self, DeliveryError, Kind, Notification, Sender, Subject};
use quorate_report::tasks_snapshot::TasksSnapshot;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use self::history::{DeliveryHistory, PREFIX};
use self::problems::{Change, PendingChanges};
use self::rejection::Rejection;
use super::event_stream::{ClusterEvent, Entry, EventStream};
use super::settings::{Mode, Settings};
use super::snapshot::ClusterSnapshot;

/// Interval of the check for problems in the cluster's health.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of the check for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of events per read.
const BATCH_SIZE: usize = 100;
/// The initial and maximum retry backoff.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(1));
/// Time after which delivery of a notification is abandoned.
const DELIVERY_TIMEOUT: Duration = Duration::from_hours(1);

/// Creates a sender for each `notify` block, or none in one-shot modes. `Err` holds the invalid block's name and the
/// reason.
pub(super) fn senders(settings: &Settings) -> Result<Vec<Sender>, (String, String)> {
    if settings.mode != Mode::Daemon {
        return Ok(Vec::new());
    }
    // Commands get the same environment as tasks with a command.
    let run_environment = &settings.runs.environment;
    let environment =
        run_env(&run_environment.inherited, false, &run_environment.run_env.names, &run_environment.agent_secrets);
    let new_sender = |block: &notify::Settings| {
        Sender::new(block.clone(), environment.clone()).map_err(|error| (block.name.clone(), error.to_string()))
    };
    settings.reporting.notify.iter().map(new_sender).collect()
}

/// Starts one task for each sender.
pub(super) fn start(senders: Vec<Sender>, notifier: impl Fn(Sender) -> Notifier) {
    for sender in senders {
        runtime::spawn(notifier(sender).run());
    }
}

/// Sends the notifications of one `notify` block.
#[derive(Debug, Clone)]
pub(super) struct Notifier {
    pub(super) sender: Sender,
    pub(super) cluster_name: String,
    pub(super) events: Arc<EventStream>,
    pub(super) replica: Replica,
    pub(super) lease: watch::Receiver<Option<Lease>>,
    pub(super) cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    pub(super) tasks: watch::Receiver<Arc<TasksSnapshot>>,
    pub(super) metrics: Arc<Metrics>,
}

impl Notifier {
    /// Sends notifications whenever this agent is the leader, until it stops.
    pub(super) async fn run(mut self) {
        let mut changes = PendingChanges::default();
        loop {
            let lease = *self.lease.borrow();
            if let Some(lease) = lease {
                self.run_term(lease, &mut changes).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            self.next_health_change(&mut changes, &DeliveryHistory::default());
            if matches!(tokio::time::timeout(HEALTH_INTERVAL, self.lease.wait_for(Option::is_some)).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn is_leader(&self, lease: Lease) -> bool {
        self.lease.borrow().is_some_and(|current| current.epoch() == lease.epoch())
    }

    /// Sends notifications during one leadership term.
    async fn run_term(&self, lease: Lease, changes: &mut PendingChanges) {
        let name = self.sender.settings().name.clone();
        let stored = match self.replica.get(&format!("{PREFIX}{name}")).await {
            Ok(stored) => stored,
            Err(error) => {
                return warn!(notify = name, reason = %error, "failed to read the notification delivery history: sending no notifications");
            }
        };
        let is_new_block = stored.is_none();
        let mut delivered = stored.as_deref().and_then(DeliveryHistory::decode).unwrap_or_default();
        if is_new_block {
            // Store an empty history now, so that the next leader sends any notifications that this one misses.
            self.persist(lease, &mut delivered).await;
        }
        // Starts with the first entry of this epoch. The first entries repeat events of the previous epoch.
        let (mut cursor, mut needs_task_resync, mut needs_member_resync) = ((lease.epoch().0, 0), true, true);
        let mut next_health_check = Duration::ZERO;
        while self.is_leader(lease) {
            let Some(batch) =
                self.events.entries_after(Some(cursor), BATCH_SIZE).filter(|batch| batch.epoch == cursor.0)
            else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            cursor.1 = batch.last_number;
            if batch.has_gap {
                warn!(notify = name, "too many events: sending notifications only for each task's latest runs");
            }
            // Runs of the previous epoch come first. Otherwise an old recovery could follow a new failure.
            let is_previous = |entry: &&Entry| is_from_previous_epoch(entry, cursor.0);
            let (replayed_entries, new_entries) =
                batch.entries.split_at(batch.entries.iter().take_while(is_previous).count());
            needs_task_resync |= batch.has_gap;
            needs_member_resync |= batch.has_gap;
            let mut resync_entries = if replayed_entries.len() < BATCH_SIZE && std::mem::take(&mut needs_task_resync) {
                task_entries(&self.tasks.borrow().clone(), |epoch| epoch == cursor.0)
            } else {
                Vec::new()
            };
            // The present state of the members is newer than every event about them.
            if batch.entries.is_empty() && std::mem::take(&mut needs_member_resync) {
                resync_entries.extend(self.current_member_entries());
            }
            for entry in replayed_entries.iter().chain(&resync_entries).chain(new_entries) {
                if !self.send_notification(lease, entry, is_new_block, &mut delivered).await {
                    return;
                }
            }
            // Earlier events about a member come first.
            if batch.entries.len() < BATCH_SIZE && clock::now().mono >= next_health_check {
                next_health_check = clock::now().mono + HEALTH_INTERVAL;
                if let Some(change) = self.next_health_change(changes, &delivered) {
                    self.send_health_change(lease, change, &mut delivered).await;
                }
            }
            if batch.entries.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else if is_new_block {
                // This includes older runs, for which no notification is sent.
                self.persist(lease, &mut delivered).await;
            }
        }
    }

    /// Sends an entry's notification, if any, unless it was already delivered. Returns `false` if leadership was lost
    /// first.
    async fn send_notification(
        &self,
        lease: Lease,
        entry: &Entry,
        is_new_block: bool,
        delivered: &mut DeliveryHistory,
    ) -> bool {
        let Some(mut notification) = self.notification(entry, lease.epoch().0, delivered) else { return true };
        // Member notifications are deduplicated by the last reported state, not by ID.
        if delivered.contains(&notification.id) && !matches!(entry.event, ClusterEvent::Member(_)) {
            return true;
        }
        // The run ended before this block was configured.
        if is_new_block && is_from_previous_epoch(entry, lease.epoch().0) {
            delivered.add(&notification.id);
            return true;
        }
        let is_subscribed = |kind| self.sender.settings().events.contains(&kind);
        let mut covering_kind = covered_by(entry, &self.tasks.borrow()).filter(|kind| is_subscribed(*kind));
        let rejection = Rejection::for_entry(entry, &self.tasks.borrow());
        if let Some(rejection) = rejection {
            let is_reported = delivered.contains(&rejection.id);
            match notification.kind {
                Kind::Failure if !is_reported => notification.text = rejection.text,
                Kind::OutOfSync if !is_reported => {}
                Kind::OutOfSync => covering_kind = Some(Kind::Failure),
                _ => {
                    delivered.add(&notification.id);
                    self.persist(lease, delivered).await;
                    return true;
                }
            }
            delivered.add(&rejection.id);
        }
        if is_subscribed(notification.kind) && covering_kind.is_none() && !self.deliver(lease, &notification).await {
            return false;
        }
        delivered.add(&notification.id);
        if let ClusterEvent::Member(MemberChange { id, state: Some(state), .. }) = &entry.event {
            delivered.set(&down_marker(id), *state == MemberState::Down);
        }
        if let (Kind::Failure | Kind::Recovery, Subject::Task { task, .. }) = (notification.kind, &notification.subject)
        {
            delivered.set(&failing_marker(task), notification.kind == Kind::Failure);
        }
        // After a failure, the recovery notification already reports that the task is healthy.
        if let (Kind::OutOfSync | Kind::InSync, Subject::Task { task, .. }) = (notification.kind, &notification.subject)
            && !(covering_kind == Some(Kind::Failure) && is_subscribed(Kind::Recovery))
        {
            delivered.set(&out_of_sync_marker(task), notification.kind == Kind::OutOfSync);
        }
        self.persist(lease, delivered).await;
        debug!("processed notification {}", notification.id);
        true
    }

    fn next_health_change(&self, changes: &mut PendingChanges, delivered: &DeliveryHistory) -> Option<Change> {
        self.sender.settings().events.get(&Kind::Member)?;
        let cluster = self.cluster.borrow().clone();
        changes.next_due(&cluster.view, &cluster.health, delivered, clock::now().mono)
    }

    async fn send_health_change(&self, lease: Lease, change: Change, delivered: &mut DeliveryHistory) {
        let (Change { marker, is_problem, member, text }, now) = (change, clock::wall());
        let id = format!("member-{marker}-{}", now.as_microsecond());
        let content = (Kind::Member, id, Subject::Member(member.to_string()), text, String::new());
        if self.deliver(lease, &self.address(content, lease.epoch().0, now)).await {
            delivered.set(&marker, is_problem);
            self.persist(lease, delivered).await;
        }
    }

    /// Returns the current member states as entries.
    fn current_member_entries(&self) -> Vec<Entry> {
        let (members, now) = (self.cluster.borrow().view.members.clone(), clock::wall());
        members.iter().map(|it| Entry { number: 0, observed_at: now, event: ClusterEvent::Member(it.into()) }).collect()
    }

    async fn persist(&self, lease: Lease, delivered: &mut DeliveryHistory) {
        let (tasks, cluster) = (self.tasks.borrow().clone(), self.cluster.borrow().clone());
        if tasks.is_leader {
            delivered.prune(|| problems::all_markers(&cluster.view).chain(task_ids(&tasks)).collect());
        }
        let name = &self.sender.settings().name;
        if let Err(error) = self.replica.propose(lease.epoch(), vec![delivered.to_register(name)]).await {
            warn!(notify = name, %error, "failed to record notification delivery: it may be sent again");
        }
    }

    /// Retries a delivery until it succeeds or times out. Returns `false` if leadership was lost first.
    async fn deliver(&self, lease: Lease, notification: &Notification) -> bool {
        let (name, started_at, mut backoff) = (&self.sender.settings().name, clock::now().mono, BACKOFF.0);
        loop {
            let delivery_error = match self.sender.deliver(notification, clock::wall().as_second()).await {
                Ok(()) => {
                    self.metrics.record_notification(name, true);
                    info!(notify = name, notice = notification.id, "notification delivered: {}", notification.text);
                    return true;
                }
                Err(error) => error,
            };
            self.metrics.record_notification(name, false);
            let DeliveryError { reason, is_permanent } = delivery_error;
            if is_permanent {
                warn!(
                    notify = name,
                    notice = notification.id,
                    reason = reason,
                    "dropping notification: the receiver rejected it"
                );
                return true;
            }
            if clock::now().mono.saturating_sub(started_at) >= DELIVERY_TIMEOUT {
                warn!(
                    notify = name,
                    notice = notification.id,
                    reason = reason,
                    "failed to deliver notification; giving up"
                );
                return true;
            }
            warn!(notify = name, notice = notification.id, reason = reason, "failed to deliver notification; retrying");
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF.1);
            if !self.is_leader(lease) {
                return false;
            }
        }
    }

    /// Returns a recovery notification if a task's latest run succeeded but its last notification reported a failure. A
    /// new leader may not replay the first success, and withdrawing a rejected revision may need no run.
    fn missed_recovery(&self, entry: &Entry, delivered: &DeliveryHistory) -> Option<NotificationContent> {
        let ClusterEvent::Task(event) = &entry.event else { return None };
        let task = &event.task;
        let is_successful = |it: &Arc<TaskReport>| it.status == Status::Successful;
        if event.kind == TaskEventKind::InSync
            && delivered.contains(&failing_marker(task))
            && self.tasks.borrow().tasks.get(task).is_some_and(is_successful)
        {
            let id = format!("recovery-{task}-{}", entry.observed_at.as_microsecond());
            let subject = Subject::Task { task: task.to_string(), run: None };
            let text = format!("task {task} recovered");
            return Some((Kind::Recovery, id, subject, text, String::new()));
        }
        let run = event.result().filter(|run| run.result == RunResult::Success)?;
        let is_newest = |it: &Arc<TaskReport>| it.events.first().is_some_and(|it| it.id == run.id);
        if !delivered.contains(&failing_marker(task)) || !self.tasks.borrow().tasks.get(task).is_some_and(is_newest) {
            return None;
        }
        describe_task_event(&TaskEvent {
            task: task.clone(),
            kind: TaskEventKind::Ended { event: run.clone(), follows_failure: true },
        })
    }

    /// Returns this block's notification for an entry, if any.
    fn notification(&self, entry: &Entry, epoch: u64, delivered: &DeliveryHistory) -> Option<Notification> {
        if let ClusterEvent::Member(MemberChange { id, state: Some(MemberState::Down), .. }) = &entry.event {
            let view = &self.cluster.borrow().view;
            if view.member(id).is_some_and(|member| view.is_retired(member)) {
                return None;
            }
        }
        let content = describe(entry, epoch, delivered).or_else(|| self.missed_recovery(entry, delivered))?;
        let (kind, subscribed_kinds) = (content.0, &self.sender.settings().events);
        (subscribed_kinds.contains(&kind) || kind == Kind::OutOfSync && subscribed_kinds.contains(&Kind::InSync))
            .then(|| self.address(content, epoch, entry.observed_at))
    }

    /// Adds the sender and the time to a notification's content.
    fn address(&self, content: NotificationContent, epoch: u64, time: Timestamp) -> Notification {
        let (kind, id, subject, text, detail) = content;
        let (cluster, agent) = (self.cluster_name.clone(), self.cluster.borrow().view.observer.to_string());
        Notification { id, kind, cluster, agent, epoch, timestamp: rfc3339(time), subject, text, detail }
    }
}

/// Returns the current state of the tasks as entries. The previous leader may not have reported it, or some entries
/// were dropped.
fn task_entries(tasks: &TasksSnapshot, includes_epoch: impl Fn(u64) -> bool) -> Vec<Entry> {
    let now = clock::wall();
    let mut events = Vec::new();
    for task in tasks.tasks.iter() {
        events.extend(
            TaskEvent::end_events(task)
                .filter(|end_event| end_event.result().is_some_and(|event| includes_epoch(event.epoch))),
        );
        let kinds = task.drift.clone().map(TaskEventKind::Drift).into_iter();
        let kinds = kinds.chain(task.holds.iter().cloned().map(TaskEventKind::Held));
        let kinds = kinds.chain(tasks.plans.get(&task.name).cloned().map(TaskEventKind::Plan));
        let kinds = kinds.chain([match task.out_of_sync.clone() {
            Some(behind) => {
                let next = task.next.clone().unwrap_or_else(|| Next::wait_for(&behind.reason));
                TaskEventKind::Behind(behind, next)
            }
            None => TaskEventKind::InSync,
        }]);
        events.extend(kinds.map(|kind| TaskEvent { task: task.name.clone(), kind }));
    }
    events
        .into_iter()
        .map(|event| Entry { number: 0, observed_at: now, event: ClusterEvent::Task(Box::new(event)) })
        .collect()
}

/// Returns every ID that a new leader may look up for these tasks, however long ago it was delivered.
fn task_ids(tasks: &TasksSnapshot) -> Vec<String> {
    let mut ids: Vec<_> =
        tasks.tasks.iter().flat_map(|it| [failing_marker(&it.name), out_of_sync_marker(&it.name)]).collect();
    for entry in task_entries(tasks, |_| true) {
        ids.extend(describe(&entry, 0, &DeliveryHistory::default()).map(|(_, id, ..)| id));
        ids.extend(Rejection::for_entry(&entry, tasks).map(|rejection| rejection.id));
    }
    ids
}

fn rfc3339(time: Timestamp) -> String {
    format!("{time:.3}")
}

/// Returns the marker ID that is set while a member was last reported down.
fn down_marker(id: &MemberId) -> String {
    problems::marker(ProblemKind::Down, Some(id))
}

/// Returns the marker ID that is set while a task was last reported failing.
fn failing_marker(task: &str) -> String {
    format!("failing-{task}")
}

/// Returns the marker ID that is set while a task was last reported out of sync.
fn out_of_sync_marker(task: &str) -> String {
    format!("behind-{task}")
}

/// Returns the notification kind that already alerts an operator to this entry's cause, if any.
fn covered_by(entry: &Entry, tasks: &TasksSnapshot) -> Option<Kind> {
    let ClusterEvent::Task(event) = &entry.event else { return None };
    if let TaskEventKind::Ended { event: run, follows_failure: true } = &event.kind {
        let notifies = RetryPolicy::of(tasks.specs.get(&event.task)?).notifies_again(Trigger::parse(&run.trigger)?);
        return (!notifies && run.is_failure()).then_some(Kind::Failure);
    }
    let TaskEventKind::Behind(behind, _) = &event.kind else { return None };
    match behind.reason.kind {
        ObstacleKind::Held => Some(Kind::Hold),
        ObstacleKind::Approval => Some(Kind::Approval),
        ObstacleKind::Failed if behind.needs_attention() => Some(Kind::Failure),
        _ => None,
    }
}

/// Whether the entry reports the result of a run from another epoch.
fn is_from_previous_epoch(entry: &Entry, epoch: u64) -> bool {
    matches!(&entry.event, ClusterEvent::Task(event) if event.result().is_some_and(|run| run.epoch != epoch))
}

/// A notification's kind, ID, subject, summary and details.
type NotificationContent = (Kind, String, Subject, String, String);

/// Returns the notification about an entry, if there is one.
fn describe(entry: &Entry, epoch: u64, delivered: &DeliveryHistory) -> Option<NotificationContent> {
    match &entry.event {
        ClusterEvent::Task(event) if event.kind == TaskEventKind::InSync => {
            delivered.contains(&out_of_sync_marker(&event.task)).then(|| {
                let task = event.task.to_string();
                let (id, text) = (
                    format!("in-sync-{task}-{}", entry.observed_at.as_microsecond()),
                    format!("task {task} is in sync again"),
                );
                (Kind::InSync, id, Subject::Task { task, run: None }, text, String::new())
            })
        }
        ClusterEvent::Task(event) => describe_task_event(event),
        ClusterEvent::LeaderElected { leader, reason } => {
            let text = format!("{leader} became the leader in epoch {epoch}: {reason}");
            Some((Kind::Leader, format!("leader-{epoch}"), Subject::Member(leader.to_string()), text, String::new()))
        }
        ClusterEvent::Member(MemberChange { id, state, gossip_version: (generation, incarnation, bump), .. }) => {
            let is_down = delivered.contains(&down_marker(id));
            let status_text = match state {
                Some(MemberState::Down) if !is_down => "is down",
                Some(MemberState::Alive) if is_down => "is back",
                _ => return None,
            };
            // All leaders create the same ID, and each outage has its own.
            let (state, bump) =
                (state.map_or("", MemberState::as_str), if *bump == 0 { String::new() } else { format!(".{bump}") });
            let key = format!("member-{id}-{state}-{generation}.{incarnation}{bump}");
            Some((Kind::Member, key, Subject::Member(id.to_string()), format!("{id} {status_text}"), String::new()))
        }
    }
}

fn describe_task_event(TaskEvent { task, kind }: &TaskEvent) -> Option<NotificationContent> {
    let task_subject = |run: Option<String>| Subject::Task { task: task.to_string(), run };
    match kind {
        // The result of a drift check is reported as drift.
        TaskEventKind::Ended { event, .. } if event.has_trigger(Trigger::DriftCheck) => None,
        TaskEventKind::Ended { event, follows_failure } => {
            let (id, subject) = (format!("run-{}", event.id), task_subject(Some(event.id.to_string())));
            if event.is_failure() {
                let error = event.error.clone().unwrap_or_default();
                let status_text = if event.result == RunResult::TimedOut { "timed out" } else { "failed" };
                return Some((Kind::Failure, id, subject, format!("task {task} {status_text}"), error));
            }
            let is_recovery = *follows_failure && event.result == RunResult::Success;
            is_recovery.then(|| (Kind::Recovery, id, subject, format!("task {task} recovered"), String::new()))
        }
        TaskEventKind::Plan(plan) if plan.decision.is_none() => {
            let (id, subject) = (format!("plan-{}", plan.id), task_subject(Some(plan.id.to_string())));
            let text =
                format!("task {task}: a plan ({}) needs approval: quorate task approve {task}", plan.summary_text());
            Some((Kind::Approval, id, subject, text, String::new()))
        }
        TaskEventKind::Drift(state) => {
            let drift = state.detected.as_ref()?;
            let id = format!("drift-{task}-{}", drift.since.as_microsecond());
            let subject = task_subject(Some(drift.run.to_string()));
            let resources = drift.resources.iter().flat_map(|it| &it.changes);
            let lines = resources.map(|it| format!("{} {}", it.action.as_str(), it.address));
            let text = [drift.text.clone()].into_iter().chain(lines).collect::<Vec<_>>().join("\n");
            Some((Kind::Drift, id, subject, format!("task {task}: its resources have drifted"), text))
        }
        TaskEventKind::Held(hold) => {
            let reason = hold.reason.as_str();
            let stage = match hold.push_status() {
                Some(PushStatus::Locked) => "-locked",
                Some(PushStatus::Abandoned) => "-abandoned",
                Some(PushStatus::Retrying { .. }) | None => "",
            };
            let id = format!("hold-{task}-{reason}-{}{stage}", hold.since_ms);
            let subject = task_subject(hold.run.map(|run| run.to_string()));
            let status_text = if hold.blocks { "is held" } else { "has a warning" };
            let show = format!("`quorate task show {task}`");
            let advice = match (hold.push_status(), hold.advised_command()) {
                (Some(PushStatus::Retrying { .. }), _) => {
                    "the leader keeps trying to push the state, and then releases the task".to_owned()
                }
                (Some(PushStatus::Abandoned), _) => {
                    format!("the leader gave up pushing the state, so an operator must choose: see {show}")
                }
                (_, Some(command)) => format!("first resolve the cause in {show}, then run: {command}"),
                (_, None) => format!("an operator must choose which state to keep: see {show}"),
            };
            let text = format!("task {task} {status_text} ({reason}): {advice}");
            Some((Kind::Hold, id, subject, text, hold.describe_push().unwrap_or_else(|| hold.summary())))
        }
        TaskEventKind::Behind(behind, next) => {
            let warning = behind.warning.as_ref()?;
            let services = warning.failed_services.iter().copied().reduce(u64::wrapping_add);
            let services = services.map_or_default(|hash| format!("-{hash:x}"));
            let id = format!("behind-{task}-{}-{}{services}", warning.reason, warning.since.time().as_microsecond());
            let format_time = |time: Timestamp| format!("{time:.0}");
            let reason = next.advice_for(&behind.reason);
            let resume_note =
                reason.until().map_or_default(|resumes_at| format!(". It resumes at {}", format_time(resumes_at)));
            let text =
                format!("task {task} has been out of sync since {}: {reason}{resume_note}", format_time(behind.since));
            Some((Kind::OutOfSync, id, task_subject(None), text, String::new()))
        }
        TaskEventKind::InSync
        | TaskEventKind::Started(_)
        | TaskEventKind::Cancelled(_)
        | TaskEventKind::Released(_)
        | TaskEventKind::Plan(_)
        | TaskEventKind::PlanRemoved(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(event: ClusterEvent) -> Entry {
        Entry { number: 1, observed_at: Timestamp::UNIX_EPOCH, event }
    }

    #[test]
    fn a_member_is_reported_as_down_once_and_as_back_only_after_that() {
        let id = MemberId::new("a2").unwrap();
        let mut delivered = DeliveryHistory::default();
        let mut see = |state: MemberState, bump| {
            let member = entry(ClusterEvent::Member(MemberChange {
                id: id.clone(),
                state: Some(state),
                voter: true,
                gossip_version: (1, 0, bump),
            }));
            let found = describe(&member, 7, &delivered);
            if found.is_some() {
                delivered.set(&down_marker(&id), state == MemberState::Down);
            }
            found.map(|(_, id, _, text, _)| (id, text))
        };
        assert_eq!((see(MemberState::Suspect, 0), see(MemberState::Alive, 0)), (None, None), "it was never down");
        let (key, text) = see(MemberState::Down, 0).unwrap();
        assert_eq!((key.as_str(), text.as_str()), ("member-a2-down-1.0", "a2 is down"), "the same from any leader");
        assert_eq!(see(MemberState::Down, 0), None, "the next leader sees it again");
        assert_eq!(see(MemberState::Alive, 0).unwrap().1, "a2 is back");
        assert_eq!(see(MemberState::Alive, 0), None);
        assert_eq!(see(MemberState::Down, 1).unwrap().0, "member-a2-down-1.0.1", "another outage of the same process");
    }
}
