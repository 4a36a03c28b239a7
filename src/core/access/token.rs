//! Token format and hashing.
//!
//! A token is `qrt_`, 64 hex digits of secret (256 random bits) and 8 hex digits of checksum. The prefix lets secret
//! scanners find tokens in source code. The checksum detects a mistyped token without querying other agents.
//!
//! Agents store a single BLAKE3 hash. Slow, salted hashes are meant for guessable, user-chosen passwords. Guessing 256
//! random bits is infeasible at any hash speed, and a slow hash would make it easier to overload the agent.

use std::fmt;

use data_encoding::HEXLOWER;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::hex;

/// The prefix of every token.
pub const PREFIX: &str = "qrt_";
const CHECKSUM_LEN: usize = 4;
const TOKEN_LEN: usize = PREFIX.len() + 2 * (32 + CHECKSUM_LEN);

/// The contexts of the two hashes differ, so neither hash reveals the other.
const HASH_CONTEXT: &str = "quorate 2026-11-28 hash of a token";
const CHECKSUM_CONTEXT: &str = "quorate 2026-11-28 checksum of a token";

/// A token's secret. Displayed only once, when it is generated.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The stored hash of a token.
#[derive(Clone, Copy, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct TokenHash([u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(..)")
    }
}

/// Compares in constant time.
impl PartialEq for TokenHash {
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

impl Eq for TokenHash {}

impl TokenHash {
    /// Returns the hash in its stored form of 64 hex digits.
    pub fn to_hex(self) -> String {
        hex(&self.0)
    }

    /// Parses 64 hex digits. Returns `None` for any other input.
    pub fn from_hex(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }

    /// Returns a truncated hash for small tables, where a collision only costs an attempt.
    pub fn short(self) -> u64 {
        self.0.iter().take(8).fold(0, |acc, byte| (acc << 8) | u64::from(*byte))
    }
}

/// Why a string is not a well-formed token. Detected locally, without querying other agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The string does not have the token prefix.
    #[error("it does not start with {PREFIX}, so it is not a Quorate token")]
    MissingPrefix,
    /// The string is a mistyped or truncated token.
    #[error("its checksum is wrong, so it is mistyped or incomplete")]
    Mistyped,
}

impl Secret {
    /// Creates a secret from 256 random bits.
    pub fn new(random: [u8; 32]) -> Self {
        Self(random)
    }

    /// Parses a token and verifies its checksum.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let digits = text.strip_prefix(PREFIX).ok_or(TokenError::MissingPrefix)?;
        if text.len() != TOKEN_LEN || !digits.is_ascii() {
            return Err(TokenError::Mistyped);
        }
        let (secret, checksum) = digits.split_at(64);
        let secret = Self(parse_hex(secret).ok_or(TokenError::Mistyped)?);
        if secret.checksum() == checksum { Ok(secret) } else { Err(TokenError::Mistyped) }
    }

    /// Returns the plaintext token, which only its owner may see.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}{}", hex(&self.0), self.checksum())
    }

    /// Returns the hash that is stored in place of the secret.
    pub fn hash(&self) -> TokenHash {
        TokenHash(blake3::derive_key(HASH_CONTEXT, &self.0))
    }

    fn checksum(&self) -> String {
        hex(&blake3::derive_key(CHECKSUM_CONTEXT, &self.0)[..CHECKSUM_LEN])
    }
}

/// Asserts that any token that parses also round-trips. Used by the target in `fuzz/` and by `tests/fuzz_brief.rs`.
#[cfg(feature = "testing")]
pub fn fuzz_token(bytes: &[u8]) -> bool {
    let Some(text) = std::str::from_utf8(bytes).ok() else { return false };
    match Secret::parse(text) {
        Ok(secret) => {
            assert_eq!(secret.reveal(), text);
            true
        }
        Err(_) => false,
    }
}

/// Parses 64 lowercase hex digits.
fn parse_hex(text: &str) -> Option<[u8; 32]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_token_round_trips_and_has_the_expected_format() {
        let secret = Secret::new([0xa5; 32]);
        let text = secret.reveal();
        assert_eq!((text.len(), &text[..8]), (TOKEN_LEN, "qrt_a5a5"));
        assert_eq!(Secret::parse(&text), Ok(secret.clone()));
        assert_eq!(TokenHash::from_hex(&secret.hash().to_hex()), Some(secret.hash()));
        assert_ne!(secret.hash(), Secret::new([0xa4; 32]).hash());
    }

    #[test]
    fn a_mistyped_token_is_distinguished_from_other_text() {
        let text = Secret::new([7; 32]).reveal();
        for at in PREFIX.len()..text.len() {
            let mut wrong = text.clone().into_bytes();
            wrong[at] = if wrong[at] == b'0' { b'1' } else { b'0' };
            assert_eq!(Secret::parse(std::str::from_utf8(&wrong).unwrap()), Err(TokenError::Mistyped), "digit {at}");
        }
        for wrong in ["qrt_", "qrt_x", &text[..text.len() - 1], &format!("{text}0"), &text.replace('7', "G")] {
            assert_eq!(Secret::parse(wrong), Err(TokenError::Mistyped), "{wrong}");
        }
        assert_eq!(Secret::parse(&text.to_uppercase()), Err(TokenError::MissingPrefix));
        for foreign in ["", "root", "8f246b77-f3e1-ff88-5b48-8ec93abf3e05", "QRT_00", " qrt_"] {
            assert_eq!(Secret::parse(foreign), Err(TokenError::MissingPrefix), "{foreign}");
        }
    }

    #[test]
    fn debug_output_redacts_the_secret_and_its_hash() {
        let secret = Secret::new([9; 32]);
        assert_eq!(format!("{secret:?} {:?}", secret.hash()), "Secret(..) TokenHash(..)");
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "(qrt_)?\\PC{0,90}") {
            drop(Secret::parse(&text));
        }

        #[test]
        fn every_secret_is_read_back(random in any::<[u8; 32]>()) {
            prop_assert_eq!(Secret::parse(&Secret::new(random).reveal()), Ok(Secret::new(random)));
        }
    }
}
