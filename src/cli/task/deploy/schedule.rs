//! Decides which tasks of a directory are planned or deployed side by side.

use std::collections::BTreeSet;
use std::sync::mpsc;

/// The maximum number of requests in progress.
pub(super) const PARALLEL_MAX: usize = 8;

/// Starts each task after those that it depends on. Tasks are numbered in dependency order.
#[derive(Debug)]
pub(super) struct Schedule {
    dependencies: Vec<Vec<usize>>,
    unstarted: BTreeSet<usize>,
    running: BTreeSet<usize>,
    /// How many tasks may be in progress.
    limit: usize,
}

/// What a pass over the directory does next.
pub(super) enum Step<T> {
    /// This task's dependencies have finished. It may get a request.
    Start(usize),
    /// This task's request has this result.
    Finish(usize, T),
}

/// How a pass continues after a [`Step`].
pub(super) enum Next<R> {
    /// Send this request for the task.
    Send(R),
    /// The task is done, and one more may be in progress from now on.
    Widen,
    /// The task is done.
    Done,
}

impl Schedule {
    pub(super) fn new(dependencies: Vec<Vec<usize>>, limit: usize) -> Self {
        Self { unstarted: (0..dependencies.len()).collect(), dependencies, running: BTreeSet::new(), limit }
    }

    /// Returns the next task to start, if one may start now.
    fn next(&mut self) -> Option<usize> {
        let has_finished = |task: &usize| !self.unstarted.contains(task) && !self.running.contains(task);
        let mut ready = self.unstarted.iter().filter(|task| self.dependencies[**task].iter().all(has_finished));
        let task = *ready.next().filter(|_| self.running.len() < self.limit)?;
        self.unstarted.remove(&task);
        self.running.insert(task);
        Some(task)
    }

    fn finish(&mut self, task: usize, allows_one_more: bool) {
        self.running.remove(&task);
        self.limit = PARALLEL_MAX.min(self.limit + usize::from(allows_one_more));
    }

    /// Runs a pass. Only `send` leaves this thread, so `step` prints each task's output whole.
    pub(super) fn run<R: Send, T: Send, E>(
        mut self,
        send: impl Fn(usize, R) -> T + Sync,
        mut step: impl FnMut(Step<T>) -> Result<Next<R>, E>,
    ) -> Result<(), E> {
        let (sender, results) = mpsc::channel();
        std::thread::scope(|scope| {
            loop {
                let (task, next) = match self.next() {
                    Some(task) => (task, step(Step::Start(task))?),
                    None if self.running.is_empty() => return Ok(()),
                    None => {
                        let (task, output) = results.recv().expect("this thread has a sender");
                        (task, step(Step::Finish(task, output))?)
                    }
                };
                match next {
                    Next::Send(request) => {
                        let (send, sender) = (&send, sender.clone());
                        scope.spawn(move || drop(sender.send((task, send(task, request)))));
                    }
                    Next::Widen => self.finish(task, true),
                    Next::Done => self.finish(task, false),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_all(schedule: &mut Schedule) -> Vec<usize> {
        std::iter::from_fn(|| schedule.next()).collect()
    }

    #[test]
    fn each_success_allows_one_more_task_up_to_the_maximum() {
        let mut schedule = Schedule::new(vec![Vec::new(); 100], 1);
        let mut sizes = Vec::new();
        for _ in 0..6 {
            let started = start_all(&mut schedule);
            sizes.push(started.len());
            for task in started {
                schedule.finish(task, true);
            }
        }
        assert_eq!(sizes, [1, 2, 4, 8, 8, 8]);
    }

    #[test]
    fn a_task_waits_only_for_its_dependencies() {
        let mut schedule = Schedule::new(vec![vec![], vec![0], vec![], vec![1]], PARALLEL_MAX);
        assert_eq!(start_all(&mut schedule), [0, 2]);
        schedule.finish(0, false);
        assert_eq!(start_all(&mut schedule), [1]);
    }
}
