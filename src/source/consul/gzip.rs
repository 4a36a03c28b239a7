//! Decompresses Consul's responses. Its JSON is repetitive, so gzip saves most of the traffic.

use std::io::Read as _;

use flate2::read::MultiGzDecoder;

/// Decompresses a body. Stops after `limit` + 1 bytes, so that a small body cannot exhaust the memory.
pub(super) fn decompress(body: &[u8], limit: usize) -> std::io::Result<Vec<u8>> {
    let mut output = Vec::new();
    // A response without a body may have the header too.
    if !body.is_empty() {
        MultiGzDecoder::new(body).take(limit as u64 + 1).read_to_end(&mut output)?;
    }
    Ok(output)
}
