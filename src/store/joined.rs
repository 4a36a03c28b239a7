//! Records when a data directory first joined its cluster, which distinguishes a replacement machine from a restarted
//! spare, and with which configured addresses it last joined.
//!
//! Both are separate files, because earlier releases reject a database with an unknown record. A directory without the
//! time is treated as old, which only delays a voter change. Without the addresses, they count as unedited.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use tracing::warn;

/// The file inside the data directory: milliseconds since 1970.
pub(super) const FILE: &str = "quorate.joined";
/// The file with `join` and `contacts` as they were written, one address per line.
pub(super) const ADDRESSES_FILE: &str = "quorate.seeds";

/// Stores the time at which the directory joined.
pub(super) fn record(file: &Path, unix_ms: i64) {
    let open_result = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
    if let Err(error) =
        open_result.and_then(|mut handle| writeln!(handle, "{unix_ms}").and_then(|()| handle.sync_all()))
    {
        warn!(
            %error,
            file = %file.display(),
            "failed to store the join time: after a restart, this agent is treated as a spare"
        );
    }
}

/// Stores the configured addresses with which the directory joined.
pub(super) fn record_addresses(file: &Path, addresses: &[String]) {
    let text: String = addresses.iter().flat_map(|address| [address, "\n"]).collect();
    if let Err(error) = quorate_base::atomic_file::write(file, text.as_bytes(), 0o600) {
        warn!(%error, file = %file.display(), "failed to store the join addresses");
    }
}

/// Returns the stored addresses, if there are any.
pub(super) fn addresses(file: &Path) -> Option<Vec<String>> {
    Some(fs::read_to_string(file).ok()?.lines().map(str::to_owned).collect())
}

/// Returns how long ago the directory joined. Setting the clock far back does not make the directory look new.
pub(super) fn age(file: &Path, unix_ms: u64) -> Option<Duration> {
    let joined_at_ms: u64 = fs::read_to_string(file).ok()?.trim().parse().ok()?;
    Some(Duration::from_millis(unix_ms.abs_diff(joined_at_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_unknown_without_a_recorded_join_time() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        assert_eq!(age(&file, 5_000), None);
        record(&file, 3_600_000);
        assert_eq!(age(&file, 3_605_000), Some(Duration::from_secs(5)));
        assert_eq!(age(&file, 0), Some(Duration::from_hours(1)));
        fs::write(&file, "").unwrap();
        assert_eq!(age(&file, 5_000), None);
    }
}
