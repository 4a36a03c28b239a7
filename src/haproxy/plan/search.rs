//! Finds the drafts that HAProxy rejects with few reloads. A rejected batch is split by template, and then in halves.

use std::collections::VecDeque;

/// Limits the reloads that bad templates cause in one call.
const REJECTIONS_MAX: usize = 16;

/// A draft in the search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    /// Its position among all drafts.
    pub(crate) index: usize,
    pub(crate) template: &'a str,
    /// When its text last had a reload to itself, or 0.
    pub(crate) alone_at: f64,
}

pub(crate) type Batch<'a> = Vec<Candidate<'a>>;

#[derive(Debug)]
pub(crate) struct Search<'a> {
    /// These go first: all drafts, or all of one template.
    whole: VecDeque<Batch<'a>>,
    halves: Vec<Batch<'a>>,
    rejections: usize,
}

impl<'a> Search<'a> {
    pub(crate) fn new(mut all: Batch<'a>) -> Self {
        // The drafts take turns in front, so that many bad ones cannot hide a good one forever.
        all.sort_by(|one, other| one.alone_at.total_cmp(&other.alone_at));
        Self { whole: (!all.is_empty()).then_some(all).into_iter().collect(), halves: Vec::new(), rejections: 0 }
    }

    /// Returns the drafts for the next reload. A search that is late stops once a reload was rejected.
    pub(crate) fn next_batch(&mut self, is_late: bool) -> Option<Batch<'a>> {
        if self.rejections >= REJECTIONS_MAX || self.rejections > 0 && is_late {
            return None;
        }
        self.whole.pop_front().or_else(|| (!self.halves.is_empty()).then(|| self.halves.remove(0)))
    }

    /// Queues the parts of a batch that HAProxy rejected.
    pub(crate) fn split(&mut self, mut batch: Batch<'a>) {
        self.rejections += 1;
        if batch.iter().any(|candidate| candidate.template != batch[0].template) {
            while let Some(&Candidate { template, .. }) = batch.first() {
                self.whole.push_back(batch.extract_if(.., |candidate| candidate.template == template).collect());
            }
        } else if batch.len() > 1 {
            let second = batch.split_off(batch.len() / 2);
            self.halves.extend([batch, second]);
            self.halves
                .sort_by(|one, other| one[0].alone_at.total_cmp(&other[0].alone_at).then(one.len().cmp(&other.len())));
        }
    }

    /// Returns the drafts for which the search has no result.
    pub(crate) fn into_untried(self) -> impl Iterator<Item = Candidate<'a>> {
        self.whole.into_iter().chain(self.halves).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of reloads and the drafts that were loaded, and updates when each was alone.
    fn search(drafts: &mut [Candidate<'static>], is_bad: impl Fn(usize) -> bool, now: f64) -> (usize, Vec<usize>) {
        let mut search = Search::new(drafts.to_vec());
        let mut reloads = 0;
        let mut loaded = Vec::new();
        while let Some(batch) = search.next_batch(false) {
            reloads += 1;
            if batch.iter().any(|candidate| is_bad(candidate.index)) {
                if let [only] = batch[..] {
                    drafts[only.index].alone_at = now;
                }
                search.split(batch);
            } else {
                loaded.extend(batch.iter().map(|candidate| candidate.index));
            }
        }
        (reloads, loaded)
    }

    fn drafts(template: impl Fn(usize) -> &'static str, count: usize) -> Vec<Candidate<'static>> {
        (0..count).map(|index| Candidate { index, template: template(index), alone_at: 0.0 }).collect()
    }

    #[test]
    fn one_bad_draft_among_100_takes_at_most_15_reloads() {
        for bad in 0..100 {
            let (reloads, loaded) = search(&mut drafts(|_| "page", 100), |index| index == bad, 1.0);
            assert!(reloads <= 15 && loaded.len() == 99, "{bad}: {reloads} reloads for {loaded:?}");
        }
    }

    #[test]
    fn many_bad_drafts_hide_no_other_template() {
        let mut drafts = drafts(|index| if index < 20 { "page" } else { "default" }, 50);
        assert_eq!(search(&mut drafts, |index| index < 20, 1.0), (REJECTIONS_MAX + 1, (20..50).collect()));
    }

    #[test]
    fn later_searches_reach_a_good_draft_behind_many_bad_ones() {
        let mut drafts = drafts(|_| "page", 20);
        let searches: Vec<_> = [1.0, 2.0, 3.0, 4.0].map(|now| search(&mut drafts, |index| index != 19, now).1).into();
        assert!(searches[0].is_empty() && searches.contains(&vec![19]), "{searches:?}");
    }
}
