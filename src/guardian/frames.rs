//! Framing for the socket between agent and guardian: a four-byte little-endian length, then the encoded value.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};

use quorate_proto::codec::{self, CodecError, Wire};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// Maximum message size. The largest payload is a run's standard input, which contains the task's input variables.
pub(super) const FRAME_MAX: usize = 8 * 1024 * 1024;
const LENGTH_PREFIX_SIZE: usize = 4;

/// Why a message could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    /// The frame is too large, so the peer is incompatible or faulty. Close the connection.
    #[error("message of {0} bytes, the limit is {FRAME_MAX}")]
    TooLong(usize),
    /// The encoding is invalid. Close the connection.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// Encodes a message with its length prefix.
pub(super) fn frame<T: Wire>(message: &T) -> Result<Vec<u8>, FrameError> {
    let body = codec::encode(message)?;
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= FRAME_MAX);
    let length = length.ok_or(FrameError::TooLong(body.len()))?;
    let mut bytes = Vec::with_capacity(LENGTH_PREFIX_SIZE + body.len());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

/// Splits received bytes into messages.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    buffer: Vec<u8>,
}

impl FrameDecoder {
    /// Appends received bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete message, if any.
    pub(super) fn poll_message<T: Wire>(&mut self) -> Result<Option<T>, FrameError> {
        let Some(head) = self.buffer.first_chunk::<LENGTH_PREFIX_SIZE>() else { return Ok(None) };
        let length = u32::from_le_bytes(*head) as usize;
        if length > FRAME_MAX {
            return Err(FrameError::TooLong(length));
        }
        let Some(body) = self.buffer.get(LENGTH_PREFIX_SIZE..LENGTH_PREFIX_SIZE + length) else { return Ok(None) };
        let message = codec::decode_frame(body)?;
        self.buffer.drain(..LENGTH_PREFIX_SIZE + length);
        if self.buffer.is_empty() {
            // A large buffer is freed, so that the guardian stays small.
            self.buffer = Vec::new();
        }
        Ok(Some(message))
    }
}

/// Sends a short message and a descriptor on an idle connection.
pub(super) fn send_with_descriptor<T: Wire>(
    socket: impl AsFd,
    message: &T,
    descriptor: BorrowedFd<'_>,
) -> io::Result<()> {
    let (bytes, descriptors) = (frame(message).map_err(io::Error::other)?, [descriptor]);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let sent = sendmsg(socket, &[IoSlice::new(&bytes)], &mut control, SendFlags::empty())?;
    if sent == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_reassembled_from_chunks_of_any_size() {
        let sent = ["one".to_owned(), String::new(), "three".repeat(100)];
        let bytes: Vec<u8> = sent.iter().flat_map(|text| frame(text).unwrap()).collect();
        for size in [1, 2, 3, 7, bytes.len()] {
            let mut frames = FrameDecoder::default();
            let mut received = Vec::new();
            for buffer in bytes.chunks(size) {
                frames.push(buffer);
                while let Some(text) = frames.poll_message::<String>().unwrap() {
                    received.push(text);
                }
            }
            assert_eq!(received, sent, "pieces of {size}");
        }
    }

    #[test]
    fn a_length_beyond_the_limit_is_refused_before_it_is_awaited() {
        let mut frames = FrameDecoder::default();
        frames.push(&u32::MAX.to_le_bytes());
        assert!(matches!(frames.poll_message::<String>(), Err(FrameError::TooLong(_))));
    }

    #[test]
    fn a_frame_of_the_wrong_type_is_a_codec_error() {
        let mut frames = FrameDecoder::default();
        frames.push(&frame(&(7u64, 7u64)).unwrap());
        assert!(matches!(frames.poll_message::<String>(), Err(FrameError::Codec(_))));
    }
}
