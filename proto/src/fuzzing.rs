//! Fuzzing entry points, one per network-facing decoder. Each takes arbitrary bytes and panics only on a bug.
//!
//! The targets in `fuzz/` call these functions, as does `tests/fuzz_brief.rs` on every test run. A decoder may reject
//! any input; each function checks the properties of accepted values. It returns whether a value was accepted, so that
//! tests can verify that their inputs get past the first checks.
//!
//! # Adding a decoder
//!
//! Add a function (here, or public in the decoder's module), a one-line target in `fuzz/fuzz_targets/`, a directory of
//! the same name in `fuzz/corpus/`, and a line in `tests/fuzz_brief.rs`, which checks that all four exist. Put the
//! function behind its crate's `testing` feature.

use crate::codec::{self, Wire};
use crate::identity::Identity;
use crate::message::{Message, Renewal, Voters};
use crate::noise::{Channel, Handshake};
use crate::seal::{DATAGRAM_MAX, Decryptor, DropReason, Key, Kind};

/// The cluster name that the inputs target. Its key is the bytes 0 to 31.
const CLUSTER_NAME: &str = "edge";

/// Fuzzes a raw datagram.
pub fn datagram(bytes: &[u8]) -> bool {
    let mut accepted = false;
    for key in [None, key()] {
        let mut decryptor = Decryptor::new(CLUSTER_NAME, key.as_ref());
        if let Ok(decrypted) = decryptor.decrypt(bytes) {
            accepted = true;
            assert!(bytes.len() <= DATAGRAM_MAX && decrypted.plaintext.len() < bytes.len());
            assert_eq!(decryptor.decrypt(bytes), Err(DropReason::Replayed), "a datagram is accepted once");
            if decrypted.kind != Kind::Gossip {
                control_message(&decrypted.plaintext);
            }
        }
    }
    accepted
}

/// Fuzzes a decrypted control message, identity, voter set or short renewal.
pub fn control_message(bytes: &[u8]) -> bool {
    let message = check_canonical::<Message>(bytes);
    let identity = check_canonical::<Identity>(bytes);
    let voters = check_canonical::<Voters>(bytes);
    let renewal = check_canonical::<Renewal>(bytes);
    message || identity || voters || renewal
}

/// Fuzzes a control connection's byte stream. The first byte sets the read size for the rest.
pub fn control_stream(bytes: &[u8]) -> bool {
    let Some((&chunk_size, bytes)) = bytes.split_first() else { return false };
    let chunk_size = usize::from(chunk_size).max(1);
    let plaintext_accepted = fuzz_connection(bytes, chunk_size, None);
    let encrypted_accepted = fuzz_connection(bytes, chunk_size, key().as_ref());
    assert!(!encrypted_accepted, "a frame got through without the key");
    plaintext_accepted
}

/// Gives the bytes to a responder, and then to a channel after a real handshake. Returns whether it read a frame.
fn fuzz_connection(bytes: &[u8], chunk_size: usize, key: Option<&Key>) -> bool {
    let (Ok(mut initiator), Ok(mut responder), Ok(mut fuzzed_responder)) = (
        Handshake::initiator(CLUSTER_NAME, key),
        Handshake::responder(CLUSTER_NAME, key),
        Handshake::responder(CLUSTER_NAME, key),
    ) else {
        return false;
    };
    let mut received_frame = false;
    if bytes.chunks(chunk_size).all(|part| fuzzed_responder.feed(part).is_ok())
        && fuzzed_responder.poll_output().is_some()
    {
        received_frame |= fuzzed_responder.finish().is_ok_and(|mut channel| drain(&mut channel));
    }
    let hello = initiator.poll_output().unwrap_or_default();
    assert!(
        responder.feed(&hello).is_ok() && responder.poll_output().is_some(),
        "the responder rejected a valid hello"
    );
    if let Ok(mut channel) = responder.finish() {
        for part in bytes.chunks(chunk_size) {
            channel.feed(part);
            received_frame |= drain(&mut channel);
        }
    }
    received_frame
}

fn drain(channel: &mut Channel) -> bool {
    let mut received_frame = false;
    while let Ok(Some(frame)) = channel.next_frame() {
        received_frame = true;
        control_message(&frame);
    }
    received_frame
}

/// Checks that an accepted value re-encodes to the same bytes.
fn check_canonical<T: Wire>(bytes: &[u8]) -> bool {
    let Ok(value) = codec::decode_frame::<T>(bytes) else { return false };
    assert_eq!(codec::encode(&value).ok().as_deref(), Some(bytes), "a value has two encodings");
    true
}

fn key() -> Option<Key> {
    let bytes: Vec<u8> = (0..32).collect();
    Key::from_bytes(&bytes)
}
