//! JSON that is compressed when it would not fit into its register. A value that does not fit costs a file of its own.

use quorate_proto::at_rest;
use quorate_proto::message::INLINE_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::parts;

/// The first bytes of a compressed value.
const MAGIC: &[u8] = b"\0QrZ\x01";

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    let text = serde_json::to_vec(value).expect("plain data can be encoded");
    if text.len() + at_rest::OVERHEAD <= INLINE_MAX { text } else { [MAGIC, &parts::compress(&text)].concat() }
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match bytes.strip_prefix(MAGIC) {
        Some(compressed) => serde_json::from_slice(&parts::head(compressed, parts::VALUE_MAX)).ok(),
        None => serde_json::from_slice(bytes).ok(),
    }
}
