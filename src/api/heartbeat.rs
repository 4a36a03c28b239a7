//! The response format that keeps a slow request's connection busy, so that no proxy closes it as idle.
//!
//! HTTP sends the status before the body, and proxies drop interim responses. So a slow response is wrapped: the outer
//! status is 202, and the body is a sequence of frames with the real response. Each frame starts with a line of JSON.
//! An empty line between two frames is a heartbeat.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// The request header with which a client accepts a wrapped response.
pub const HEADER: &str = "x-quorate-heartbeat";
/// The value of that header: the version of the format.
pub const VERSION: &str = "1";
/// The content type of a wrapped response.
pub const MEDIA_TYPE: &str = "application/vnd.quorate.heartbeat";
/// One heartbeat.
pub(crate) const BEAT: Bytes = Bytes::from_static(b"\n");

/// The maximum length of a frame's first line.
const LINE_MAX: usize = 4096;

/// The parts of a response head that the CLI reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The HTTP status code.
    pub status: u16,
    /// Whether an agent without a leader responded from its own data.
    pub stale: bool,
}

/// A part of the real response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// The status and headers of the response.
    Head(Head),
    /// A part of the response body.
    Data(Bytes),
    /// Marks the response as complete. A proxy may pass on a truncated body as if it were whole.
    End,
}

/// The first line of a frame.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Head(Head),
    /// The number of body bytes that follow the line.
    Data(usize),
    End,
}

impl Frame {
    /// Returns the frame's line and its data, which is not copied.
    pub(crate) fn encode(self) -> [Bytes; 2] {
        let (line, data) = match self {
            Self::Head(head) => (Line::Head(head), Bytes::new()),
            Self::Data(data) => (Line::Data(data.len()), data),
            Self::End => (Line::End, Bytes::new()),
        };
        [format!("{}\n", serde_json::json!(line)).into(), data]
    }
}

/// The error for a body that is not a sequence of frames.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("its response has an invalid frame")]
pub struct InvalidFrame;

/// Splits a wrapped body into frames. A data frame is returned in the chunks in which it arrives.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: BytesMut,
    data_remaining: usize,
}

impl Decoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, InvalidFrame> {
        while self.data_remaining == 0 {
            let Some(length) = self.buffer.iter().position(|byte| *byte == b'\n') else {
                return if self.buffer.len() > LINE_MAX { Err(InvalidFrame) } else { Ok(None) };
            };
            let line = self.buffer.split_to(length + 1);
            if line == BEAT {
                continue;
            }
            match serde_json::from_slice(&line).map_err(|_| InvalidFrame)? {
                Line::Head(head) => return Ok(Some(Frame::Head(head))),
                Line::Data(length) => self.data_remaining = length,
                Line::End => return Ok(Some(Frame::End)),
            }
        }
        let data = self.buffer.split_to(self.data_remaining.min(self.buffer.len()));
        self.data_remaining -= data.len();
        Ok((!data.is_empty()).then(|| Frame::Data(data.freeze())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Frame = Frame::Head(Head { status: 409, stale: false });

    #[test]
    fn the_format_is_stable_and_survives_any_split() {
        let frames = [HEAD, Frame::Data("\na\n".into()), Frame::End];
        let wire = frames.map(|frame| frame.encode().concat()).join(&BEAT[..]);
        assert_eq!(wire, b"{\"head\":{\"status\":409,\"stale\":false}}\n\n{\"data\":3}\n\na\n\n\"end\"\n");
        for size in 1..=wire.len() {
            let (mut decoder, mut body, mut others) = (Decoder::default(), Vec::new(), Vec::new());
            for chunk in wire.chunks(size) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    match frame {
                        Frame::Data(data) => body.extend(data),
                        other => others.push(other),
                    }
                }
            }
            assert_eq!((&body[..], &others[..]), (&b"\na\n"[..], &[HEAD, Frame::End][..]), "{size}");
        }
    }

    #[test]
    fn other_content_is_rejected() {
        for wire in [&b"<html>\n"[..], &[b'x'; LINE_MAX + 1]] {
            let mut decoder = Decoder::default();
            decoder.push(wire);
            assert_eq!(decoder.next_frame(), Err(InvalidFrame));
        }
    }
}
