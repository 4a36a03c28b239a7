//! The network between agents. Each direction of each pair can fail on its own.

use super::clock::SimTime;
use super::rng::Rng;

/// The quality of all links.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkQuality {
    /// The percentage of messages that are lost.
    pub(crate) loss: u32,
    /// The percentage of messages that are duplicated.
    pub(crate) duplicates: u32,
    /// The percentage of messages that are heavily delayed, and therefore reordered.
    pub(crate) stragglers: u32,
    /// The maximum normal delay, in microseconds.
    pub(crate) delay: u64,
    /// The maximum delay of a straggler.
    pub(crate) straggler_delay: u64,
}

impl LinkQuality {
    pub(crate) const FINE: Self = Self { loss: 0, duplicates: 0, stragglers: 0, delay: 1_500, straggler_delay: 0 };
    pub(crate) const USUAL: Self =
        Self { loss: 1, duplicates: 2, stragglers: 1, delay: 3_000, straggler_delay: 400_000 };
    pub(crate) const STORM: Self =
        Self { loss: 25, duplicates: 15, stragglers: 15, delay: 40_000, straggler_delay: 2_500_000 };
}

#[derive(Debug)]
pub(crate) struct Network {
    size: usize,
    cut: Vec<bool>,
    pub(crate) link_quality: LinkQuality,
    pub(crate) sent: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) cut_off: u64,
}

impl Network {
    pub(crate) fn new(size: usize) -> Self {
        Self {
            size,
            cut: vec![false; size * size],
            link_quality: LinkQuality::USUAL,
            sent: 0,
            lost: 0,
            duplicated: 0,
            cut_off: 0,
        }
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[from * self.size + to]
    }

    pub(crate) fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        self.cut[from * self.size + to] = cut;
    }

    pub(crate) fn heal(&mut self) {
        self.cut.fill(false);
    }

    /// Returns the arrival times of a message's zero, one or two copies.
    pub(crate) fn arrivals(&mut self, from: usize, to: usize, now: SimTime, rng: &mut Rng) -> [Option<SimTime>; 2] {
        if self.is_cut(from, to) {
            self.cut_off += 1;
            return [None, None];
        }
        if rng.percent(self.link_quality.loss) {
            self.lost += 1;
            return [None, None];
        }
        let first = Some(now + self.delay(rng));
        let second = rng.percent(self.link_quality.duplicates).then(|| now + self.delay(rng));
        self.duplicated += u64::from(second.is_some());
        [first, second]
    }

    fn delay(&self, rng: &mut Rng) -> u64 {
        if rng.percent(self.link_quality.stragglers) {
            return rng.range(self.link_quality.delay, self.link_quality.straggler_delay);
        }
        rng.range(100, self.link_quality.delay)
    }
}
