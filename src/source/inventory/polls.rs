//! Decides when an inventory is polled, and which answers reach the tasks. Pure: time is an argument.
//!
//! - A query gets only answers of polls that started while it was watched. So a new leader polls before it runs.
//! - A failure changes no answer.
//! - An empty answer, and one in which a service has lost all its instances, counts when a second poll confirms it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::output::PASSING;
use crate::source::{SETTLE, SETTLE_UNSTABLE, UNSTABLE_WINDOW, regexp};
use crate::task::{Data, Fault, Instance, InventoryQuery, Selector};

/// The longest wait after a failure.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A follower polls once for this many polls of the leader, within these bounds, and never more often than the leader.
const PROBE_FACTOR: u32 = 10;
const PROBE_MIN: Duration = Duration::from_secs(30);
const PROBE_MAX: Duration = Duration::from_mins(5);
/// A follower looks this often whether its poll is due.
const PROBE_DELAY: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Polls {
    every: Duration,
    /// When the settings last changed.
    configured: Duration,
    topics: BTreeMap<InventoryQuery, Topic>,
    /// The services of the last runs, for queries that are not watched yet.
    expected: BTreeMap<InventoryQuery, BTreeSet<String>>,
    /// The last valid answer, sorted by service.
    instances: Arc<Vec<Instance>>,
    last: Option<Poll>,
    /// The end of the last poll that failed.
    failed: Option<Duration>,
}

#[derive(Debug)]
struct Poll {
    started: Duration,
    ended: Duration,
    /// Why it failed, and since when all polls have.
    failure: Option<(Fault, Duration)>,
}

/// A watched query.
#[derive(Debug, Default)]
struct Topic {
    since: Duration,
    published: Option<Arc<Data>>,
    /// The services that the tasks have instances of.
    services: BTreeSet<String>,
    loss: Option<Loss>,
}

/// A loss that waits for its confirmation.
#[derive(Debug, Clone, Copy)]
struct Loss {
    until: Duration,
    is_total: bool,
}

impl Polls {
    pub(super) fn new(every: Duration) -> Self {
        Self { every, ..Self::default() }
    }

    pub(super) fn configure(&mut self, every: Duration, now: Duration) {
        (self.every, self.configured) = (every, now);
    }

    pub(super) fn expect(&mut self, query: InventoryQuery, services: BTreeSet<String>) {
        self.expected.insert(query, services);
    }

    pub(super) fn set_queries(&mut self, queries: &BTreeSet<InventoryQuery>, now: Duration) {
        self.topics.retain(|query, _| queries.contains(query));
        for query in queries {
            let services = self.expected.remove(query).unwrap_or_default();
            self.topics.entry(query.clone()).or_insert(Topic { since: now, services, ..Topic::default() });
        }
    }

    /// Handles the end of a poll. Returns the answers that have changed.
    pub(super) fn handle_result(
        &mut self,
        result: Result<Vec<Instance>, Fault>,
        started: Duration,
        now: Duration,
    ) -> Vec<(InventoryQuery, Arc<Data>)> {
        let failing_since = self.last.take().and_then(|last| last.failure).map_or(now, |(_, since)| since);
        let failure = result.as_ref().err().map(|fault| (fault.clone(), failing_since));
        self.last = Some(Poll { started, ended: now, failure });
        let Ok(instances) = result else {
            self.failed = Some(now);
            self.topics.values_mut().for_each(|topic| topic.loss = None);
            return Vec::new();
        };
        self.instances = Arc::new(instances);
        let services =
            self.instances.chunk_by(|a, b| a.name == b.name).map(|all| (all[0].name.as_str(), all)).collect();
        let is_unstable = self.failed.is_some_and(|failed| now.saturating_sub(failed) < UNSTABLE_WINDOW + RETRY_MAX);
        let settled = now + if is_unstable { SETTLE_UNSTABLE } else { SETTLE };
        let topics = self.topics.iter_mut().filter(|(_, topic)| topic.since <= started);
        topics
            .filter_map(|(query, topic)| {
                Some((query.clone(), topic.accept(&select(&services, &query.services)?, started, settled)?))
            })
            .collect()
    }

    /// When the watched queries need the next poll.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let newest = self.topics.values().map(|topic| topic.since).max()?;
        let regular = if self.has_polled_since(newest) { self.due(self.every) } else { newest };
        self.topics.values().filter_map(|topic| Some(topic.loss?.until)).chain([regular]).min()
    }

    pub(super) fn has_polled_since(&self, time: Duration) -> bool {
        self.last.as_ref().is_some_and(|last| last.started >= time)
    }

    /// Whether no task keeps the list current, and it is older than its interval.
    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        self.topics.is_empty() && self.due(self.every) <= now
    }

    /// Whether this agent must poll to know if it could lead.
    pub(super) fn is_probe_due(&self, now: Duration) -> bool {
        self.due(self.probe_period()) <= now
    }

    /// Why this agent is unable to work. A leader that has data says so only when the followers have had time to try
    /// the program too. Otherwise each outage of the inventory would hand the leadership to an agent without data.
    pub(super) fn inability(&self, now: Duration) -> Option<&Fault> {
        let Poll { started, ended, failure } = self.last.as_ref()?;
        let (fault, since) = failure.as_ref()?;
        let noticed = self.probe_period().saturating_add(ended.saturating_sub(*started) + PROBE_DELAY);
        let has_data = self.waiting() < self.topics.len();
        (!has_data || now.saturating_sub(*since) >= noticed).then_some(fault)
    }

    pub(super) fn instances(&self) -> Arc<Vec<Instance>> {
        Arc::clone(&self.instances)
    }

    /// Why the last poll has failed.
    pub(super) fn fault(&self) -> Option<&Fault> {
        self.last.as_ref()?.failure.as_ref().map(|(fault, _)| fault)
    }

    /// The same for each query that was watched then.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&InventoryQuery, &Fault)> {
        let polled = self.topics.iter().filter(|(_, topic)| self.has_polled_since(topic.since));
        polled.filter_map(|(query, _)| Some((query, self.fault()?)))
    }

    /// The number of queries without a first answer.
    pub(super) fn waiting(&self) -> usize {
        self.topics.values().filter(|topic| topic.published.is_none()).count()
    }

    fn due(&self, period: Duration) -> Duration {
        let Some(last) = self.last.as_ref().filter(|last| last.started >= self.configured) else {
            return self.configured;
        };
        last.ended.saturating_add(if last.failure.is_some() { self.every.min(RETRY_MAX) } else { period })
    }

    fn probe_period(&self) -> Duration {
        self.every.saturating_mul(PROBE_FACTOR).clamp(PROBE_MIN, PROBE_MAX).max(self.every)
    }
}

impl Topic {
    /// Returns the answer if it is new and counts. `settled`: when a poll may confirm a loss that is new in this one.
    fn accept(&mut self, found: &[&Instance], started: Duration, settled: Duration) -> Option<Arc<Data>> {
        let earlier = self.loss.take();
        if self.published.as_ref().is_some_and(|data| data.instances().iter().eq(found.iter().copied())) {
            return None;
        }
        let services: BTreeSet<String> =
            found.chunk_by(|a, b| a.name == b.name).map(|all| all[0].name.clone()).collect();
        let is_total = found.is_empty();
        if is_total || !self.services.is_subset(&services) {
            let loss = earlier.filter(|loss| loss.is_total || !is_total).unwrap_or(Loss { until: settled, is_total });
            if started < loss.until {
                self.loss = Some(loss);
                return None;
            }
        }
        self.services = services;
        self.published = Some(Arc::new(Data::Services(Arc::new(found.iter().copied().cloned().collect()))));
        self.published.clone()
    }
}

/// The passing instances of these services. `None`: the regexp is invalid, which the configuration refuses.
fn select<'a>(services: &BTreeMap<&str, &'a [Instance]>, selector: &Selector) -> Option<Vec<&'a Instance>> {
    let selected: Vec<&[Instance]> = match selector {
        Selector::Names(names) => names.iter().filter_map(|name| services.get(name.as_str()).copied()).collect(),
        Selector::Regexp(text) => {
            let regexp = regexp::compile(text).ok()?;
            services.iter().filter(|(name, _)| regexp.is_match(name)).map(|(_, all)| *all).collect()
        }
    };
    Some(selected.into_iter().flatten().filter(|instance| instance.status == PASSING).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(30);

    #[test]
    fn only_a_change_is_published_and_a_failure_is_none() {
        let mut polls = leading();
        assert_eq!(next(&mut polls, Some(&["db", "web"])), (0, Some(2)));
        assert_eq!(next(&mut polls, None), (30_000, None));
        assert_eq!(polls.faults().count(), 1);
        assert_eq!(next(&mut polls, Some(&["db", "other", "web"])), (60_000, None));
        assert_eq!(polls.faults().count(), 0);
        assert_eq!(next(&mut polls, Some(&["db", "web", "web"])), (90_000, Some(3)));
    }

    #[test]
    fn a_lost_service_and_an_empty_list_need_two_polls_in_a_row() {
        let mut polls = leading();
        next(&mut polls, Some(&["db", "web"]));
        assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (30_500, None));
        assert_eq!(next(&mut polls, None), (31_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (61_000, None));
        assert_eq!(next(&mut polls, Some(&[])), (66_000, Some(0)));
    }

    #[test]
    fn a_new_leader_polls_again_and_compares_with_the_last_run() {
        let mut polls = Polls::new(EVERY);
        assert_eq!(polls.poll_timeout(), None);
        polls.expect(query(), ["db".to_owned()].into());
        polls.set_queries(&[query()].into(), EVERY);
        assert_eq!(polls.handle_result(Ok(list(&["db"])), Duration::ZERO, EVERY), [], "it began as a follower's");
        assert_eq!(next(&mut polls, Some(&["web"])), (30_000, None));
        assert_eq!(next(&mut polls, Some(&["web"])), (30_500, Some(1)));
    }

    #[test]
    fn followers_notice_an_outage_before_a_leader_with_data_gives_up() {
        let (mut leader, mut follower) = (leading(), Polls::new(EVERY));
        next(&mut leader, Some(&["web"]));
        follower.handle_result(Ok(list(&["web"])), EVERY, EVERY);
        next(&mut leader, None);
        assert!(!follower.is_probe_due(EVERY * 10) && follower.is_probe_due(EVERY * 11));
        follower.handle_result(Err(Fault::new("down")), EVERY * 11, EVERY * 11);
        assert!(follower.inability(EVERY * 11).is_some() && leader.inability(EVERY * 11).is_none());
        assert!(leader.inability(EVERY * 12).is_some());
    }

    fn query() -> InventoryQuery {
        InventoryQuery { inventory: "site".to_owned(), services: Selector::Regexp("^(db|web)$".to_owned()) }
    }

    fn leading() -> Polls {
        let mut polls = Polls::new(EVERY);
        polls.set_queries(&[query()].into(), Duration::ZERO);
        polls
    }

    fn list(names: &[&str]) -> Vec<Instance> {
        names
            .iter()
            .map(|name| Instance { name: (*name).into(), status: PASSING.into(), ..Instance::default() })
            .collect()
    }

    /// Answers the next poll, or fails it. Returns its time in milliseconds, and the size of what was published.
    fn next(polls: &mut Polls, names: Option<&[&str]>) -> (u128, Option<usize>) {
        let due = polls.poll_timeout().unwrap();
        let published = polls.handle_result(names.map(list).ok_or(Fault::new("down")), due, due);
        (due.as_millis(), published.first().map(|(_, data)| data.len()))
    }
}
