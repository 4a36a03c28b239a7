//! Finds out with few reloads which drafts HAProxy rejects, or whether it rejects the other files.
//!
//! A rejected batch is split by template, and then in halves, unless `haproxy -c` blames the whole template.

use std::collections::VecDeque;

use super::findings::Scope;

/// Limits the reloads that bad templates cause in one call.
const REJECTIONS_MAX: usize = 16;

/// A draft in the search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    /// The draft's index in the list of pending drafts.
    pub(crate) index: usize,
    pub(crate) template: &'a str,
    /// When the draft last had a reload to itself, or 0.
    pub(crate) alone_at: f64,
    /// What `haproxy -c` blames, if it finds a fault.
    pub(crate) scope: Option<Scope>,
}

type Batch<'a> = Vec<Candidate<'a>>;

/// What is known about the files that are not generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Accepted,
    Untried,
    /// HAProxy rejected them without drafts. A draft may be the backend that they need.
    Rejected,
}

/// Why a draft was not loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Rejected,
    /// The search stopped before the draft had a reload to itself.
    Untried,
    /// HAProxy rejects the other files.
    Blocked,
}

/// Carries out the reloads of a search.
pub(crate) trait Reloads {
    type Error;

    /// Returns whether HAProxy accepted its files with the drafts at these positions, which may be none.
    fn reload(&mut self, drafts: &[usize]) -> Result<bool, Self::Error>;

    /// Whether the search must leave the rest of the call's time to the pools.
    fn is_late(&self) -> bool;
}

/// Loads as many drafts as possible, and returns a verdict for each of the others. With `needs_reload`, the other files get
/// a reload even if no draft is accepted.
pub(crate) fn run<R: Reloads>(
    all: Batch<'_>,
    trust: Trust,
    needs_reload: bool,
    reloads: &mut R,
) -> Result<Vec<(usize, Verdict)>, R::Error> {
    let (malformed, mut all): (Batch<'_>, Batch<'_>) =
        all.into_iter().partition(|draft| draft.scope == Some(Scope::Syntax));
    // The drafts take turns in front, so that many bad ones cannot hide a good one forever.
    all.sort_by(|one, other| one.alone_at.total_cmp(&other.alone_at));
    let mut search =
        Search { reloads, trust, needs_reload, queue: Queue::default(), rejections: 0, verdicts: Vec::new() };
    search.judge(malformed, Verdict::Rejected);
    if !all.is_empty() && !search.reload(&all)? {
        search.find_cause(all)?;
    }
    while search.rejections < REJECTIONS_MAX
        && !search.reloads.is_late()
        && let Some(batch) = search.queue.pop()
    {
        if !search.reload(&batch)? {
            search.split(batch);
        }
    }
    while let Some(batch) = search.queue.pop() {
        search.judge(batch, Verdict::Untried);
    }
    if search.needs_reload && search.trust != Trust::Rejected {
        search.reload(&[])?;
    }
    Ok(search.verdicts)
}

struct Search<'a, 'r, R> {
    reloads: &'r mut R,
    trust: Trust,
    needs_reload: bool,
    queue: Queue<'a>,
    rejections: usize,
    verdicts: Vec<(usize, Verdict)>,
}

#[derive(Default)]
struct Queue<'a> {
    /// These go first: all drafts of one template, or those that `haproxy -c` blames.
    whole: VecDeque<Batch<'a>>,
    halves: Vec<Batch<'a>>,
}

impl<'a, R: Reloads> Search<'a, '_, R> {
    fn reload(&mut self, batch: &[Candidate<'_>]) -> Result<bool, R::Error> {
        let is_accepted = self.reloads.reload(&batch.iter().map(|draft| draft.index).collect::<Vec<_>>())?;
        if is_accepted {
            self.trust = Trust::Accepted;
            self.needs_reload = false;
        } else {
            self.rejections += 1;
            if batch.is_empty() {
                self.trust = Trust::Rejected;
            }
        }
        Ok(is_accepted)
    }

    /// Continues after HAProxy rejected all drafts together. It blames no template until the other files have passed.
    fn find_cause(&mut self, all: Batch<'a>) -> Result<(), R::Error> {
        if self.trust == Trust::Untried {
            self.reload(&[])?;
        }
        if self.trust == Trust::Accepted {
            self.split(all);
            return Ok(());
        }
        // The other files may need one of the drafts, while another draft has a fault.
        let (clean, faulty): (Batch<'_>, Batch<'_>) = all.iter().partition(|draft| draft.scope.is_none());
        if !clean.is_empty() && !faulty.is_empty() && self.reload(&clean)? {
            self.split(faulty);
        } else {
            self.judge(all, Verdict::Blocked);
        }
        Ok(())
    }

    /// Queues the parts of a batch that HAProxy rejected, or rejects it as a whole.
    fn split(&mut self, mut batch: Batch<'a>) {
        if batch.iter().any(|draft| draft.template != batch[0].template) {
            while let Some(&Candidate { template, .. }) = batch.first() {
                self.queue.whole.push_back(batch.extract_if(.., |draft| draft.template == template).collect());
            }
        } else if batch.len() == 1 || batch.iter().all(|draft| draft.scope == Some(Scope::Template)) {
            self.judge(batch, Verdict::Rejected);
        } else {
            let second = batch.split_off(batch.len() / 2);
            self.queue.halves.extend([batch, second]);
        }
    }

    fn judge(&mut self, batch: Batch<'_>, verdict: Verdict) {
        self.verdicts.extend(batch.into_iter().map(|draft| (draft.index, verdict)));
    }
}

impl<'a> Queue<'a> {
    /// Of the halves, the one that has waited longest goes first, and then the smallest.
    fn pop(&mut self) -> Option<Batch<'a>> {
        self.halves
            .sort_by(|one, other| one[0].alone_at.total_cmp(&other[0].alone_at).then(one.len().cmp(&other.len())));
        self.whole.pop_front().or_else(|| (!self.halves.is_empty()).then(|| self.halves.remove(0)))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// An HAProxy that accepts the loaded drafts and a batch if `accepts` says so.
    struct HAProxy<F> {
        accepts: F,
        loaded: Vec<usize>,
        reloads: usize,
    }

    impl<F: Fn(&[usize]) -> bool> Reloads for HAProxy<F> {
        type Error = Infallible;

        fn reload(&mut self, drafts: &[usize]) -> Result<bool, Infallible> {
            self.reloads += 1;
            let all = [&self.loaded, drafts].concat();
            let is_accepted = (self.accepts)(&all);
            if is_accepted {
                self.loaded = all;
            }
            Ok(is_accepted)
        }

        fn is_late(&self) -> bool {
            false
        }
    }

    /// Returns the number of reloads, and the verdict of each draft. One that was loaded has none.
    fn search(
        drafts: &[Candidate<'static>],
        trust: Trust,
        needs_reload: bool,
        accepts: impl Fn(&[usize]) -> bool,
    ) -> (usize, Vec<Option<Verdict>>) {
        let mut haproxy = HAProxy { accepts, loaded: Vec::new(), reloads: 0 };
        let mut verdicts = vec![None; drafts.len()];
        let Ok(found) = run(drafts.to_vec(), trust, needs_reload, &mut haproxy);
        for (index, verdict) in found {
            assert_eq!(verdicts[index].replace(verdict), None);
        }
        assert!((0..drafts.len()).all(|index| haproxy.loaded.contains(&index) == verdicts[index].is_none()));
        (haproxy.reloads, verdicts)
    }

    fn drafts(count: usize, scope: Option<Scope>) -> Vec<Candidate<'static>> {
        (0..count).map(|index| Candidate { index, template: "page", alone_at: 0.0, scope }).collect()
    }

    #[test]
    fn one_bad_draft_among_100_takes_at_most_15_reloads() {
        for bad in 0..100 {
            let (reloads, verdicts) = search(&drafts(100, None), Trust::Accepted, false, |all| !all.contains(&bad));
            assert!(reloads <= 15 && verdicts.iter().flatten().eq(&[Verdict::Rejected]), "{bad}: {reloads} reloads");
        }
    }

    #[test]
    fn many_bad_drafts_hide_no_other_template() {
        let mut drafts = drafts(50, None);
        drafts[20..].iter_mut().for_each(|draft| draft.template = "default");
        let (reloads, verdicts) = search(&drafts, Trust::Accepted, false, |all| all.iter().all(|index| *index >= 20));
        assert_eq!((reloads, &verdicts[20..]), (REJECTIONS_MAX + 1, &[None; 30][..]));
    }

    #[test]
    fn later_searches_reach_a_good_draft_behind_many_bad_ones() {
        let mut drafts = drafts(20, None);
        let is_loaded = [1.0, 2.0, 3.0, 4.0].map(|now| {
            let (_, verdicts) = search(&drafts, Trust::Accepted, false, |all| all == [19]);
            for (draft, _) in drafts.iter_mut().zip(&verdicts).filter(|(_, found)| **found == Some(Verdict::Rejected)) {
                draft.alone_at = now;
            }
            verdicts[19].is_none()
        });
        assert!(!is_loaded[0] && is_loaded.contains(&true), "{is_loaded:?}");
    }

    #[test]
    fn a_fault_of_the_whole_template_takes_one_reload_and_one_of_syntax_none() {
        for (scope, reloads) in [(Scope::Template, 1), (Scope::Syntax, 0)] {
            let result = search(&drafts(20, Some(scope)), Trust::Accepted, false, <[usize]>::is_empty);
            assert_eq!(result, (reloads, vec![Some(Verdict::Rejected); 20]));
        }
    }

    #[test]
    fn the_reload_overrules_a_finding() {
        assert_eq!(search(&drafts(2, Some(Scope::Template)), Trust::Accepted, false, |_| true), (1, vec![None; 2]));
    }

    #[test]
    fn changed_files_are_tried_alone_before_a_draft_is_blamed() {
        let draft = drafts(1, None);
        assert_eq!(search(&draft, Trust::Untried, true, <[usize]>::is_empty), (2, vec![Some(Verdict::Rejected)]));
        assert_eq!(search(&draft, Trust::Untried, true, |_| false), (2, vec![Some(Verdict::Blocked)]));
        assert_eq!(search(&draft, Trust::Rejected, true, |_| false), (1, vec![Some(Verdict::Blocked)]));
    }

    #[test]
    fn a_draft_that_the_other_files_need_is_loaded_beside_a_bad_one() {
        let mut drafts = drafts(2, None);
        drafts[1].scope = Some(Scope::Backend);
        for trust in [Trust::Untried, Trust::Rejected] {
            assert_eq!(search(&drafts, trust, false, |all| all == [0]).1, [None, Some(Verdict::Rejected)]);
        }
    }

    #[test]
    fn other_files_get_one_reload_unless_they_were_rejected() {
        let reloads = |count, trust, needs_reload| search(&drafts(count, None), trust, needs_reload, |_| true).0;
        assert_eq!([reloads(0, Trust::Untried, true), reloads(1, Trust::Untried, true)], [1, 1]);
        assert_eq!([reloads(0, Trust::Untried, false), reloads(0, Trust::Rejected, true)], [0, 0]);
    }
}
