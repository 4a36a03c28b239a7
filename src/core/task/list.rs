//! An ordered list with one item per task, for snapshots.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

/// One item per task. Copies share their memory: cloning takes constant time, and changing an item logarithmic time.
#[derive(Debug, Clone)]
pub struct TaskList<T>(RedBlackTreeMapSync<u64, Arc<T>>);

impl<T> TaskList<T> {
    /// The items in order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.values()
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets the item at a position, unless an equal one is there. Positions may have gaps.
    pub(super) fn set(&mut self, position: u64, item: Arc<T>)
    where
        T: PartialEq,
    {
        if self.0.get(&position) != Some(&item) {
            self.0.insert_mut(position, item);
        }
    }

    pub(super) fn remove(&mut self, position: u64) {
        self.0.remove_mut(&position);
    }
}

impl<T> Default for TaskList<T> {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::default())
    }
}

impl<T> FromIterator<Arc<T>> for TaskList<T> {
    fn from_iter<I: IntoIterator<Item = Arc<T>>>(items: I) -> Self {
        Self((0..).zip(items).collect())
    }
}
