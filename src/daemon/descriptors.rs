//! The process's open file limit.
//!
//! The kernel enforces a soft limit, 1,024 on most machines, which a process can raise up to the hard limit. The agent
//! raises it after starting its guardian, so runs keep the original limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files and sockets for gossip, control connections, the store, large values, Consul, and the listener for runs.
const NON_API_DESCRIPTORS: u64 = 2_048;

/// Raises the open file limit to what the agent may need. Returns the API limits, reduced with a warning if the machine
/// does not allow enough files.
pub(super) fn raise_limit(configured: quorate_api::Limits) -> quorate_api::Limits {
    let required = configured.connections as u64 + NON_API_DESCRIPTORS;
    let rlimit = getrlimit(Resource::Nofile);
    // `None` means that there is no limit.
    let soft = rlimit.current.unwrap_or(u64::MAX);
    let effective_limit = if soft >= required {
        soft
    } else {
        let current = rlimit.maximum.map_or(required, |hard| hard.min(required));
        match setrlimit(Resource::Nofile, Rlimit { current: Some(current), ..rlimit }) {
            Ok(()) => current,
            Err(error) => {
                tracing::warn!(%error, "failed to raise the open file limit");
                soft
            }
        }
    };
    let capped = cap_limits(configured, effective_limit);
    if capped != configured {
        tracing::warn!(
            open_files = effective_limit,
            connections = capped.connections,
            "the open file limit is too low for limits {{ http_max_conns = {} }}: raise it (LimitNOFILE, \
             ulimit -n) to {required}",
            configured.connections
        );
    }
    capped
}

/// Caps the API limits at the unreserved descriptors, or at half of all descriptors if that is more.
fn cap_limits(configured: quorate_api::Limits, descriptors: u64) -> quorate_api::Limits {
    let available = descriptors.saturating_sub(NON_API_DESCRIPTORS).max(descriptors / 2).max(1);
    let connections = configured.connections.min(usize::try_from(available).unwrap_or(usize::MAX));
    quorate_api::Limits { connections, per_client: configured.per_client.min(connections) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_gets_the_remaining_descriptors_or_half_of_all() {
        let capped = |descriptors| {
            let limits = cap_limits(quorate_api::Limits { connections: 768, per_client: 200 }, descriptors);
            (limits.connections, limits.per_client)
        };
        assert_eq!(capped(1 << 20), (768, 200));
        assert_eq!(capped(2_816), (768, 200));
        assert_eq!(capped(1_024), (512, 200));
        assert_eq!(capped(256), (128, 128));
    }
}
