//! `encrypt` and `encrypt_file`: the gossip encryption keys, or an explicit opt-out.
//!
//! `encrypt` holds one key. A file can hold several, one per line: the first encrypts, and all decrypt. Blank lines and
//! `#` comments are ignored.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use quorate_base::secret::looks_like_secret;
use quorate_base::text_file::key_lines;
use quorate_proto::seal::RING_MAX;

use super::{ConfigContext, secret};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::cluster::RawGossip;
use crate::read::Spanned;
use crate::settings::ClusterKey;
use crate::source;
use crate::span::Span;

/// The gossip encryption setting.
pub(super) enum GossipEncryption {
    /// A non-empty list of distinct keys that fits in the keyring. The first encrypts, and all decrypt.
    Keys(Vec<ClusterKey>),
    /// Neither `encrypt` nor `encrypt_file` is set.
    Missing,
    /// `encrypt = "none"`.
    Disabled,
    /// The configured key is invalid. The error is already reported.
    Invalid,
}

/// Resolves the gossip encryption keys from `encrypt` or `encrypt_file`.
pub(super) fn gossip_encryption(
    gossip: &RawGossip,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> GossipEncryption {
    let (key_text, span, source_name) = match (&gossip.encrypt, &gossip.encrypt_file) {
        (Some(encrypt), Some(file)) if encrypt.span.file == file.span.file => {
            let message = "`encrypt` and `encrypt_file` are both set";
            problems.add(Diagnostic::error(message).at(&file.key, "and here").at(&encrypt.key, "the key is here"));
            return GossipEncryption::Invalid;
        }
        // A key on the command line takes precedence over one in a configuration file.
        (_, Some(file)) => {
            let Some(text) = key_file(file, config_context, problems) else { return GossipEncryption::Invalid };
            (text.trim().to_owned(), &file.span, "the file")
        }
        (Some(encrypt), None) => {
            let had_errors = problems.has_errors();
            let text = secret::render(encrypt, ("gossip", "encrypt"), false, config_context, problems);
            if text.is_empty() && problems.has_errors() && !had_errors {
                return GossipEncryption::Invalid;
            }
            (text.trim().to_owned(), &encrypt.span, "it")
        }
        (None, None) if gossip.invalid_keys.iter().any(|key| key.starts_with("encrypt")) => {
            return GossipEncryption::Invalid;
        }
        (None, None) => return GossipEncryption::Missing,
    };
    if key_text == "none" {
        let message = "traffic between the agents is not encrypted and not authenticated";
        let warning = Diagnostic::warning(message).at(span, "disabled here");
        problems.add(warning.help(
            "anyone who reaches the port can join, become the leader and run tasks; `quorate keygen` generates a key",
        ));
        return GossipEncryption::Disabled;
    }
    let from_file = gossip.encrypt_file.is_some();
    let lines: Vec<(usize, &str)> =
        if from_file { key_lines(&key_text).collect() } else { vec![(1, key_text.as_str())] };
    let mut keys: Vec<ClusterKey> = Vec::new();
    for (number, line) in &lines {
        let subject = if lines.len() > 1 { format!("line {number} of {source_name}") } else { source_name.to_owned() };
        match decode_key(line) {
            Ok(key) if keys.contains(&key) => {
                return report_invalid_key(problems, span, &format!("{subject} repeats a key"));
            }
            Ok(key) => keys.push(key),
            Err(reason) => return report_invalid_key(problems, span, &format!("{subject} {reason}")),
        }
    }
    if keys.is_empty() {
        return report_invalid_key(problems, span, &format!("{source_name} contains no key"));
    }
    if keys.len() > RING_MAX {
        return report_invalid_key(
            problems,
            span,
            &format!("{source_name} contains {} keys, at most {RING_MAX} are allowed", keys.len()),
        );
    }
    GossipEncryption::Keys(keys)
}

/// Reads a key file. Returns `None` after reporting an error.
pub(super) fn key_file(
    file: &Spanned<String>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<String> {
    let help = if looks_like_secret(&file.value) {
        "write the key into a file, and specify its path here".to_owned()
    } else {
        format!("generate a key with: quorate keygen > {}", file.value)
    };
    source::read_referenced_file(file, &config_context.path(&file.value), &help, problems)
}

/// Decodes one base64 gossip encryption key, or returns why it is invalid.
fn decode_key(key_text: &str) -> Result<ClusterKey, String> {
    match STANDARD.decode(key_text).or_else(|_| STANDARD_NO_PAD.decode(key_text)) {
        Ok(bytes) => match <[u8; 32]>::try_from(bytes.as_slice()) {
            Ok(bytes) => Ok(ClusterKey::new(bytes)),
            Err(_) => Err(format!("contains {} bytes", bytes.len())),
        },
        Err(_) => Err("is not base64".to_owned()),
    }
}

fn report_invalid_key(problems: &mut Diagnostics, span: &Span, reason: &str) -> GossipEncryption {
    problems.add(
        Diagnostic::error("the gossip encryption key must be 32 bytes in base64")
            .at(span, reason)
            .help("generate one with `quorate keygen` and use it on every agent; \"none\" disables encryption"),
    );
    GossipEncryption::Invalid
}
