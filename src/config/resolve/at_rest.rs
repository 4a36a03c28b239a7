//! `at_rest`: the keys that encrypt stored data.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use quorate_base::text_file::key_lines;

use super::{ConfigContext, seal};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::cluster::RawAtRest;
use crate::read::Spanned;
use crate::settings::{AtRest, ClusterKey};

/// Maximum number of keys in a file. A rotation needs two.
const KEYS_MAX: usize = 16;

/// Resolves the `at_rest` block. Returns `None` if stored data is not encrypted.
pub(super) fn at_rest(
    raw: &Spanned<RawAtRest>,
    gossip_keys: &[ClusterKey],
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<AtRest> {
    let encrypts = raw.value.enabled.as_ref().is_none_or(|enabled| enabled.value);
    if let Some(file) = &raw.value.key_file {
        return from_file(file, encrypts, config_context, problems);
    }
    if gossip_keys.is_empty() {
        let message = "`at_rest` needs a key: this cluster has no gossip encryption key";
        let help = "generate one with `quorate keygen > FILE`, copy it to every agent, and set key_file = \"FILE\"";
        problems.add(Diagnostic::error(message).at(&raw.key, "no `key_file` here, and no `encrypt_file`").help(help));
        return None;
    }
    Some(AtRest::new(None, encrypts))
}

/// Reads a file with one key per line. The first one encrypts.
fn from_file(
    file: &Spanned<String>,
    encrypts: bool,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<AtRest> {
    let text = seal::key_file(file, config_context, problems)?;
    let mut keys = Vec::new();
    for (line_number, line) in key_lines(&text) {
        let bytes = STANDARD.decode(line).or_else(|_| STANDARD_NO_PAD.decode(line)).ok();
        let Some(key) = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok()) else {
            let message = format!("line {line_number} of the key file is not 32 bytes in base64");
            let help = "use one key from `quorate keygen` per line; the first one encrypts, and all of them decrypt";
            problems.add(Diagnostic::error(message).at(&file.span, "this file").help(help));
            return None;
        };
        keys.push(key);
    }
    if keys.is_empty() || keys.len() > KEYS_MAX {
        let message = format!("the key file has {} keys, expected 1 to {KEYS_MAX}", keys.len());
        problems.add(Diagnostic::error(message).at(&file.span, "this file").help("generate one with `quorate keygen`"));
        return None;
    }
    Some(AtRest::new(Some(keys), encrypts))
}
