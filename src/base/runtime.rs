//! Spawns tasks on the Tokio runtime.
//!
//! Tokio compiles its task machinery several times for every future or closure type that it is given. These functions box
//! the work first, so that all callers share one copy for the price of an allocation.

use std::any::Any;
use std::pin::Pin;

use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts an asynchronous task, like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Starts blocking work on another thread, like [`tokio::task::spawn_blocking`]. The work starts immediately, and continues
/// if the returned future is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send + 'static {
    output_of(start_blocking(Box::new(|| Box::new(work()))))
}

fn start_blocking(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

async fn output_of<T: 'static>(task: JoinHandle<AnyOutput>) -> Result<T, JoinError> {
    Ok(*task.await?.downcast().expect("the work returns this type"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_and_runs_without_being_awaited() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        let (sender, receiver) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(spawn(receiver).await.unwrap(), Ok(7));
    }
}
