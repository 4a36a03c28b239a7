//! The benchmark task, which appends its start time to a file. The file shows which agent was the leader when.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// One run of the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunStart {
    /// The start time, on `CLOCK_MONOTONIC`.
    pub(crate) at: Duration,
    /// The epoch.
    pub(crate) epoch: u64,
    /// The agent ID.
    pub(crate) agent: String,
}

/// `CLOCK_MONOTONIC`, the same in every process of this machine.
pub(crate) fn now() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    let part = |part: i64| u64::try_from(part).unwrap_or(0);
    Duration::from_secs(part(now.tv_sec)) + Duration::from_nanos(part(now.tv_nsec))
}

/// Runs the task: appends one line. `args` are the file and the agent.
pub(crate) fn append(args: &[String], epoch: &str) -> std::io::Result<()> {
    let at = now().as_nanos();
    let [file, agent] = args else { return Err(std::io::Error::other("mark FILE AGENT")) };
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(file)?;
    file.write_all(format!("{at} {epoch} {agent}\n").as_bytes())
}

/// All run starts so far, in the order in which they were written. An incomplete last line is ignored.
pub(crate) fn read(file: &Path) -> Vec<RunStart> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let complete = text.rfind('\n').map_or("", |end| &text[..end]);
    let parse = |line: &str| {
        let mut fields = line.split(' ');
        let at = Duration::from_nanos(fields.next()?.parse().ok()?);
        Some(RunStart { at, epoch: fields.next()?.parse().ok()?, agent: fields.next()?.to_owned() })
    };
    complete.lines().filter_map(parse).collect()
}
