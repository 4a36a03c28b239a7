//! Disables core dumps for the agent and its guardian, because their memory contains cluster keys. Runs keep the limit
//! that the agent was started with.

use std::sync::OnceLock;

use rustix::io;
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};

/// The command-line value for "no limit".
const UNLIMITED: &str = "unlimited";

/// The soft core dump limit in bytes, or `None` if unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit(Option<u64>);

/// The limit that this process was started with.
static ORIGINAL_LIMIT: OnceLock<Limit> = OnceLock::new();

/// Disables core dumps for this process. `run_limit` is the limit for runs, if it differs from this process's current
/// limit.
///
/// # Errors
/// Fails if a system call fails, in which case core dumps are still possible.
pub fn disable(run_limit: Option<Limit>) -> io::Result<()> {
    let limit = getrlimit(Resource::Core);
    ORIGINAL_LIMIT.get_or_init(|| run_limit.unwrap_or(Limit(limit.current)));
    setrlimit(Resource::Core, Rlimit { current: Some(0), ..limit })?;
    // The limit applies to files only, not to a program to which the kernel pipes the dump.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
}

/// Restores the original limit before an `exec`. This process's own memory is still never dumped.
///
/// # Errors
/// Fails without side effects if the system call fails.
pub fn restore_limit() -> io::Result<()> {
    ORIGINAL_LIMIT.get().map_or(Ok(()), |original| set(*original))
}

/// Returns the limit for runs as a command-line argument, if this process has disabled its own core dumps.
pub(super) fn limit_arg() -> Option<String> {
    ORIGINAL_LIMIT.get().map(|original| original.0.map_or_else(|| UNLIMITED.to_owned(), |bytes| bytes.to_string()))
}

/// Parses a limit from a command-line argument.
pub(super) fn parse(arg: &str) -> Option<Limit> {
    if arg == UNLIMITED { Some(Limit(None)) } else { arg.parse().ok().map(|bytes| Limit(Some(bytes))) }
}

/// Sets the soft limit.
pub(super) fn set(Limit(current): Limit) -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current, ..getrlimit(Resource::Core) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_or_none() {
        let known = ["0", "4096", "unlimited"].map(parse);
        assert_eq!(known, [Some(0), Some(4096), None].map(|bytes| Some(Limit(bytes))));
        assert_eq!((parse(""), parse("-1"), parse("many")), (None, None, None));
    }
}
