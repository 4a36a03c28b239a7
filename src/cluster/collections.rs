//! Sorting and collecting that compile to little code.
//!
//! The standard library generates a complete sorting algorithm for every call of `sort_by` or `sort_by_key`, and for every
//! `collect()` into a B-tree. Hundreds of such copies cost build time and megabytes. Prefer these methods, unless a profile
//! shows that the call is hot.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Collects into B-trees by insertion.
pub trait Collect: Iterator + Sized {
    /// Collects pairs into a map. The last value of a repeated key wins, as with `collect()`.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// Collects items into a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: Iterator> Collect for I {}

/// Stable sorts that share one copy of the algorithm.
pub trait Sort<T> {
    /// Sorts with a comparison function, like [`slice::sort_by`].
    fn stable_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Sorts by a key that is computed once for each item, like [`slice::sort_by_cached_key`].
    fn stable_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Sorts in ascending order, like [`slice::sort`].
    fn stable_sort(&mut self)
    where
        T: Ord,
    {
        self.stable_sort_by(T::cmp);
    }
}

impl<T> Sort<T> for [T] {
    fn stable_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let indexes = sorted_indexes(self.len(), &|a, b| compare(&self[a], &self[b]));
        permute(self, indexes);
    }

    fn stable_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        if self.len() > 1 {
            let keys: Vec<K> = self.iter().map(key).collect();
            permute(self, sorted_indexes(keys.len(), &|a, b| keys[a].cmp(&keys[b])));
        }
    }
}

fn sorted_indexes(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..length).collect();
    indexes.sort_by(|a, b| compare(*a, *b));
    indexes
}

/// Moves the item at `sources[n]` to position `n`, one cycle of the permutation at a time.
fn permute<T>(items: &mut [T], mut sources: Vec<usize>) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            items.swap(position, source);
            position = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_match_the_standard_library(pairs in prop::collection::vec((0..9_u8, any::<u8>()), 0..70)) {
            let [mut expected, mut by_key, mut by_comparison] = [(); 3].map(|()| pairs.clone());
            expected.sort_by_key(|pair| pair.0);
            by_key.stable_sort_by_key(|pair| pair.0);
            by_comparison.stable_sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert_eq!((&by_key, &by_comparison), (&expected, &expected));
            prop_assert_eq!(pairs.iter().collect_set(), pairs.iter().collect::<BTreeSet<_>>());
            prop_assert_eq!(pairs.iter().copied().collect_map(), BTreeMap::from_iter(pairs));
        }
    }
}
