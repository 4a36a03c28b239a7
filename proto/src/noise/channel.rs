//! An open control connection: frames in, frames out.

use bytes::BytesMut;
use snow::TransportState;

use super::take_length_prefixed;
use crate::codec::FRAME_LIMIT;

/// Largest Noise message, by its specification.
const RECORD_MAX: usize = 65_535;
const TAG_LEN: usize = 16;

/// An error from sending or reading a frame. Close the connection, because framing is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is above [`FRAME_LIMIT`], or above the limit before authentication. Nothing was sent or allocated.
    #[error("a frame of {0} bytes exceeds the limit")]
    TooLarge(usize),
    /// A record without content.
    #[error("an empty record")]
    Empty,
    /// A record failed to decrypt: it is corrupt, reordered, or not from the authenticated peer.
    #[error("a record that cannot be decrypted")]
    DecryptionFailed,
}

impl FrameError {
    /// Returns the reason as a metric label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TooLarge(_) => "too_large",
            Self::Empty => "empty",
            Self::DecryptionFailed => "bad_seal",
        }
    }
}

/// Both directions of a connection after the handshake.
pub struct Channel {
    transport: Option<TransportState>,
    /// Raw bytes read from the socket.
    wire: BytesMut,
    /// The decrypted stream of frames. Without a key it is not used.
    decrypted: BytesMut,
    /// The first error. Every further read fails with it.
    first_error: Option<FrameError>,
}

impl Channel {
    pub(super) fn new(transport: Option<TransportState>, wire: BytesMut) -> Self {
        Self { transport, wire, decrypted: BytesMut::new(), first_error: None }
    }

    /// Encodes and encrypts one frame, and returns the bytes to write. Frames must be written in the order of these
    /// calls.
    pub fn seal_frame(&mut self, frame: &[u8]) -> Result<Vec<u8>, FrameError> {
        let too_large = FrameError::TooLarge(frame.len());
        let size = u32::try_from(frame.len()).map_err(|_| too_large)?;
        if frame.len() > FRAME_LIMIT {
            return Err(too_large);
        }
        let stream = [&size.to_be_bytes(), frame].concat();
        let Some(transport) = &mut self.transport else { return Ok(stream) };

        let chunk_size = RECORD_MAX - TAG_LEN;
        let mut wire = Vec::with_capacity(stream.len() + stream.len().div_ceil(chunk_size) * (2 + TAG_LEN));
        let mut record = vec![0; stream.len().min(chunk_size) + TAG_LEN];
        for part in stream.chunks(chunk_size) {
            let size = transport.write_message(part, &mut record).map_err(|_| FrameError::DecryptionFailed)?;
            let length = u16::try_from(size).map_err(|_| FrameError::TooLarge(size))?;
            wire.extend_from_slice(&length.to_be_bytes());
            wire.extend_from_slice(&record[..size]);
        }
        Ok(wire)
    }

    /// Takes bytes from the peer, in pieces of any size. Call [`Channel::next_frame`] until `None` before feeding more,
    /// so that at most one unfinished frame is held.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.wire.extend_from_slice(bytes);
    }

    /// Returns the next whole frame.
    pub fn next_frame(&mut self) -> Result<Option<Vec<u8>>, FrameError> {
        self.next_frame_within(FRAME_LIMIT)
    }

    /// Returns the next complete frame of at most `limit` bytes, for a peer that is not authenticated yet.
    pub fn next_frame_within(&mut self, limit: usize) -> Result<Option<Vec<u8>>, FrameError> {
        if let Some(error) = self.first_error {
            return Err(error);
        }
        let next = self.decode(limit.min(FRAME_LIMIT));
        self.first_error = next.as_ref().err().copied();
        next
    }

    fn decode(&mut self, limit: usize) -> Result<Option<Vec<u8>>, FrameError> {
        let Some(transport) = &mut self.transport else {
            return take_frame(&mut self.wire, limit);
        };
        loop {
            if let Some(frame) = take_frame(&mut self.decrypted, limit)? {
                return Ok(Some(frame));
            }
            let Some(record) = take_length_prefixed(&mut self.wire, 2, RECORD_MAX).map_err(FrameError::TooLarge)?
            else {
                return Ok(None);
            };
            if record.len() <= TAG_LEN {
                return Err(FrameError::Empty);
            }
            let start = self.decrypted.len();
            self.decrypted.resize(start + record.len() - TAG_LEN, 0);
            transport.read_message(&record, &mut self.decrypted[start..]).map_err(|_| FrameError::DecryptionFailed)?;
        }
    }
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channel").field("sealed", &self.transport.is_some()).finish_non_exhaustive()
    }
}

fn take_frame(stream: &mut BytesMut, limit: usize) -> Result<Option<Vec<u8>>, FrameError> {
    Ok(take_length_prefixed(stream, 4, limit).map_err(FrameError::TooLarge)?.map(Vec::from))
}
