//! Buffers one output stream of a run until the agent reads it. A full buffer drops the oldest output.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::{Errno, ioctl_fionbio, read};

use crate::message::Stream;

/// Maximum bytes per message.
const CHUNK_SIZE: usize = 8 * 1024;
/// Maximum bytes read per loop iteration, so that a run with endless output cannot starve other work.
const READ_PER_TURN_MAX: usize = 64 * 1024;

/// The read end of a pipe, and the output not yet sent to the agent.
#[derive(Debug)]
pub(super) struct Output {
    pub(super) stream: Stream,
    pipe: Option<OwnedFd>,
    buffer: VecDeque<u8>,
    capacity: usize,
    dropped_bytes: u64,
    lossless: bool,
}

impl Output {
    /// Creates a reader for `pipe` that buffers at most `capacity` bytes.
    pub(super) fn new(stream: Stream, pipe: OwnedFd, capacity: u32) -> io::Result<Self> {
        ioctl_fionbio(&pipe, true)?;
        Ok(Self {
            stream,
            pipe: Some(pipe),
            buffer: VecDeque::new(),
            capacity: capacity as usize,
            dropped_bytes: 0,
            lossless: false,
        })
    }

    /// Sets whether a full buffer stops reading instead of dropping output.
    pub(super) fn lossless(self, lossless: bool) -> Self {
        Self { lossless, ..self }
    }

    /// Returns the descriptor to poll while the pipe is open and the buffer accepts data.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().filter(|_| !self.lossless || self.buffer.len() < self.capacity).map(AsFd::as_fd)
    }

    /// Reads the available output, up to the per-iteration limit.
    pub(super) fn fill(&mut self) {
        let mut buffer = [0; CHUNK_SIZE];
        let mut bytes_read = 0;
        while let Some(pipe) = self.fd().filter(|_| bytes_read < READ_PER_TURN_MAX) {
            match read(pipe, &mut buffer) {
                Ok(count) if count > 0 => {
                    bytes_read += count;
                    self.append(&buffer[..count]);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Ok(_) | Err(_) => self.pipe = None,
            }
        }
    }

    /// Drains and closes the pipe after the run has exited.
    pub(super) fn finish(&mut self) {
        if self.lossless {
            self.capacity = usize::MAX;
        }
        self.fill();
        self.pipe = None;
    }

    /// Whether everything was sent to the agent.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.dropped_bytes == 0
    }

    /// Returns the next chunk to send, and the number of bytes dropped before it.
    pub(super) fn poll_chunk(&mut self) -> Option<(Vec<u8>, u64)> {
        if self.is_empty() {
            return None;
        }
        let count = self.buffer.len().min(CHUNK_SIZE);
        let bytes = self.buffer.drain(..count).collect();
        if self.buffer.is_empty() {
            self.buffer = VecDeque::new();
        }
        Some((bytes, std::mem::take(&mut self.dropped_bytes)))
    }

    fn append(&mut self, bytes: &[u8]) {
        self.buffer.extend(bytes);
        let excess = if self.lossless { 0 } else { self.buffer.len().saturating_sub(self.capacity) };
        self.buffer.drain(..excess);
        self.dropped_bytes += excess as u64;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_newest_bytes_stay_and_the_dropped_ones_are_counted() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut output = Output::new(Stream::Stdout, reader.into(), 5).unwrap();
        assert_eq!(output.poll_chunk(), None);
        writer.write_all(b"one two three").unwrap();
        output.fill();
        assert!(output.fd().is_some());
        drop(writer);
        output.finish();
        assert_eq!(output.poll_chunk(), Some((b"three".to_vec(), 8)));
        assert_eq!(output.poll_chunk(), None);
        assert!(output.fd().is_none());
    }
}
