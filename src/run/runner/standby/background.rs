//! Low-priority threads and processes.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use quorate_base::process::output_at_exit;
use rustix::process::{Pid, Signal};
use tokio::process::Command;
use tokio::sync::oneshot;

/// The default of the `nice` command. On a busy machine, the work is slow but still finishes.
const NICENESS: i32 = 10;

/// Runs blocking work at low priority. Uses a dedicated thread, because a thread cannot regain its priority.
pub(super) async fn work<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (result_tx, result) = oneshot::channel();
    std::thread::Builder::new().name("standby".to_owned()).spawn(move || {
        // On Linux, this affects the calling thread and the processes that it starts. A sandbox may deny it.
        rustix::process::nice(NICENESS).ok();
        drop(result_tx.send(work()));
    })?;
    result.await.map_err(io::Error::other)
}

/// Runs a process to completion. Kills it and its children after `timeout`, or when the agent stops.
pub(super) async fn run_process(mut command: Command, timeout: Duration) -> io::Result<Output> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
    let runtime = tokio::runtime::Handle::current();
    let start = move || {
        let _entered = runtime.enter();
        command.spawn()
    };
    let child = work(start).await??;
    let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let output = tokio::time::timeout(timeout, output_at_exit(child)).await;
    let output = output.map_err(|_| io::Error::other(format!("timed out after {} seconds", timeout.as_secs())))?;
    group.0 = None;
    output
}

/// A process group that is killed on drop.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // The group may have exited already.
            rustix::process::kill_process_group(leader, Signal::KILL).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_is_complete_although_its_child_holds_the_pipes() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "while [ -d \"$0\" ]; do sleep 0.1; done & echo out; echo error >&2"]).arg(dir.path());
        let output = run_process(command, Duration::from_secs(20)).await.unwrap();
        assert_eq!((&output.stdout[..], &output.stderr[..]), (&b"out\n"[..], &b"error\n"[..]));
    }
}
