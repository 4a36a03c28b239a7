//! Decides when an inventory is polled, and which results reach the tasks. Pure: time is an argument.
//!
//! - A query only gets results from polls that started while it was watched, so a new leader polls before it runs
//!   tasks.
//! - A failure never changes a result. A query that cannot be compiled has a fault and gets no result.
//! - An empty result, or one in which a service lost all its instances, is accepted once a second poll confirms it.
//!   The same applies if only failing instances remain.
//! - A watch delivers changes between polls, but never confirms a loss. When it fails, the next poll runs early.
//! - The server's `Retry-After` postpones the next poll.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Data, Instance, InventoryQuery, QueryFault, ResponseInfo, duration};

use super::lister::{Failure, InstanceList};
use super::selection::{Selection, ServiceIndex};
use super::settings::{Kind, Settings};
use crate::confirming::ConfirmingQueries;
use crate::{SETTLE_DELAY, UNSTABLE_SETTLE_DELAY, UNSTABLE_WINDOW};

/// Maximum retry delay after a failure.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// For a source that can be watched, the retry delay is this multiple of the failed poll's duration, within the bounds
/// below.
const RECONNECT_FACTOR: u32 = 10;
const RECONNECT_MIN: Duration = Duration::from_secs(1);
const RECONNECT_MAX: Duration = Duration::from_secs(5);
/// The backoff after a failed watch. Doubles while watches fail within `WATCH_STABLE_AFTER`.
const WATCH_BACKOFF: Duration = Duration::from_millis(250);
const WATCH_STABLE_AFTER: Duration = Duration::from_secs(5);
/// A follower polls once for this many polls of the leader, within these bounds, and never more often than the leader.
const PROBE_FACTOR: u32 = 10;
const PROBE_MIN: Duration = Duration::from_secs(30);
const PROBE_MAX: Duration = Duration::from_mins(5);
/// How often a follower checks whether its poll is due.
const PROBE_DELAY: Duration = Duration::from_secs(5);

/// The queries whose results changed, with the new results.
pub(super) type ChangedResults = Vec<(InventoryQuery, Arc<Data>, ResponseInfo)>;

/// The settings that decide when to poll.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Schedule {
    interval: Duration,
    can_watch: bool,
}

impl Schedule {
    pub(super) fn from_settings(settings: &Settings) -> Self {
        Self { interval: settings.every, can_watch: matches!(settings.kind, Kind::Nomad(_) | Kind::Kubernetes(_)) }
    }
}

/// An inventory's polling state, and the results published for each query.
#[derive(Debug, Default)]
pub(super) struct PollState {
    schedule: Schedule,
    /// When the settings last changed.
    configured_at: Duration,
    queries: BTreeMap<InventoryQuery, PolledQuery>,
    /// The services of the last runs, for queries that are not watched yet.
    baselines: BTreeMap<InventoryQuery, BTreeSet<String>>,
    /// The last valid list.
    list: Arc<InstanceList>,
    last_poll: Option<Poll>,
    /// The end of the last poll that failed.
    failed_at: Option<Duration>,
    /// The last outage's fault, and the time by which the leader must also have detected the recovery.
    recovery: Option<(QueryFault, Duration)>,
    watch_failure: Option<WatchFailure>,
    /// When the last `Retry-After` delay ends.
    retry_at: Duration,
    confirming: ConfirmingQueries<InventoryQuery>,
}

/// The last failed watch. Retained until another watch lasts from one poll to the next or delivers a change.
#[derive(Debug)]
struct WatchFailure {
    fault: QueryFault,
    failed_at: Duration,
    /// The time until the next poll.
    backoff: Duration,
}

#[derive(Debug)]
struct Poll {
    started_at: Duration,
    finished_at: Duration,
    /// The error, and when the consecutive failures started.
    failure: Option<(Failure, Duration)>,
}

impl Poll {
    fn duration(&self) -> Duration {
        self.finished_at.saturating_sub(self.started_at)
    }
}

/// A watched query.
#[derive(Debug)]
struct PolledQuery {
    selection: Result<Selection, QueryFault>,
    watched_since: Duration,
    published: Option<Arc<Data>>,
    /// The start of the last poll whose result was accepted.
    current_at: Duration,
    /// The services that had selected instances in the last result, or else in the last runs.
    services: BTreeSet<String>,
    pending_loss: Option<PendingLoss>,
}

/// A loss of instances that a second poll must confirm.
#[derive(Debug, Clone, Copy)]
struct PendingLoss {
    confirm_at: Duration,
    is_total: bool,
}

impl PollState {
    pub(super) fn new(schedule: Schedule) -> Self {
        Self { schedule, ..Self::default() }
    }

    pub(super) fn configure(&mut self, schedule: Schedule, now: Duration) {
        self.schedule = schedule;
        self.configured_at = now;
        self.retry_at = Duration::ZERO;
        self.recovery = None;
        self.watch_failure = None;
    }

    pub(super) fn set_baseline(&mut self, query: InventoryQuery, services: BTreeSet<String>) {
        self.baselines.insert(query, services);
    }

    pub(super) fn set_queries(&mut self, queries: &BTreeSet<InventoryQuery>, now: Duration) {
        self.queries.retain(|query, _| queries.contains(query));
        for query in queries {
            let services = self.baselines.remove(query).unwrap_or_default();
            self.queries.entry(query.clone()).or_insert_with(|| PolledQuery {
                selection: Selection::new(query),
                watched_since: now,
                published: None,
                current_at: Duration::ZERO,
                services,
                pending_loss: None,
            });
        }
    }

    /// Whether a query is watched.
    pub(super) fn is_watched(&self) -> bool {
        !self.queries.is_empty()
    }

    /// The failure that a poll must repeat, without a request, until the server's `Retry-After` delay ends.
    pub(super) fn throttled_failure(&self, now: Duration) -> Option<Failure> {
        let failure = self.failure().filter(|_| now < self.retry_at)?;
        Some(Failure { retry_after: None, ..failure.clone() })
    }

    /// Handles a failed poll.
    pub(super) fn handle_failure(&mut self, failure: Failure, started_at: Duration, now: Duration) {
        // A poll that started before a reload may have queried another server.
        if let Some(delay) = failure.retry_after.filter(|_| started_at >= self.configured_at) {
            self.retry_at = now + delay;
        }
        let failing_since = self
            .last_poll
            .take()
            .and_then(|last_poll| last_poll.failure)
            .map_or(now, |(_, failing_since)| failing_since);
        self.last_poll = Some(Poll { started_at, finished_at: now, failure: Some((failure, failing_since)) });
        self.failed_at = Some(now);
        self.watch_failure = None;
        self.queries.values_mut().for_each(|query_state| query_state.pending_loss = None);
    }

    /// Handles a successful poll.
    pub(super) fn handle_success(&mut self, list: InstanceList, started_at: Duration, now: Duration) -> ChangedResults {
        if self.rewatch_due().is_none() {
            self.watch_failure = None;
        }
        if let Some(last_poll) = self.last_poll.as_ref().filter(|last_poll| last_poll.started_at >= self.configured_at)
            && let Some((failure, _)) = &last_poll.failure
        {
            let fault = failure.fault.prefixed("recovering from an outage");
            self.recovery = Some((fault, now + last_poll.duration() + self.retry_delay(last_poll)));
        }
        self.last_poll = Some(Poll { started_at, finished_at: now, failure: None });
        self.publish(list, started_at, now)
    }

    /// Handles a list from the watch of the last poll.
    pub(super) fn handle_change(&mut self, list: InstanceList, now: Duration) -> ChangedResults {
        self.watch_failure = None;
        let started_at = self.last_poll.as_ref().map_or_default(|last_poll| last_poll.started_at);
        self.publish(list, started_at, now)
    }

    /// Handles a failed watch. The next poll shows whether the source failed too.
    pub(super) fn handle_watch_failure(&mut self, failure: Failure, now: Duration) {
        if let Some(delay) = failure.retry_after {
            self.retry_at = now + delay;
        }
        let was_stable =
            self.last_poll.as_ref().is_some_and(|last_poll| now >= last_poll.finished_at + WATCH_STABLE_AFTER);
        let backoff = match &self.watch_failure {
            Some(previous) if !was_stable => previous.backoff.saturating_mul(2),
            _ => WATCH_BACKOFF,
        };
        self.watch_failure = Some(WatchFailure { fault: failure.fault, failed_at: now, backoff });
    }

    /// Returns the time of the next poll after a watch failure, or `None` if the watch has not failed.
    fn rewatch_due(&self) -> Option<Duration> {
        let failure = self.watch_failure.as_ref()?;
        (failure.failed_at >= self.last_poll.as_ref()?.finished_at)
            .then(|| failure.failed_at.saturating_add(failure.backoff).max(self.retry_at))
    }

    fn publish(&mut self, list: InstanceList, started_at: Duration, now: Duration) -> ChangedResults {
        self.list = Arc::new(list);
        let services = ServiceIndex::new(&self.list.instances);
        let is_unstable =
            self.failed_at.is_some_and(|failed_at| now.saturating_sub(failed_at) < UNSTABLE_WINDOW + RETRY_MAX);
        let confirm_at = now + if is_unstable { UNSTABLE_SETTLE_DELAY } else { SETTLE_DELAY };
        let queries = self.queries.iter_mut().filter(|(_, query_state)| query_state.watched_since <= started_at);
        queries
            .filter_map(|(query, query_state)| {
                let selection = query_state.selection.as_ref().ok()?;
                let instances = selection.select_with_failing(&services, &self.list.never_failing);
                let follows_gap = query_state.current_at < self.configured_at.max(self.failed_at.unwrap_or_default());
                let data = query_state.accept(instances, started_at, confirm_at)?;
                Some((query.clone(), data, ResponseInfo { follows_gap, ..ResponseInfo::default() }))
            })
            .collect()
    }

    /// Returns the queries that have started or stopped confirming a loss since the last call.
    pub(super) fn take_confirming_changes(&mut self) -> Vec<(InventoryQuery, bool)> {
        let confirming = self.queries.iter().filter(|(_, query_state)| query_state.pending_loss.is_some());
        self.confirming.update(confirming.map(|(query, _)| query))
    }

    /// When the watched queries need the next poll.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let last_added_at = self.queries.values().map(|query_state| query_state.watched_since).max()?;
        let next_poll_at = if self.has_polled_since(last_added_at) {
            self.next_poll_due(self.schedule.interval)
        } else {
            last_added_at
        };
        self.queries
            .values()
            .filter_map(|query_state| Some(query_state.pending_loss?.confirm_at))
            .chain([next_poll_at])
            .chain(self.rewatch_due())
            .min()
    }

    /// Returns when a poll can update the queries whose result predates the refresh request, or `None` if there are
    /// none.
    pub(super) fn confirmation_due(&self, requested_at: Duration) -> Option<Duration> {
        let valid_queries = self.queries.values().filter(|query_state| query_state.selection.is_ok());
        let outdated = valid_queries
            .filter(|query_state| query_state.watched_since <= requested_at && query_state.current_at < requested_at);
        outdated
            .map(|query_state| query_state.pending_loss.map_or(requested_at + SETTLE_DELAY, |loss| loss.confirm_at))
            .max()
    }

    pub(super) fn has_polled_since(&self, time: Duration) -> bool {
        self.last_poll.as_ref().is_some_and(|last_poll| last_poll.started_at >= time)
    }

    /// Whether no task keeps the list current, and it is older than its interval.
    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        self.queries.is_empty() && self.next_poll_due(self.schedule.interval) <= now
    }

    /// Whether this agent must poll to determine its eligibility for leadership.
    pub(super) fn is_probe_due(&self, now: Duration) -> bool {
        self.next_poll_due(self.probe_period()) <= now
    }

    /// Returns why this inventory makes the agent ineligible to be the leader, if it does. An outage that affects all
    /// agents must never make the leader look worse than a follower. So a leader with data reports a failure only when
    /// the followers have had time to notice it, and a follower reports a recovery only when the leader has.
    pub(super) fn ineligibility(&self, now: Duration) -> Option<&QueryFault> {
        let last_poll = self.last_poll.as_ref()?;
        let Some((failure, failing_since)) = &last_poll.failure else {
            let (fault, until) = self.recovery.as_ref()?;
            return (!self.is_watched() && now < *until).then_some(fault);
        };
        let detection_delay = self.probe_period().saturating_add(last_poll.duration() + PROBE_DELAY);
        let has_data = self.waiting_count() < self.queries.len();
        (!has_data || now.saturating_sub(*failing_since) >= detection_delay).then_some(&failure.fault)
    }

    pub(super) fn last_list(&self) -> Arc<InstanceList> {
        Arc::clone(&self.list)
    }

    /// Returns the list's warnings, plus one if watches keep failing.
    pub(super) fn warnings(&self) -> Vec<String> {
        let watch_warning =
            self.watch_failure.iter().filter(|failure| failure.backoff > WATCH_BACKOFF).map(|failure| {
                format!(
                    "polling every {}, because the inventory cannot be watched: {}",
                    duration::show(self.schedule.interval),
                    failure.fault
                )
            });
        self.list.warnings.iter().cloned().chain(watch_warning).collect()
    }

    /// Returns the error if the last poll failed.
    pub(super) fn failure(&self) -> Option<&Failure> {
        self.last_poll.as_ref()?.failure.as_ref().map(|(failure, _)| failure)
    }

    /// The queries that are invalid or whose last poll failed, with the reason.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&InventoryQuery, &QueryFault)> {
        let polled_queries =
            self.queries.iter().filter(|(_, query_state)| self.has_polled_since(query_state.watched_since));
        let failure = self.failure().map(|failure| &failure.fault);
        polled_queries
            .filter_map(move |(query, query_state)| Some((query, query_state.selection.as_ref().err().or(failure)?)))
    }

    /// Whether a watched query could not be compiled.
    pub(super) fn is_invalid(&self, query: &InventoryQuery) -> bool {
        self.queries.get(query).is_some_and(|query_state| query_state.selection.is_err())
    }

    /// Returns the number of queries that have no result yet.
    pub(super) fn waiting_count(&self) -> usize {
        self.queries.values().filter(|query_state| query_state.published.is_none()).count()
    }

    /// Returns when the next poll is due, given the interval after a successful one.
    fn next_poll_due(&self, period: Duration) -> Duration {
        let Some(last_poll) = self.last_poll.as_ref().filter(|last_poll| last_poll.started_at >= self.configured_at)
        else {
            return self.configured_at;
        };
        let delay = if last_poll.failure.is_none() { period } else { self.retry_delay(last_poll) };
        last_poll.finished_at.saturating_add(delay).max(self.retry_at)
    }

    fn retry_delay(&self, failed_poll: &Poll) -> Duration {
        let delay = if self.schedule.can_watch {
            (failed_poll.duration() * RECONNECT_FACTOR).clamp(RECONNECT_MIN, RECONNECT_MAX)
        } else {
            RETRY_MAX
        };
        delay.min(self.schedule.interval)
    }

    fn probe_period(&self) -> Duration {
        self.schedule.interval.saturating_mul(PROBE_FACTOR).clamp(PROBE_MIN, PROBE_MAX).max(self.schedule.interval)
    }
}

impl PolledQuery {
    /// Returns the result if it is new and accepted. `confirm_at` is when a later poll may confirm a loss first seen in
    /// this one.
    fn accept(
        &mut self,
        instances: Vec<Cow<'_, Instance>>,
        started_at: Duration,
        confirm_at: Duration,
    ) -> Option<Arc<Data>> {
        let previous_loss = self.pending_loss.take();
        if self.published.as_ref().is_some_and(|data| data.instances().iter().eq(instances.iter().map(AsRef::as_ref))) {
            self.current_at = started_at;
            return None;
        }
        let groups = || instances.chunk_by(|a, b| a.name == b.name);
        let with_selected = groups().filter(|group| group.iter().any(|instance| !instance.is_failing));
        let services = with_selected.map(|group| group[0].name.clone()).collect_set();
        let listed = groups().map(|group| &group[0].name).collect_set();
        let previous = self.published.as_deref().map_or_default(Data::instances);
        let is_total = services.is_empty();
        if is_total || !self.services.is_subset(&services) || previous.iter().any(|old| !listed.contains(&old.name)) {
            let loss =
                previous_loss.filter(|loss| loss.is_total || !is_total).unwrap_or(PendingLoss { confirm_at, is_total });
            if started_at < loss.confirm_at {
                self.pending_loss = Some(loss);
                return None;
            }
        }
        self.services = services;
        self.current_at = started_at;
        self.published = Some(Arc::new(Data::Services(Arc::new(instances.into_iter().map(Cow::into_owned).collect()))));
        self.published.clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::definition::Selector;

    use super::*;
    use crate::inventory::lister::PASSING;

    const EVERY: Duration = Duration::from_secs(30);
    const POLLED: Schedule = Schedule { interval: EVERY, can_watch: false };

    #[test]
    fn only_changes_are_published_and_failed_polls_publish_nothing() {
        let mut polls = leading();
        assert_eq!(next(&mut polls, Some(&["db", "web"])), (0, Some(2)));
        assert_eq!(next(&mut polls, None), (30_000, None));
        assert_eq!(polls.faults().count(), 1);
        assert_eq!(next(&mut polls, Some(&["db", "other", "web"])), (60_000, None));
        assert_eq!(polls.faults().count(), 0);
        assert_eq!(next(&mut polls, Some(&["db", "web", "web"])), (90_000, Some(3)));
    }

    #[test]
    fn a_removed_service_or_empty_list_needs_two_consecutive_polls() {
        let mut polls = leading();
        next(&mut polls, Some(&["db", "web"]));
        assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (30_500, None));
        assert_eq!(next(&mut polls, None), (31_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (61_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (66_000, Some(0)));
    }

    #[test]
    fn a_result_without_selected_instances_is_confirmed_and_says_whether_it_follows_a_gap() {
        let critical = Instance { name: "web".into(), status: "critical".into(), ..Instance::default() };
        let empty = |polls: &mut PollState, instances: &[Instance]| {
            let mut poll = || {
                let due = polls.poll_timeout().unwrap();
                polls.handle_success(InstanceList::new(instances.to_vec()).unwrap(), due, due)
            };
            assert_eq!(poll(), [], "a second poll must confirm it");
            let (_, data, info) = poll().remove(0);
            assert!(data.instances().iter().all(|instance| instance.is_failing));
            (info.follows_gap, data.len())
        };
        let gaps: [fn(&mut PollState); 3] =
            [|_| {}, |polls| _ = next(polls, None), |polls| polls.configure(POLLED, EVERY * 2)];
        for (index, gap) in gaps.into_iter().enumerate() {
            let mut polls = leading();
            next(&mut polls, Some(&["web"]));
            assert_eq!(empty(&mut polls, std::slice::from_ref(&critical)), (false, 1));
            gap(&mut polls);
            assert_eq!(empty(&mut polls, &[]), (index > 0, 0));
        }
    }

    #[test]
    fn an_instance_is_failing_if_the_filter_would_select_it_when_passing() {
        let instance = |(id, status): (&str, &str)| Instance {
            id: id.into(),
            name: "web".into(),
            status: status.into(),
            ..Instance::default()
        };
        let statuses = [("a", PASSING), ("b", "warning"), ("c", "critical"), ("d", "maintenance"), ("pod", "critical")];
        let instances = statuses.map(instance);
        for (filter, expected) in [
            ("", "a (b) (c)"),
            ("Service.ID != b", "a (c)"),
            ("Checks.Status != critical", "a b (c)"),
            ("Checks.Status == passing or Service.ID == c", "a (b) c"),
            ("Checks.Status == warning", "b"),
        ] {
            let selection = Selection::new(&InventoryQuery { filter: filter.into(), ..query() }).unwrap();
            let result = selection.select_with_failing(&ServiceIndex::new(&instances), &["pod".to_owned()].into());
            let shown = result.iter().map(|one| if one.is_failing { format!("({})", one.id) } else { one.id.clone() });
            assert_eq!(shown.collect::<Vec<_>>().join(" "), expected, "{filter}");
        }
    }

    #[test]
    fn a_new_leader_polls_again_and_compares_with_the_last_run() {
        let mut polls = PollState::new(POLLED);
        assert_eq!(polls.poll_timeout(), None);
        polls.set_baseline(query(), ["db".to_owned()].into());
        polls.set_queries(&[query()].into(), EVERY);
        assert_eq!(polls.handle_success(list(&["db"]), Duration::ZERO, EVERY), [], "it began as a follower's");
        assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
        assert_eq!(next(&mut polls, Some(&["web"])), (30_500, Some(1)));
    }

    #[test]
    fn followers_detect_an_outage_before_a_leader_with_data_becomes_ineligible() {
        let (mut leader, mut follower) = (leading(), PollState::new(POLLED));
        next(&mut leader, Some(&["web"]));
        follower.handle_success(list(&["web"]), EVERY, EVERY);
        next(&mut leader, None);
        assert!(!follower.is_probe_due(EVERY * 10) && follower.is_probe_due(EVERY * 11));
        follower.handle_failure(Failure::new("down"), EVERY * 11, EVERY * 11);
        assert!(follower.ineligibility(EVERY * 11).is_some() && leader.ineligibility(EVERY * 11).is_none());
        assert!(leader.ineligibility(EVERY * 12).is_some());
    }

    #[test]
    fn the_leader_notices_the_end_of_an_outage_before_a_follower_reports_it() {
        for (can_watch, hang) in [(false, Duration::ZERO), (false, EVERY), (true, EVERY)] {
            let [mut leader, mut follower] = [leading(), PollState::new(POLLED)].map(|mut polls| {
                polls.configure(Schedule { can_watch, ..POLLED }, Duration::ZERO);
                polls.handle_failure(Failure::new("down"), Duration::ZERO, hang);
                polls
            });
            let end = EVERY * 3;
            leader.handle_failure(Failure::new("down"), end, end + hang);
            follower.handle_success(list(&["web"]), end, end);
            let retry = leader.poll_timeout().unwrap();
            assert!(follower.ineligibility(retry.saturating_sub(SETTLE_DELAY)).is_some());
            next(&mut leader, Some(&["web"]));
            assert_eq!((leader.ineligibility(retry), follower.ineligibility(retry)), (None, None));
        }
    }

    #[test]
    fn a_watch_publishes_at_once_but_only_a_poll_confirms_a_loss() {
        let second = Duration::from_secs(1);
        let mut polls = leading();
        next(&mut polls, Some(&["web"]));
        assert_eq!(polls.handle_change(list(&["db", "web"]), second).len(), 1);
        assert_eq!(polls.handle_change(list(&["web"]), second * 2), []);
        assert_eq!(polls.handle_change(list(&["web"]), second * 3), []);
        assert_eq!(polls.confirmation_due(second * 2), Some(second * 2 + SETTLE_DELAY));
        assert_eq!(next(&mut polls, Some(&["web"])), (2500, Some(1)));
        assert_eq!(polls.confirmation_due(second * 2), None);
    }

    #[test]
    fn a_watch_that_keeps_failing_leaves_the_regular_polls_and_a_warning() {
        let mut polls = leading();
        let mut times = Vec::new();
        for _ in 0..100 {
            let due = polls.poll_timeout().unwrap();
            times.push(next(&mut polls, Some(&["web"])).0);
            polls.handle_watch_failure(Failure::new("forbidden"), due);
        }
        assert_eq!(times[..4], [0, 250, 750, 1750]);
        assert_eq!(times[99] - times[98], EVERY.as_millis());
        assert_eq!(polls.warnings(), ["polling every 30s, because the inventory cannot be watched: forbidden"]);
        assert_eq!(polls.faults().count(), 0);
        next(&mut polls, Some(&["web"]));
        next(&mut polls, Some(&["web"]));
        assert!(polls.warnings().is_empty());
    }

    #[test]
    fn retry_after_postpones_polls_until_it_ends_or_the_settings_change() {
        let busy = || Failure::new("busy").with_retry_after(Some(EVERY * 3));
        let mut polls = leading();
        polls.handle_failure(busy(), Duration::ZERO, Duration::ZERO);
        let repeated = polls.throttled_failure(EVERY).unwrap();
        polls.handle_failure(repeated, EVERY, EVERY);
        assert!(!polls.is_probe_due(EVERY * 2) && polls.throttled_failure(EVERY * 3).is_none());
        assert_eq!(next(&mut polls, Some(&["web"])), (90_000, Some(1)));
        polls.handle_watch_failure(busy(), EVERY * 3);
        assert_eq!(polls.poll_timeout(), Some(EVERY * 6));
        polls.handle_failure(busy(), EVERY * 6, EVERY * 6);
        polls.configure(POLLED, EVERY * 7);
        assert_eq!((polls.poll_timeout(), polls.throttled_failure(EVERY * 7)), (Some(EVERY * 7), None));
    }

    #[test]
    fn a_watched_source_is_retried_every_second_throughout_an_outage() {
        let mut polls = leading();
        polls.configure(Schedule { can_watch: true, ..POLLED }, Duration::ZERO);
        for second in 0..1000 {
            assert_eq!(next(&mut polls, None).0, second * 1000);
        }
    }

    #[test]
    fn a_list_that_is_empty_after_filtering_needs_two_polls() {
        let mut polls = PollState::new(POLLED);
        let filtered = InventoryQuery { filter: "Service.Service != db".to_owned(), ..query() };
        polls.set_queries(&[filtered].into(), Duration::ZERO);
        assert_eq!(next(&mut polls, Some(&["db", "web"])), (0, Some(1)));
        assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
        assert_eq!(next(&mut polls, Some(&["db"])), (60_000, None));
        assert_eq!(next(&mut polls, Some(&["db"])), (60_500, Some(0)));
    }

    #[test]
    fn an_invalid_query_is_a_fault_and_does_not_delay_other_queries() {
        for invalid in [
            InventoryQuery { filter: "Service.Weights.Passing == 1".to_owned(), ..query() },
            InventoryQuery { services: Selector::Regexp("(".to_owned()), ..query() },
        ] {
            let mut polls = PollState::new(POLLED);
            polls.set_queries(&[query(), invalid.clone()].into(), Duration::ZERO);
            assert_eq!(next(&mut polls, Some(&["web"])), (0, Some(1)));
            assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
            assert_eq!(polls.faults().map(|(query, _)| query).collect::<Vec<_>>(), [&invalid]);
            assert!(polls.is_invalid(&invalid) && !polls.is_invalid(&query()));
            assert_eq!((polls.waiting_count(), polls.confirmation_due(EVERY)), (1, None));
        }
    }

    fn query() -> InventoryQuery {
        InventoryQuery {
            inventory: "site".to_owned(),
            services: Selector::Regexp("^(db|web)$".to_owned()),
            filter: String::new(),
            includes_failing: false,
        }
    }

    fn leading() -> PollState {
        let mut polls = PollState::new(POLLED);
        polls.set_queries(&[query()].into(), Duration::ZERO);
        polls
    }

    fn list(names: &[&str]) -> InstanceList {
        let instance = |name: &&str| Instance { name: (*name).into(), status: PASSING.into(), ..Instance::default() };
        InstanceList::new(names.iter().map(instance).collect()).unwrap()
    }

    /// Completes or fails the next poll. Returns its time in milliseconds, and the size of the published result.
    fn next(polls: &mut PollState, names: Option<&[&str]>) -> (u128, Option<usize>) {
        let due = polls.poll_timeout().unwrap();
        let Some(names) = names else {
            polls.handle_failure(Failure::new("down"), due, due);
            return (due.as_millis(), None);
        };
        let published = polls.handle_success(list(names), due, due);
        (due.as_millis(), published.first().map(|(_, data, _)| data.len()))
    }
}
