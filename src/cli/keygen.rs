//! `quorate keygen`: prints a new key for `encrypt`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::TryRng as _;
use rand::rngs::SysRng;

use super::output::{Failure, print_stdout};

/// Prints a new key.
pub(super) fn run() -> Result<(), Failure> {
    print_stdout(&format!("{}\n", generate_key()?))
}

/// Generates a base64-encoded 32-byte key from the operating system's RNG.
pub(super) fn generate_key() -> Result<String, Failure> {
    let mut key = [0_u8; 32];
    SysRng
        .try_fill_bytes(&mut key)
        .map_err(|error| Failure::new(format!("cannot get randomness from the system: {error}")))?;
    Ok(STANDARD.encode(key))
}
