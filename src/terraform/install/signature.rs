//! Verifies HashiCorp's signature of a file.
//!
//! `aws-lc-rs` implements the cryptography. This module only extracts the integers from the OpenPGP packets (RFC 9580,
//! sections 4.2, 5.2.3 and 5.5.2), and only in the format that HashiCorp uses: version 4, RSA, SHA-2. Everything else
//! is rejected. The `pgp` crate would pull in all of its ciphers for one RSA signature.
//!
//! `hashicorp.gpg` is the key `C874 011F 0AB4 0511 0D02 1055 3436 5D94 72D7 468F` from
//! <https://www.hashicorp.com/.well-known/pgp-key.txt>, as written by `gpg --export`, with only the signing subkeys.
//! All keys in it are trusted. Expiration dates are ignored, because releases outlive the subkey that signed them.

use aws_lc_rs::signature::{
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RsaPublicKeyComponents,
};

/// The short key ID, as used in signature file names.
pub(super) const KEY_ID: &str = "72D7468F";
const KEYS: &[u8] = include_bytes!("hashicorp.gpg");

/// OpenPGP packet types.
const SIGNATURE: u8 = 2;
const PUBLIC_KEY: u8 = 6;
const PUBLIC_SUBKEY: u8 = 14;

const VERSION: u8 = 4;
const RSA: u8 = 1;
/// The signature type for a binary document, as opposed to a key or a text document.
const BINARY_DOCUMENT: u8 = 0;

/// Verifies a detached signature. The error is human-readable.
pub(super) fn verify(file: &[u8], signature: &[u8]) -> Result<(), &'static str> {
    let mut reason = "it is not an OpenPGP signature that uses RSA and SHA-2";
    for (_, body) in packets(signature).filter(|(kind, _)| *kind == SIGNATURE) {
        match is_valid(file, body) {
            Some(true) => return Ok(()),
            Some(false) => reason = "it is for another file, or from another key",
            None => {}
        }
    }
    Err(reason)
}

/// Verifies one signature packet. Returns `None` if its format is unsupported.
fn is_valid(file: &[u8], body: &[u8]) -> Option<bool> {
    let mut reader = Reader(body);
    let &[VERSION, BINARY_DOCUMENT, RSA, hash] = reader.take(4)? else { return None };
    let algorithm = match hash {
        8 => &RSA_PKCS1_2048_8192_SHA256,
        9 => &RSA_PKCS1_2048_8192_SHA384,
        10 => &RSA_PKCS1_2048_8192_SHA512,
        _ => return None,
    };
    let hashed_len = reader.length(2)?;
    reader.take(hashed_len)?;
    let hashed_data = body.get(..6 + hashed_len)?;
    // The subpackets that are not signed, and the first two bytes of the hash.
    let unhashed_len = reader.length(2)?;
    reader.take(unhashed_len + 2)?;
    let signature = reader.read_mpi()?;
    let message = [file, hashed_data, &[VERSION, 0xff], &u32::try_from(hashed_data.len()).ok()?.to_be_bytes()].concat();
    Some(keys().any(|key| {
        // OpenPGP omits leading zeros.
        let mut padded = vec![0; key.n.len().saturating_sub(signature.len())];
        padded.extend(signature);
        key.verify(algorithm, &message, &padded).is_ok()
    }))
}

fn keys() -> impl Iterator<Item = RsaPublicKeyComponents<&'static [u8]>> {
    packets(KEYS).filter(|(kind, _)| matches!(*kind, PUBLIC_KEY | PUBLIC_SUBKEY)).filter_map(|(_, body)| {
        let mut reader = Reader(body);
        let &[VERSION, _, _, _, _, RSA] = reader.take(6)? else { return None };
        Some(RsaPublicKeyComponents { n: reader.read_mpi()?, e: reader.read_mpi()? })
    })
}

/// Type and body of each packet, up to the first one that is damaged or has no definite length.
fn packets(bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut reader = Reader(bytes);
    std::iter::from_fn(move || {
        let tag = *reader.take(1)?.first()?;
        let (kind, length) = match tag >> 6 {
            0b10 if tag & 3 < 3 => ((tag >> 2) & 0xf, reader.length(1 << (tag & 3))?),
            0b11 => match reader.length(1)? {
                short @ ..192 => (tag & 0x3f, short),
                high @ 192..224 => (tag & 0x3f, ((high - 192) << 8) + reader.length(1)? + 192),
                255 => (tag & 0x3f, reader.length(4)?),
                _ => return None,
            },
            _ => return None,
        };
        Some((kind, reader.take(length)?))
    })
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn length(&mut self, bytes: usize) -> Option<usize> {
        Some(self.take(bytes)?.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte)))
    }

    /// Reads a multiprecision integer, which is prefixed with its length in bits.
    fn read_mpi(&mut self) -> Option<&'a [u8]> {
        let bits = self.length(2)?;
        self.take(bits.div_ceil(8))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The checksums of a release and their signature, as HashiCorp has published them.
    pub(in super::super) const SUMS: &[u8] = include_bytes!("sample_SHA256SUMS");
    pub(in super::super) const SIGNATURE: &[u8] = include_bytes!("sample_SHA256SUMS.sig");

    #[test]
    fn a_published_signature_is_valid_with_either_kind_of_header() {
        assert_eq!(keys().map(|key| key.n.len()).collect::<Vec<_>>(), [512; 3]);
        assert_eq!(verify(SUMS, SIGNATURE), Ok(()));
        let as_gpg_writes_it = [&[0x89, 0x02, 0x1c], &SIGNATURE[3..]].concat();
        assert_eq!(verify(SUMS, &as_gpg_writes_it), Ok(()));
    }

    #[test]
    fn a_changed_file_or_signature_is_refused() {
        assert!(verify(&SUMS[1..], SIGNATURE).is_err());
        assert!(verify(SUMS, KEYS).is_err(), "signatures of keys are not for files");
        for length in 0..SIGNATURE.len() {
            assert!(verify(SUMS, &SIGNATURE[..length]).is_err(), "{length}");
        }
        // Bytes 27 and 28 repeat the beginning of the hash, and nothing depends on them.
        for place in (0..27).chain([31, 200, SIGNATURE.len() - 1]) {
            let mut changed = SIGNATURE.to_vec();
            changed[place] ^= 1;
            assert!(verify(SUMS, &changed).is_err(), "{place}");
        }
    }
}
