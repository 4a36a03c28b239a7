//! Control connections: a handshake that proves cluster membership, followed by frames in both directions.
//!
//! Both sides send a hello (magic, version, mode), so that a mismatch produces a clear error. With a group key, they
//! run the Noise pattern `NNpsk0`. Ephemeral keys provide forward secrecy, and a pre-shared key derived from the group
//! key and cluster name admits only members. An attacker can replay a recorded first message but cannot send a frame
//! that decrypts, so a responder acts on frames, not on handshakes.
//!
//! During key rotation, the initiator picks a key and the responder identifies it by trial: only the right key verifies
//! the first message's tag. This costs a few hashes for each of up to [`RING_MAX`](crate::seal::RING_MAX) keys, and
//! happens before the key exchange. A responder without the key closes the connection, and the initiator redials with
//! its next key.
//!
//! Without a key, the hello contains a hash of the cluster name, and nothing is encrypted.
//!
//! After the handshake, each direction is a stream of *frames* (u32 big-endian length, bytes). With a key, the stream
//! is split into *records* (u16 big-endian length, one Noise message), so that frame lengths are authenticated too.
//!
//! This module is sans-IO. The driver owns the sockets and the handshake timeout, interprets frames, and closes the
//! connection after any error. Only randomness comes from the system instead of an argument, because Noise's ephemeral
//! keys must never come from a seed.

mod channel;

#[cfg(test)]
mod tests;

pub use channel::{Channel, FrameError};

use bytes::{Buf, BytesMut};
use snow::HandshakeState;

use crate::seal::{Fingerprint, Key, MAGIC, MODE_PLAIN, MODE_SEALED, Ring, VERSION, name_hash};

/// Maximum size of a handshake message. The peer is not authenticated yet, so nothing larger is accepted.
pub const HANDSHAKE_MAX: usize = 64;
/// The Noise protocol used with a key.
pub const NOISE_PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";

const HELLO_LEN: usize = 4;
const NAME_HASH_LEN: usize = 16;
/// An ephemeral public key and the tag of an empty payload.
const NOISE_MESSAGE_LEN: usize = 32 + 16;
const PSK_CONTEXT: &str = "quorate 2026 v1 control connection psk";
const PROLOGUE: &[u8] = b"quorate control";

/// A handshake error. Close the connection; only the initiator should retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The first bytes are not [`MAGIC`].
    #[error("the peer does not speak the control protocol")]
    Magic,
    /// The peer uses a different protocol version.
    #[error("the peer speaks version {0} of the control protocol, this agent speaks {VERSION}")]
    Version(u8),
    /// One side has a key and the other has none.
    #[error("only one side uses encryption: set the same `encrypt` on all agents")]
    Mode,
    /// Unencrypted mode: the cluster names differ.
    #[error("the peer has a different cluster name")]
    ClusterMismatch,
    /// Encrypted mode: the keys or cluster names differ, or the message is corrupt.
    #[error("the peer has a different gossip encryption key or cluster name")]
    DecryptionFailed,
    /// A local cryptographic failure, such as an unavailable random number source.
    #[error("noise: {0}")]
    Noise(String),
    /// `finish` was called too early. This is a bug.
    #[error("the handshake is not finished")]
    Unfinished,
}

impl HandshakeError {
    /// Returns the reason as a metric label.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Magic => "magic",
            Self::Version(_) => "version",
            Self::Mode => "mode",
            Self::ClusterMismatch => "foreign_cluster",
            Self::DecryptionFailed => "bad_seal",
            Self::Noise(_) => "noise",
            Self::Unfinished => "unfinished",
        }
    }
}

/// One side of the handshake. Write the bytes from [`Handshake::poll_output`] and pass received bytes to
/// [`Handshake::feed`] until [`Handshake::is_finished`]. Then drain the output once more and call
/// [`Handshake::finish`].
pub struct Handshake {
    secret: KeyState,
    name: String,
    name_hash: [u8; NAME_HASH_LEN],
    initiator: bool,
    peer_verified: bool,
    key_fingerprint: Option<Fingerprint>,
    input: BytesMut,
    output: Option<Vec<u8>>,
}

enum KeyState {
    /// There is no key.
    None,
    /// The responder has received nothing yet. The initiator may use any of these keys.
    Candidates(Ring),
    /// The key is known.
    Selected(Box<HandshakeState>),
}

impl Handshake {
    /// Creates the dialing side, which sends the first message.
    pub fn initiator(cluster_name: &str, key: Option<&Key>) -> Result<Self, HandshakeError> {
        Self::start(cluster_name, key, true, None)
    }

    /// Creates the accepting side.
    pub fn responder(cluster_name: &str, key: Option<&Key>) -> Result<Self, HandshakeError> {
        Self::start(cluster_name, key, false, None)
    }

    /// Creates an accepting side that allows any key in the ring.
    pub fn responder_with_keyring(cluster_name: &str, ring: Option<&Ring>) -> Self {
        let secret = ring.map_or(KeyState::None, |ring| KeyState::Candidates(ring.clone()));
        Self::with_secret(cluster_name, secret, false, None)
    }

    fn with_secret(
        cluster_name: &str,
        secret: KeyState,
        initiator: bool,
        key_fingerprint: Option<Fingerprint>,
    ) -> Self {
        let (name, name_hash) = (cluster_name.to_owned(), name_hash(cluster_name));
        Self {
            secret,
            name,
            name_hash,
            initiator,
            peer_verified: false,
            key_fingerprint,
            input: BytesMut::new(),
            output: None,
        }
    }

    fn start(
        cluster_name: &str,
        key: Option<&Key>,
        initiator: bool,
        ephemeral: Option<&[u8; 32]>,
    ) -> Result<Self, HandshakeError> {
        let secret = match key {
            Some(key) => {
                let state = build_noise_state(cluster_name, key, &name_hash(cluster_name), initiator, ephemeral)?;
                KeyState::Selected(Box::new(state))
            }
            None => KeyState::None,
        };
        let mut this = Self::with_secret(cluster_name, secret, initiator, key.map(Fingerprint::from_key));
        if initiator {
            this.write_handshake()?;
        }
        Ok(this)
    }

    /// Returns the fingerprint of the connection's key, once the peer's handshake message is verified.
    pub fn key_fingerprint(&self) -> Option<Fingerprint> {
        self.key_fingerprint.filter(|_| self.peer_verified)
    }

    /// Consumes bytes from the peer, in chunks of any size. Bytes after the handshake are buffered for the channel.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), HandshakeError> {
        self.input.extend_from_slice(bytes);
        if self.peer_verified {
            return Ok(());
        }
        self.check_hello()?;
        let size = HELLO_LEN + self.body_size();
        if self.input.len() < size {
            return Ok(());
        }
        let message = self.input.split_to(size);
        self.read_handshake(&message[HELLO_LEN..])?;
        self.peer_verified = true;
        if self.initiator { Ok(()) } else { self.write_handshake() }
    }

    /// Returns the bytes to write now, if any.
    pub fn poll_output(&mut self) -> Option<Vec<u8>> {
        self.output.take()
    }

    /// Whether the peer's message has arrived and is valid.
    pub fn is_finished(&self) -> bool {
        self.peer_verified
    }

    /// Converts the handshake into a channel, including any data already received.
    pub fn finish(self) -> Result<Channel, HandshakeError> {
        if !self.peer_verified || self.output.is_some() {
            return Err(HandshakeError::Unfinished);
        }
        let transport = match self.secret {
            KeyState::Selected(state) => {
                Some(state.into_transport_mode().map_err(|e| HandshakeError::Noise(e.to_string()))?)
            }
            KeyState::None | KeyState::Candidates(_) => None,
        };
        Ok(Channel::new(transport, self.input))
    }

    fn mode(&self) -> u8 {
        if self.is_sealed() { MODE_SEALED } else { MODE_PLAIN }
    }

    /// Returns the size of a handshake message after its four-byte hello.
    fn body_size(&self) -> usize {
        if self.is_sealed() { NOISE_MESSAGE_LEN } else { NAME_HASH_LEN }
    }

    fn is_sealed(&self) -> bool {
        !matches!(self.secret, KeyState::None)
    }

    /// Rejects at the first wrong byte, because a peer with another protocol may send less than a whole hello.
    fn check_hello(&self) -> Result<(), HandshakeError> {
        let hello = &self.input[..self.input.len().min(HELLO_LEN)];
        if hello.iter().zip(MAGIC).any(|(got, want)| *got != want) {
            return Err(HandshakeError::Magic);
        }
        match hello.get(2) {
            Some(&version) if version != VERSION => return Err(HandshakeError::Version(version)),
            _ => {}
        }
        match hello.get(3) {
            Some(&mode) if mode != self.mode() => Err(HandshakeError::Mode),
            _ => Ok(()),
        }
    }

    fn read_handshake(&mut self, body: &[u8]) -> Result<(), HandshakeError> {
        let mut payload = [0; HANDSHAKE_MAX];
        let mut matching_key = None;
        match &mut self.secret {
            KeyState::Selected(state) => {
                return state
                    .read_message(body, &mut payload)
                    .map(|_| ())
                    .map_err(|_| HandshakeError::DecryptionFailed);
            }
            KeyState::None if *body == self.name_hash => return Ok(()),
            KeyState::None => return Err(HandshakeError::ClusterMismatch),
            KeyState::Candidates(ring) => {
                for (fingerprint, key) in ring.fingerprints().zip(ring.keys()) {
                    let mut state = build_noise_state(&self.name, key, &self.name_hash, self.initiator, None)?;
                    if state.read_message(body, &mut payload).is_ok() {
                        matching_key = Some((fingerprint, state));
                        break;
                    }
                }
            }
        }
        let (fingerprint, state) = matching_key.ok_or(HandshakeError::DecryptionFailed)?;
        self.key_fingerprint = Some(fingerprint);
        self.secret = KeyState::Selected(Box::new(state));
        Ok(())
    }

    fn write_handshake(&mut self) -> Result<(), HandshakeError> {
        let mut message = vec![MAGIC[0], MAGIC[1], VERSION, self.mode()];
        match &mut self.secret {
            KeyState::Selected(state) => {
                let mut buffer = [0; HANDSHAKE_MAX];
                let size = state.write_message(&[], &mut buffer).map_err(|e| HandshakeError::Noise(e.to_string()))?;
                message.extend_from_slice(&buffer[..size]);
            }
            KeyState::Candidates(_) => return Err(HandshakeError::Unfinished),
            KeyState::None => message.extend_from_slice(&self.name_hash),
        }
        self.output = Some(message);
        Ok(())
    }
}

/// Builds the Noise state. The prologue includes the hello, so tampering with the hello fails the handshake.
fn build_noise_state(
    cluster_name: &str,
    key: &Key,
    name_hash: &[u8; NAME_HASH_LEN],
    initiator: bool,
    ephemeral: Option<&[u8; 32]>,
) -> Result<HandshakeState, HandshakeError> {
    let noise_error = |e: snow::Error| HandshakeError::Noise(e.to_string());
    let psk = key.derive(PSK_CONTEXT, &[cluster_name.as_bytes()]);
    let prologue = [PROLOGUE, &MAGIC, &[VERSION, MODE_SEALED], name_hash].concat();
    let pattern = NOISE_PATTERN.parse().map_err(noise_error)?;
    let mut builder =
        snow::Builder::new(pattern).prologue(&prologue).and_then(|b| b.psk(0, &psk)).map_err(noise_error)?;
    if let Some(ephemeral) = ephemeral {
        builder = builder.fixed_ephemeral_key_for_testing_only(ephemeral);
    }
    if initiator { builder.build_initiator() } else { builder.build_responder() }.map_err(noise_error)
}

/// Removes one frame or record from the front of `input`, if it is complete. Its big-endian length prefix has `width`
/// bytes. A length above `max` is returned as the error.
fn take_length_prefixed(input: &mut BytesMut, width: usize, max: usize) -> Result<Option<BytesMut>, usize> {
    if input.len() < width {
        return Ok(None);
    }
    let size = input[..width].iter().fold(0_usize, |size, &byte| (size << 8) | usize::from(byte));
    if size > max {
        return Err(size);
    }
    if input.len() - width < size {
        return Ok(None);
    }
    input.advance(width);
    Ok(Some(input.split_to(size)))
}
