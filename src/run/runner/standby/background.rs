//! Threads and processes with a low priority.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::process::Command;
use tokio::sync::oneshot;

/// That of the command `nice`. On a busy machine the work is slow, and still ends.
const NICENESS: i32 = 10;

/// Does work that may block. It gets a thread of its own, because a thread cannot get its priority back.
pub(super) async fn work<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("standby".to_owned()).spawn(move || {
        // On Linux this changes the calling thread, and the processes that it starts. A sandbox may refuse it.
        rustix::process::nice(NICENESS).ok();
        drop(done.send(work()));
    })?;
    result.await.map_err(io::Error::other)
}

/// Runs a process to its end. After `limit`, or when the agent stops, it is killed with its children.
pub(super) async fn process(mut command: Command, limit: Duration) -> io::Result<Output> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
    let runtime = tokio::runtime::Handle::current();
    let start = move || {
        let _entered = runtime.enter();
        command.spawn()
    };
    let child = work(start).await??;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let output = tokio::time::timeout(limit, child.wait_with_output()).await;
    let output = output.map_err(|_| io::Error::other(format!("it has not ended after {} seconds", limit.as_secs())))?;
    group.0 = None;
    output
}

/// A group of processes that is killed when this is dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // It may have ended by itself.
            rustix::process::kill_process_group(leader, Signal::KILL).ok();
        }
    }
}
