//! A simulation's pending events, ordered by time. Simultaneous events keep their insertion order.

use crate::leadership::clock::SimTime;

/// A sorted list with the next event last. Most new events are due soon, so this is faster than a heap.
pub(crate) struct EventQueue<T>(Vec<(SimTime, T)>);

impl<T> EventQueue<T> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn push(&mut self, at: SimTime, event: T) {
        let place = self.0.iter().rposition(|(other, _)| *other > at).map_or(0, |later| later + 1);
        self.0.insert(place, (at, event));
    }

    pub(crate) fn next_time(&self) -> Option<SimTime> {
        self.0.last().map(|(at, _)| *at)
    }

    /// Removes and returns the next event, if it is due by `end`.
    pub(crate) fn pop_until(&mut self, end: SimTime) -> Option<(SimTime, T)> {
        self.0.pop_if(|(at, _)| *at <= end)
    }
}

#[test]
fn events_are_ordered_by_time_and_then_by_insertion() {
    let mut queue = EventQueue::new();
    for (at, event) in [(2, 'b'), (3, 'd'), (1, 'a'), (2, 'c')] {
        queue.push(at, event);
    }
    assert_eq!(std::iter::from_fn(|| queue.pop_until(2)).map(|(_, event)| event).collect::<String>(), "abc");
}
