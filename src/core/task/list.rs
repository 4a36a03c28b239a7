//! An ordered list with one item per task, for snapshots.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::{TaskName, TaskReport};
use crate::definition::TaskSpec;

/// An item of a [`TaskList`].
pub trait TaskItem: PartialEq {
    /// The name of the item's task.
    fn task_name(&self) -> &TaskName;
}

impl TaskItem for TaskReport {
    fn task_name(&self) -> &TaskName {
        &self.name
    }
}

impl TaskItem for TaskSpec {
    fn task_name(&self) -> &TaskName {
        &self.name
    }
}

/// One item per task. Copies share their memory: cloning takes constant time, and changing an item logarithmic time.
#[derive(Debug, Clone)]
pub struct TaskList<T> {
    items: RedBlackTreeMapSync<u64, Arc<T>>,
    /// The position of each item by name. May also list tasks that were filtered out.
    positions: RedBlackTreeMapSync<TaskName, u64>,
}

impl<T: TaskItem> TaskList<T> {
    /// The items in order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.items.values()
    }

    /// The item of the task with this name.
    pub fn get(&self, task: &str) -> Option<&Arc<T>> {
        self.items.get(self.positions.get(task)?)
    }

    /// Whether the task with this name has an item.
    pub fn contains(&self, task: &str) -> bool {
        self.get(task).is_some()
    }

    /// Returns a list with what `map` returns for each item, which must belong to the same task.
    #[must_use]
    pub fn filter_map(&self, map: impl Fn(&Arc<T>) -> Option<Arc<T>>) -> Self {
        let items = self.items.iter().filter_map(|(position, item)| Some((*position, map(item)?)));
        Self { items: items.collect(), positions: self.positions.clone() }
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.items.size()
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Sets the item at a position, unless an equal one is there. Positions may have gaps, and each belongs to one task
    /// until it is removed.
    pub(super) fn set(&mut self, position: u64, item: Arc<T>) {
        match self.items.get(&position) {
            Some(old) if *old == item => return,
            Some(_) => {}
            None => self.positions.insert_mut(item.task_name().clone(), position),
        }
        self.items.insert_mut(position, item);
    }

    pub(super) fn remove(&mut self, position: u64) {
        if let Some(item) = self.items.get(&position) {
            self.positions.remove_mut(item.task_name());
            self.items.remove_mut(&position);
        }
    }
}

impl<T> Default for TaskList<T> {
    fn default() -> Self {
        Self { items: RedBlackTreeMapSync::default(), positions: RedBlackTreeMapSync::default() }
    }
}

impl<T: TaskItem> FromIterator<Arc<T>> for TaskList<T> {
    fn from_iter<I: IntoIterator<Item = Arc<T>>>(items: I) -> Self {
        let mut list = Self::default();
        for (position, item) in (0..).zip(items) {
            list.set(position, item);
        }
        list
    }
}
