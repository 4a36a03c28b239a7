//! Which keys of the `task` block the API accepts: all that `raw/task.rs` declares, except those listed here.
//!
//! `tests/cli/task_keys.rs` deploys every other key to an agent and reads it back.

use crate::raw::task::{CONDITIONS, INPUTS, RawTask};
use crate::read::{Key, Read as _};

/// The keys that only the agents' configuration files can set, because they confine runs or are paths on an agent.
pub const FILE_ONLY: [&str; 6] = ["working_dir", "policy.command", "run_env", "run_as", "no_new_privs", "limits"];

/// The keys that have another name in the API: deprecated ones, and the files that the CLI sends as `variables`.
const REPLACED: [&str; 4] = ["services", "source", "source_input", "variable_files"];

/// Returns the top-level fields of an API task object.
pub(crate) fn api_fields() -> Vec<&'static str> {
    let keys = RawTask::KEYS.iter().map(|key| key.name);
    keys.filter(|key| !FILE_ONLY.contains(key) && !REPLACED.contains(key)).chain(["conditions"]).collect()
}

/// Returns the path of every task key that holds a value, such as `policy.retries` or `condition.consul-kv.path`.
pub fn all() -> Vec<String> {
    let with_labels = |key: &Key| match key.name {
        "condition" => Key { nested: &CONDITIONS, ..*key },
        "module_input" => Key { nested: &INPUTS, ..*key },
        _ => *key,
    };
    RawTask::KEYS.iter().flat_map(|key| paths(&with_labels(key))).collect()
}

fn paths(key: &Key) -> Vec<String> {
    if key.nested.is_empty() {
        return vec![key.name.to_owned()];
    }
    key.nested.iter().flat_map(paths).map(|path| format!("{}.{path}", key.name)).collect()
}
