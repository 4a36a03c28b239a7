//! Success markers for scheduled commands, which a guardian leaves for the next agent that uses its data directory
//! (docs/internals/protocol.md, O16).
//!
//! These successes may not have reached any other agent. Each marker is an empty file named after the run and its
//! ticket. The guardian only creates them on exit, because a hung disk must not prevent it from terminating runs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use quorate_cluster::RunSuccess;
use tokio::sync::mpsc;
use tracing::warn;

use super::leftovers;

const PREFIX: &str = "succeeded-";
/// Minimum age for deleting a marker, because an agent that read it may exit before storing the success.
const RETENTION: Duration = Duration::from_hours(7 * 24);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the path of the marker file that records a run's success for the next agent.
pub fn marker_path(data_dir: &Path, RunSuccess { run, ticket }: RunSuccess) -> PathBuf {
    data_dir.join(format!("{PREFIX}{run}.{}", ticket.map_or_default(|ticket| ticket.to_string())))
}

fn parse(name: &str) -> Option<RunSuccess> {
    let (run, ticket) = name.strip_prefix(PREFIX)?.split_once('.')?;
    Some(RunSuccess { run: run.parse().ok()?, ticket: ticket.parse().ok() })
}

/// Creates a marker and syncs it so that it survives a machine crash. Blocks.
pub(super) fn create_marker(file: &Path) -> io::Result<()> {
    File::create(file)?.sync_all()?;
    file.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// Streams the successes left by previous guardians, followed by those of guardians that are still running. Call this
/// before starting this agent's guardian. Blocks.
pub fn follow(data_dir: &Path) -> mpsc::UnboundedReceiver<RunSuccess> {
    let (sender, successes) = mpsc::unbounded_channel();
    let (mut live_guardians, data_dir) = (leftovers::live_guardians(data_dir), data_dir.to_owned());
    let forward = move || {
        if let Err(error) = read(&data_dir, |success| sender.send(success).unwrap_or_default()) {
            warn!(%error, "failed to read the previous agent's successful runs: they may be repeated");
        }
    };
    forward();
    if !live_guardians.is_empty() {
        thread::spawn(move || {
            while !live_guardians.is_empty() {
                thread::sleep(POLL_INTERVAL);
                if live_guardians.extract_if(.., |guardian| leftovers::live_process(*guardian).is_none()).count() > 0 {
                    forward();
                }
            }
        });
    }
    successes
}

fn read(data_dir: &Path, mut on_success: impl FnMut(RunSuccess)) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let Some(success) = entry.file_name().to_str().and_then(parse) else { continue };
        on_success(success);
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > RETENTION) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use quorate_core::task::RunId;

    use super::*;

    #[test]
    fn success_markers_are_read_on_every_start_until_they_expire() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] =
            [(1, None), (2, Some(7))].map(|(run, ticket)| RunSuccess { run: RunId::from_u128(run), ticket });
        for success in [old, new] {
            create_marker(&marker_path(dir.path(), success)).unwrap();
        }
        File::open(marker_path(dir.path(), old)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        fs::write(dir.path().join("succeeded-notes.txt"), "").unwrap();
        let start = || {
            let mut successes = follow(dir.path());
            let mut all: Vec<_> = std::iter::from_fn(|| successes.try_recv().ok()).collect();
            all.sort_by_key(|success| success.run);
            all
        };
        assert_eq!([start(), start()], [vec![old, new], vec![new]]);
    }
}
