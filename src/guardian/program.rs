//! Selects the guardian binary.
//!
//! `quorate guardian` always works. `quorate-guardian` is a small binary with the same code, in the same directory. It
//! uses less memory, because a large binary's pages dominate the resident size. It is only used if it was built from
//! the same sources ([`SOURCE_HASH`]), because the protocol between agent and guardian is unversioned.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// File name of the standalone guardian, next to the agent binary.
const NAME: &str = "quorate-guardian";
/// The flag for the compatibility check. The guardian exits with 0 if its source hash matches the argument.
pub(super) const CHECK_SOURCE_HASH: &str = "--is-from";

/// A hash of the guardian's source files.
pub(super) const SOURCE_HASH: u64 = hash_sources(&[
    env!("CARGO_PKG_VERSION").as_bytes(),
    include_bytes!("limits.rs"),
    include_bytes!("cgroup.rs"),
    include_bytes!("../base/clock.rs"),
    include_bytes!("core_dumps.rs"),
    include_bytes!("environment.rs"),
    include_bytes!("frames.rs"),
    include_bytes!("launch.rs"),
    include_bytes!("message.rs"),
    include_bytes!("lib.rs"),
    include_bytes!("spawn_request.rs"),
    include_bytes!("signals.rs"),
    include_bytes!("stderr.rs"),
    include_bytes!("successes.rs"),
    include_bytes!("tree.rs"),
    include_bytes!("../cluster/clock.rs"),
    include_bytes!("../../proto/src/codec.rs"),
    include_bytes!("../../proto/src/ids.rs"),
    include_bytes!("server/agent.rs"),
    include_bytes!("server/authority.rs"),
    include_bytes!("server.rs"),
    include_bytes!("server/output.rs"),
    include_bytes!("server/phase.rs"),
    include_bytes!("server/release.rs"),
    include_bytes!("server/run.rs"),
    include_bytes!("server/spawn.rs"),
    include_bytes!("server/startup.rs"),
    include_bytes!("server/state_relay.rs"),
    include_bytes!("server/terminated.rs"),
    include_bytes!("server/tracker.rs"),
    include_bytes!("server/wakeups.rs"),
]);

/// Computes an FNV-1a hash, which is sufficient to distinguish builds.
const fn hash_sources(sources: &[&[u8]]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut source = 0;
    while source < sources.len() {
        let mut offset = 0;
        while offset < sources[source].len() {
            hash = (hash ^ sources[source][offset] as u64).wrapping_mul(0x0100_0000_01b3);
            offset += 1;
        }
        source += 1;
    }
    hash
}

/// Returns the guardian binary to use with the agent binary `exe`.
pub(super) fn choose(exe: &Path) -> PathBuf {
    let standalone = exe.with_file_name(NAME);
    let mut probe = Command::new(&standalone);
    probe.arg("guardian").arg(CHECK_SOURCE_HASH).arg(SOURCE_HASH.to_string());
    probe.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // Fall back to the agent binary if the standalone guardian is missing or is for another build or platform.
    if probe.status().is_ok_and(|status| status.success()) { standalone } else { exe.to_owned() }
}

/// Whether this binary's source hash equals `hash`.
pub(super) fn has_source_hash(hash: Option<&OsStr>) -> bool {
    hash.is_some_and(|hash| *hash == *SOURCE_HASH.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_hash_covers_every_guardian_source_file() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let own = include_str!("program.rs");
        let names = |dir: &Path| {
            let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
            let sources = entries.filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "rs"));
            sources.map(|name| name.into_string().unwrap()).collect::<Vec<_>>()
        };
        let server = names(&dir.join("server")).into_iter().map(|name| format!("server/{name}"));
        // These files run in the agent.
        let agents = ["client.rs", "leftovers.rs", "orphans.rs", "program.rs", "reaper.rs"];
        let here = names(dir).into_iter().filter(|name| !agents.contains(&name.as_str()));
        for file in server.chain(here) {
            assert!(own.contains(&format!("include_bytes!(\"{file}\")")), "{file} is not part of the source hash");
        }
    }

    #[test]
    fn different_sources_produce_a_different_hash() {
        let of = |text: &str| hash_sources(&[b"0.1.0", text.as_bytes()]);
        assert_ne!(of("a"), of("b"));
        assert!(has_source_hash(Some(OsStr::new(&SOURCE_HASH.to_string()))));
        assert!(!has_source_hash(Some(OsStr::new("1"))) && !has_source_hash(None));
    }

    #[test]
    fn the_agent_binary_is_used_if_the_guardian_binary_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let exe = dir.path().join("quorate");
        assert_eq!(choose(&exe), exe);
    }
}
