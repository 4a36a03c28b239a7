//! Hashes everything that a run depends on. Agents of different releases compare the hash, so it must remain stable.

use blake3::Hasher;

use crate::definition::{Fingerprint, MODULE_HASH_LEN};
use crate::task::{InputsDocument, StartAttempt};

fn add(hasher: &mut Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
}

/// Starts the hash of a command; the caller adds the executable. Includes the agent, because a command's effect may be
/// local to one machine. `env` holds the environment variables that the task sets.
pub fn for_command<'a>(
    inputs: &InputsDocument<'_>,
    agent: &str,
    argv: &[String],
    env: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Hasher {
    let mut hasher = Hasher::new();
    add(&mut hasher, agent.as_bytes());
    for arg in argv {
        add(&mut hasher, arg.as_bytes());
    }
    add(&mut hasher, &inputs.to_bytes());
    for (name, value) in env {
        add(&mut hasher, name.as_bytes());
        add(&mut hasher, value.as_bytes());
    }
    hasher
}

/// Returns the fingerprint of a module run. `module` is the hash of the module files, and `inputs` holds the name and
/// content of every other Terraform input.
pub fn for_module(module: &[u8; 32], inputs: &[(&str, String)]) -> Fingerprint {
    let mut hasher = Hasher::new();
    for (name, content) in inputs.iter().map(|(name, text)| (*name, text.as_bytes())).chain([("module", &module[..])]) {
        add(&mut hasher, name.as_bytes());
        add(&mut hasher, content);
    }
    with_module_prefix(module, &hasher)
}

/// Extends a fingerprint with data that the task watches but does not pass to its module, because a change to that data
/// also requires a run.
pub fn with_watched(start: &StartAttempt, base: Fingerprint) -> Fingerprint {
    let Some(watched) = start.inputs.trigger_only_data(&start.spec) else { return base };
    with_module_prefix(&base, Hasher::new().update(&base).update(watched.to_string().as_bytes()))
}

/// Limits a command's fingerprint to one `boot` of a machine or container, because the command's effect may not outlive
/// it. A scheduled command waits for its next scheduled time instead. Returns `None` if the boot matters and is unknown.
pub fn with_boot(start: &StartAttempt, base: Fingerprint, boot: Option<&str>) -> Option<Fingerprint> {
    if start.spec.module().is_some() || start.spec.runs_only_on_schedule() {
        return Some(base);
    }
    Some(*Hasher::new().update(&base).update(boot?.as_bytes()).finalize().as_bytes())
}

/// Finalizes the hash, keeping the module hash as a prefix so that an event can report a module change.
fn with_module_prefix(module: &[u8; 32], hasher: &Hasher) -> Fingerprint {
    let mut hash = *hasher.finalize().as_bytes();
    hash[..MODULE_HASH_LEN].copy_from_slice(&module[..MODULE_HASH_LEN]);
    hash
}
