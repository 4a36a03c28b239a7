//! The limit of open files and sockets of this process.
//!
//! The kernel has a soft limit, which applies, and a hard limit, up to which a process can raise the soft one. The soft
//! limit is 1,024 on most machines. The agent raises it after the start of its guardian, so runs keep the original
//! limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files and sockets for gossip, control connections, the store, large values, Consul, and the listener for runs.
const NON_API_DESCRIPTORS: u64 = 2_048;

/// Raises the limit of open files to what the agent may need. Returns the limits for the API, which are lower (with a
/// warning) if the machine does not allow enough files.
pub(super) fn make_room(wanted: quorate_api::Limits) -> quorate_api::Limits {
    let needed = wanted.connections as u64 + NON_API_DESCRIPTORS;
    let now = getrlimit(Resource::Nofile);
    // `None` means that there is no limit.
    let soft = now.current.unwrap_or(u64::MAX);
    let reached = if soft >= needed {
        soft
    } else {
        let current = now.maximum.map_or(needed, |hard| hard.min(needed));
        match setrlimit(Resource::Nofile, Rlimit { current: Some(current), ..now }) {
            Ok(()) => current,
            Err(error) => {
                tracing::warn!(%error, "the limit of open files cannot be raised");
                soft
            }
        }
    };
    let fits = fitting(wanted, reached);
    if fits != wanted {
        tracing::warn!(
            open_files = reached,
            connections = fits.connections,
            "the limit of open files is too low for limits {{ http_max_conns = {} }}: raise it (LimitNOFILE, ulimit -n) to {needed}",
            wanted.connections
        );
    }
    fits
}

/// The API gets what the other users of descriptors leave, but at least half of all.
fn fitting(wanted: quorate_api::Limits, descriptors: u64) -> quorate_api::Limits {
    let left = descriptors.saturating_sub(NON_API_DESCRIPTORS).max(descriptors / 2).max(1);
    let connections = wanted.connections.min(usize::try_from(left).unwrap_or(usize::MAX));
    quorate_api::Limits { connections, per_client: wanted.per_client.min(connections) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_gets_the_remaining_descriptors_or_half_of_all() {
        let fits = |descriptors| {
            let limits = fitting(quorate_api::Limits { connections: 768, per_client: 200 }, descriptors);
            (limits.connections, limits.per_client)
        };
        assert_eq!(fits(1 << 20), (768, 200));
        assert_eq!(fits(2_816), (768, 200));
        assert_eq!(fits(1_024), (512, 200));
        assert_eq!(fits(256), (128, 128));
    }
}
