//! Remembers how large services recently were, to tell a collapse from the loss of single instances.

use std::collections::BTreeMap;
use std::time::Duration;

use super::wait::PASSING;
use crate::definition::Instance;
use crate::definition::spec::Buffer;

/// The largest size that a service recently had.
#[derive(Debug, Default, Clone)]
pub(super) struct RecentPool {
    current: usize,
    /// The larger earlier sizes, each with the time at which it stops counting.
    peaks: Vec<(usize, Duration)>,
}

impl RecentPool {
    pub(super) fn size(&self, now: Duration) -> usize {
        self.peaks.iter().filter(|(_, until)| now < *until).map(|(size, _)| *size).fold(self.current, usize::max)
    }

    /// Sets the current size. A larger previous one counts for another `window`.
    pub(super) fn record(&mut self, size: usize, window: Duration, now: Duration) {
        let previous = std::mem::replace(&mut self.current, size);
        self.peaks.retain(|(peak, until)| *peak > size && now < *until);
        self.peaks.extend((previous > size).then_some((previous, now + window)));
    }

    /// Returns the times at which the earlier sizes stop counting.
    pub(super) fn expiries(&self) -> impl Iterator<Item = Duration> {
        self.peaks.iter().map(|(_, until)| *until)
    }
}

/// The passing instances of each service in one query's responses, over the longest default buffer period.
#[derive(Debug, Default)]
pub(crate) struct ServiceSizes(BTreeMap<String, RecentPool>);

impl ServiceSizes {
    pub(crate) fn record(&mut self, instances: &[Instance], now: Duration) {
        let mut sizes = BTreeMap::<&str, usize>::new();
        for instance in instances.iter().filter(|instance| instance.status == PASSING) {
            *sizes.entry(&instance.name).or_default() += 1;
        }
        self.0.retain(|service, pool| {
            pool.record(sizes.remove(service.as_str()).unwrap_or_default(), Buffer::DEFAULT.max, now);
            pool.size(now) > 0
        });
        for (service, current) in sizes {
            self.0.insert(service.to_owned(), RecentPool { current, peaks: Vec::new() });
        }
    }

    /// Whether a service has fewer than half of the instances that it recently had.
    pub(crate) fn has_halved(&self, now: Duration) -> bool {
        self.0.values().any(|pool| pool.current * 2 < pool.size(now))
    }
}
