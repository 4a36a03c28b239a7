//! Spawns tasks on the Tokio runtime.
//!
//! Tokio compiles its task machinery several times for every future or closure type that it is given. These functions box
//! the work first, so that all callers share one copy for the price of an allocation.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::JoinHandle;

type AnyOutput = Box<dyn Any + Send>;

/// Starts an asynchronous task, like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Starts blocking work on another thread, like [`tokio::task::spawn_blocking`]. The work starts immediately, and continues
/// if the returned future is dropped.
///
/// Awaiting it cannot fail: a panic ends the process, and a runtime that shuts down drops the waiting task too.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { task: start_blocking(Box::new(|| Box::new(work()))), output: PhantomData }
}

fn start_blocking(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

/// A future for the output of [`spawn_blocking`].
#[derive(Debug)]
pub struct BlockingTask<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match ready!(Pin::new(&mut self.task).poll(context)) {
            Ok(output) => Poll::Ready(*output.downcast().expect("the work returns this type")),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_shutting_down) => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_and_runs_without_being_awaited() {
        assert_eq!(spawn_blocking(|| "done").await, "done");
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(spawn(receiver).await.unwrap(), Ok(7));
    }

    #[tokio::test]
    #[should_panic(expected = "in the work")]
    async fn a_panic_in_blocking_work_reaches_the_caller() {
        spawn_blocking(|| panic!("in the work")).await;
    }
}
