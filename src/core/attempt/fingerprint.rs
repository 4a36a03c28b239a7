//! One hash of everything that a run depends on. Agents of different releases compare it, so its bytes must stay.

use blake3::Hasher;

use crate::definition::{Fingerprint, MODULE_HASH};
use crate::task::Start;

fn add(hasher: &mut Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
}

/// The hash of a command, to which the caller adds the program. It includes the agent, because the effect of a command may
/// be only on its machine. `env`: the variables that the task sets.
pub fn of_command<'a>(
    start: &Start,
    agent: &str,
    argv: &[String],
    env: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Hasher {
    let mut hasher = Hasher::new();
    add(&mut hasher, agent.as_bytes());
    for word in argv {
        add(&mut hasher, word.as_bytes());
    }
    add(&mut hasher, &start.inputs.document(&start.spec).to_bytes());
    for (name, value) in env {
        add(&mut hasher, name.as_bytes());
        add(&mut hasher, value.as_bytes());
    }
    hasher
}

/// The hash of a module with this hash of its files. `given`: the name and the text of all that Terraform gets besides.
pub fn of_module(module: &[u8; 32], given: &[(&str, String)]) -> Fingerprint {
    let mut hasher = Hasher::new();
    for (name, content) in given.iter().map(|(name, text)| (*name, text.as_bytes())).chain([("module", &module[..])]) {
        add(&mut hasher, name.as_bytes());
        add(&mut hasher, content);
    }
    beginning_with(module, &hasher)
}

/// Completes either hash with the data that only triggers the task. A change of that needs a run too.
pub fn with_watched(start: &Start, found: Fingerprint) -> Fingerprint {
    let Some(watched) = start.inputs.only_watched(&start.spec) else { return found };
    beginning_with(&found, Hasher::new().update(&found).update(watched.to_string().as_bytes()))
}

/// The first bytes stay those of the module, so that an event can say that the module has changed.
fn beginning_with(module: &[u8; 32], hasher: &Hasher) -> Fingerprint {
    let mut whole = *hasher.finalize().as_bytes();
    whole[..MODULE_HASH].copy_from_slice(&module[..MODULE_HASH]);
    whole
}
