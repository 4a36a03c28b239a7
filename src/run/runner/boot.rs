//! Identifies the current boot of this machine or container.

use std::fs;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

/// Returns a value that changes with a reboot and in a new or restarted container, but not when only the agent
/// restarts. Returns `None` if the kernel's boot ID cannot be read.
pub(super) fn current() -> Option<&'static str> {
    static BOOT: LazyLock<Option<String>> = LazyLock::new(|| {
        let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        // Containers share the kernel's boot ID. The mount namespace is of no use, because systemd creates one for
        // each start of the agent.
        let container = [init_start_time(), namespace("pid"), namespace("net"), root_creation_time()];
        Some(kernel + &container.map(Option::unwrap_or_default).join(" "))
    });
    BOOT.as_deref()
}

/// Returns the start time of PID 1, which differs even if the kernel reuses a namespace number.
fn init_start_time() -> Option<String> {
    Some(procfs::process::Process::new(1).ok()?.stat().ok()?.starttime.to_string())
}

fn namespace(kind: &str) -> Option<String> {
    Some(fs::read_link(format!("/proc/self/ns/{kind}")).ok()?.display().to_string())
}

/// Returns when the root directory was created, which distinguishes containers that share a host's or pod's namespaces.
fn root_creation_time() -> Option<String> {
    Some(fs::metadata("/").ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos().to_string())
}
