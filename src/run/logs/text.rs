//! A run's output, in separately compressed blocks. Oversized output is truncated in the middle. Pure.
//!
//! Offsets refer to the full text, including omitted parts, so a reader can resume where it stopped.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use quorate_core::task::RunId;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec;

/// Maximum uncompressed block size. Large blocks compress better, while small ones make random access faster.
const BLOCK_MAX: usize = 64 * 1024;
/// Minimum block size. Smaller blocks do not compress.
const BLOCK_MIN: usize = 512;
/// Minimum number of blocks that fit in a log, however badly they compress.
const BLOCK_COUNT_MIN: usize = 8;
/// Logs up to this size are stored inline in the register, which costs memory on every agent and slightly slows each
/// failover.
const INLINE_THRESHOLD: usize = 256;
/// Values above this size are stored in a file.
const INLINE_MAX: usize = quorate_proto::message::INLINE_MAX;

/// A compressed section of the text.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct Block {
    offset: u64,
    len: u32,
    /// The text, compressed with DEFLATE.
    bytes: Vec<u8>,
}

impl Block {
    fn compress(offset: u64, text: &str) -> Self {
        thread_local! {
            /// Reused because it takes 400 KiB. One per block would fragment the heap by about 120 KiB per run.
            static ENCODER: RefCell<DeflateEncoder<Vec<u8>>> = RefCell::new(DeflateEncoder::new(Vec::new(), Compression::fast()));
        }
        // Writing to a vector does not fail.
        let bytes = ENCODER.with_borrow_mut(|it| it.write_all(text.as_bytes()).and_then(|()| it.reset(Vec::new())));
        let bytes = bytes.unwrap_or_default();
        Self { offset, len: u32::try_from(text.len()).unwrap_or(u32::MAX), bytes }
    }

    fn end(&self) -> u64 {
        self.offset.saturating_add(u64::from(self.len))
    }

    /// Decompresses the block. Returns `None` if it is corrupt.
    fn decompress(&self) -> Option<String> {
        let len = usize::try_from(self.len).ok().filter(|len| *len <= BLOCK_MAX)?;
        let mut text = String::with_capacity(len);
        DeflateDecoder::new(&self.bytes[..]).take(u64::from(self.len) + 1).read_to_string(&mut text).ok()?;
        (text.len() == len).then_some(text)
    }
}

/// A log's persisted format.
#[derive(Debug, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct EncodedLog {
    run: RunId,
    len: u64,
    blocks: Vec<Block>,
    /// Padding that makes a medium-sized value large enough to be stored in a file.
    padding: Vec<u8>,
}

/// The compressed output of one run.
#[derive(Debug, Clone)]
pub(super) struct CompressedLog {
    /// Maximum compressed size in bytes.
    max_bytes: usize,
    head: Vec<Block>,
    tail: VecDeque<Block>,
    /// The newest text, which is not compressed yet.
    uncompressed: String,
    len: u64,
}

/// A chunk of a log, as returned to a reader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// The chunk's start: the requested offset, or the end of an omitted part.
    pub offset: u64,
    /// Number of bytes omitted before this chunk.
    pub truncated_bytes: u64,
    /// The chunk's contents.
    pub text: String,
    /// Offset of the next chunk.
    pub next_offset: u64,
    /// The current length of the whole text in bytes.
    pub total_bytes: u64,
}

impl CompressedLog {
    /// Creates an empty log with a maximum compressed size of `max_bytes` bytes.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, head: Vec::new(), tail: VecDeque::new(), uncompressed: String::new(), len: 0 }
    }

    /// Reopens a run's stored log for appending.
    pub(super) fn reopen(bytes: &[u8], run: RunId, max_bytes: usize) -> Option<Self> {
        Some(Self { max_bytes, ..Self::decode(bytes, run)? })
    }

    /// Appends an attempt's output to a stored log, which may already contain the start of that attempt.
    pub(super) fn append_attempt(&mut self, attempt: &Self) {
        let prefix = attempt.read(0, BLOCK_MIN).map_or_default(|chunk| chunk.text);
        // The first line contains the attempt's timestamp.
        let Some(first_line) = prefix.split_inclusive('\n').next() else { return };
        self.truncate_before(first_line);
        let mut offset = 0;
        while let Some(chunk) = attempt.read(offset, BLOCK_MAX).filter(|chunk| !chunk.text.is_empty()) {
            self.push(&chunk.text);
            offset = chunk.next_offset;
        }
    }

    /// Truncates the log before `line`, if a block contains it.
    fn truncate_before(&mut self, line: &str) {
        let truncate_block = |(index, block): (usize, &Block)| {
            let text = block.decompress()?;
            Some((index, Block::compress(block.offset, &text[..text.find(line)?])))
        };
        let Some((index, last_block)) = self.head.iter().chain(&self.tail).enumerate().find_map(truncate_block) else {
            return;
        };
        self.len = last_block.end();
        if let Some(index) = index.checked_sub(self.head.len()) {
            self.tail.truncate(index);
            self.tail.push_back(last_block);
        } else {
            self.tail.clear();
            self.head.truncate(index);
            self.head.push(last_block);
        }
    }

    /// Whether the text ends with a complete line.
    pub(super) fn ends_with_newline(&self) -> bool {
        let last = self.read(self.len.saturating_sub(1), 1);
        last.is_none_or(|last| last.text.is_empty() || last.text.ends_with('\n'))
    }

    /// Returns the length of the full text in bytes.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of omitted bytes.
    pub(super) fn omitted_bytes(&self) -> u64 {
        self.omitted_range().1.saturating_sub(self.omitted_range().0)
    }

    /// Appends text.
    pub(super) fn push(&mut self, text: &str) {
        self.uncompressed.push_str(text);
        self.len += text.len() as u64;
        let block_size = (self.max_bytes / BLOCK_COUNT_MIN).clamp(BLOCK_MIN, BLOCK_MAX);
        while self.uncompressed.len() >= block_size {
            // Split at a line boundary, unless the block would become too small.
            let limit = self.uncompressed.floor_char_boundary(block_size);
            let split_at = self.uncompressed[..limit].rfind('\n').map_or(limit, |end| end + 1);
            self.flush_block(if split_at < block_size / 2 { limit } else { split_at });
        }
    }

    /// Compresses the first `split_at` bytes of the uncompressed text into a block.
    fn flush_block(&mut self, split_at: usize) {
        if split_at == 0 {
            return;
        }
        let remainder = self.uncompressed.split_off(split_at);
        let text = std::mem::replace(&mut self.uncompressed, remainder);
        let block = Block::compress(self.len - self.uncompressed.len() as u64 - text.len() as u64, &text);
        let size = |blocks: &mut dyn Iterator<Item = &Block>| blocks.map(|block| block.bytes.len()).sum::<usize>();
        if self.tail.is_empty() && size(&mut self.head.iter()) + block.bytes.len() <= self.max_bytes / 2 {
            self.head.push(block);
            return;
        }
        self.tail.push_back(block);
        let mut tail_bytes = size(&mut self.tail.iter());
        while tail_bytes > self.max_bytes - self.max_bytes / 2 && self.tail.len() > 1 {
            tail_bytes -= self.tail.pop_front().map_or(0, |block| block.bytes.len());
        }
    }

    /// Returns the omitted range, from the end of the head to the start of the tail.
    fn omitted_range(&self) -> (u64, u64) {
        let uncompressed_start = self.len - self.uncompressed.len() as u64;
        (self.head.last().map_or(0, Block::end), self.tail.front().map_or(uncompressed_start, |block| block.offset))
    }

    /// Reads about `max_bytes` bytes from offset `offset`, stopping at the omitted range.
    pub(super) fn read(&self, offset: u64, max_bytes: usize) -> Option<LogChunk> {
        let (head_end, tail_start) = self.omitted_range();
        let start = if (head_end..tail_start).contains(&offset) { tail_start } else { offset.min(self.len) };
        let (omitted_bytes, text) = (start.saturating_sub(offset), String::new());
        let mut chunk =
            LogChunk { offset: start, truncated_bytes: omitted_bytes, text, next_offset: start, total_bytes: self.len };
        let blocks = self.head.iter().chain(&self.tail).filter(|block| block.end() > start);
        for block in blocks {
            if block.offset > chunk.next_offset || chunk.text.len() >= max_bytes {
                return Some(chunk);
            }
            extend_chunk(&mut chunk, &block.decompress()?, block.offset, max_bytes);
        }
        let uncompressed_start = self.len - self.uncompressed.len() as u64;
        if chunk.next_offset >= uncompressed_start && chunk.text.len() < max_bytes {
            extend_chunk(&mut chunk, &self.uncompressed, uncompressed_start, max_bytes);
        }
        Some(chunk)
    }

    /// Encodes the log for storage. The result is either small or large enough to be stored in a file.
    pub(super) fn encode(&self, run: RunId) -> Vec<u8> {
        let mut flushed_log = self.clone();
        flushed_log.flush_block(flushed_log.uncompressed.len());
        let blocks = flushed_log.head.into_iter().chain(flushed_log.tail).collect();
        let mut record = EncodedLog { run, len: self.len, blocks, padding: Vec::new() };
        let bytes = codec::encode(&record).unwrap_or_default();
        if bytes.len() <= INLINE_THRESHOLD || bytes.len() > INLINE_MAX {
            return bytes;
        }
        record.padding = vec![0; INLINE_MAX];
        codec::encode(&record).unwrap_or_default()
    }

    /// Returns the run that a stored log belongs to.
    pub(super) fn run_of(bytes: &[u8]) -> Option<RunId> {
        codec::decode_prefix(bytes).ok().map(|(run, _)| run)
    }

    /// Decodes a run's stored log. Returns `None` if it is unreadable or belongs to another run.
    pub(super) fn decode(bytes: &[u8], run: RunId) -> Option<Self> {
        let EncodedLog { run: stored_run, len, blocks, .. } = codec::decode_frame(bytes).ok()?;
        let in_order = blocks.windows(2).all(|pair| pair[0].end() <= pair[1].offset);
        if stored_run != run || !in_order || blocks.last().is_some_and(|block| block.end() != len) {
            return None;
        }
        // The head ends at the first gap.
        let mut end = 0;
        let head_len =
            blocks.iter().take_while(|block| std::mem::replace(&mut end, block.end()) == block.offset).count();
        let mut head = blocks;
        let tail = head.split_off(head_len).into();
        Some(Self { max_bytes: 0, head, tail, uncompressed: String::new(), len })
    }
}

/// Extends a chunk from `part`, which starts at `offset`.
fn extend_chunk(chunk: &mut LogChunk, part: &str, offset: u64, max_bytes: usize) {
    let skip = usize::try_from(chunk.next_offset.saturating_sub(offset)).unwrap_or(usize::MAX).min(part.len());
    // Offsets come from clients, so they may be in the middle of a character.
    let skip = part.ceil_char_boundary(skip);
    let end = part.floor_char_boundary(skip.saturating_add(max_bytes - chunk.text.len()).min(part.len()));
    let end = if end <= skip { part.ceil_char_boundary(skip + 1) } else { end }.min(part.len());
    chunk.text.push_str(&part[skip..end]);
    chunk.next_offset = offset.saturating_add(end as u64);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 16 * 1024;

    #[test]
    fn appending_an_attempt_replaces_its_partially_stored_output() {
        let run = RunId::from_u128(1);
        let of = |all: &str| {
            let mut text = CompressedLog::new(MAX);
            text.push(all);
            text
        };
        let long =
            (0..3_000_u32).map(|n| blake3::hash(&n.to_be_bytes()).to_string()).collect::<Vec<_>>().join("\n") + "\n";
        for (earlier, begun) in [("", "==> 2\nb"), ("==> 1\na\n", ""), ("==> 1\na\n", "==> 2\nb"), (&long, "==> 2\nb")]
        {
            let mut text = CompressedLog::reopen(&of(&format!("{earlier}{begun}")).encode(run), run, MAX).unwrap();
            text.append_attempt(&of("==> 2\nbc\n"));
            let text = CompressedLog::decode(&text.encode(run), run).unwrap();
            assert_eq!(text.read(earlier.len() as u64, MAX).unwrap().text, "==> 2\nbc\n");
            assert_eq!(text.len(), earlier.len() as u64 + 9);
            assert!(text.read(0, MAX).unwrap().text.starts_with(&earlier[..earlier.len().min(8)]));
        }
    }

    #[test]
    fn a_stored_log_can_be_appended_to() {
        for size in [10, 30_000, 90_000] {
            let mut text = CompressedLog::new(MAX);
            for n in 0..size {
                let hash = blake3::hash(&[u8::try_from(n % 251).unwrap()]);
                text.push(&format!("{:x}", hash.as_bytes()[0]));
            }
            let mut again =
                CompressedLog::reopen(&text.encode(RunId::from_bytes([1; 16])), RunId::from_bytes([1; 16]), MAX)
                    .unwrap();
            assert!(!again.ends_with_newline());
            again.push("\nover\n");
            assert!(again.ends_with_newline() && again.len() == text.len() + 6);
            let stored_run =
                CompressedLog::decode(&again.encode(RunId::from_bytes([1; 16])), RunId::from_bytes([1; 16])).unwrap();
            let (all, omitted_bytes) = whole(&stored_run, 1000);
            assert!(
                all.ends_with("\nover\n") && all.len() as u64 + omitted_bytes == again.len(),
                "{size}: {omitted_bytes}"
            );
            assert!(omitted_bytes <= text.omitted_bytes() + MAX as u64 * 3, "{size}: {omitted_bytes}");
        }
        assert!(CompressedLog::new(MAX).ends_with_newline());
    }

    fn whole(text: &CompressedLog, max_bytes: usize) -> (String, u64) {
        let (mut all, mut omitted_bytes, mut offset) = (String::new(), 0, 0);
        while offset < text.len() {
            let chunk = text.read(offset, max_bytes).unwrap();
            assert!(chunk.next_offset > offset, "it goes on");
            assert!(chunk.text.len() < max_bytes + 4);
            omitted_bytes += chunk.truncated_bytes;
            all.push_str(&chunk.text);
            offset = chunk.next_offset;
        }
        (all, omitted_bytes)
    }

    fn lines(count: usize) -> String {
        let line = |n| format!("line {n} is what it says: {:x}\n", n * 7919);
        (0..count).map(line).collect::<Vec<_>>().concat()
    }

    /// Text that does not compress.
    fn noise(len: usize) -> String {
        let mut state = 1_u64;
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            char::from(b' ' + u8::try_from((state >> 33) % 94).unwrap())
        };
        (0..len).map(|_| next()).collect()
    }

    #[test]
    fn log_text_round_trips_for_any_write_and_read_chunk_size() {
        let said = lines(3_000).replace("is", "\u{e9}\u{1f600}");
        for step in [1, 7, 5_000] {
            let mut text = CompressedLog::new(1 << 20);
            let mut remainder = said.as_str();
            while !remainder.is_empty() {
                let (now, later) = remainder.split_at(remainder.ceil_char_boundary(step));
                text.push(now);
                remainder = later;
            }
            for max_bytes in [997, 70_000, 1 << 20] {
                assert_eq!(whole(&text, max_bytes), (said.clone(), 0), "{step} {max_bytes}");
            }
            let stored_run =
                CompressedLog::decode(&text.encode(RunId::from_bytes([7; 16])), RunId::from_bytes([7; 16])).unwrap();
            assert_eq!(whole(&stored_run, 10_000), (said.clone(), 0));
            assert!(text.encode(RunId::from_bytes([7; 16])).len() < said.len() / 2);
        }
    }

    #[test]
    fn an_oversized_text_keeps_head_and_tail_and_counts_the_rest() {
        for said in [noise(400_000), lines(20_000)] {
            let mut text = CompressedLog::new(MAX);
            said.as_bytes().chunks(1_000).for_each(|chunk| text.push(std::str::from_utf8(chunk).unwrap()));
            let stored_run = text.encode(RunId::from_bytes([1; 16]));
            assert!(stored_run.len() <= MAX + MAX / 4, "{} bytes", stored_run.len());
            for text in [&text, &CompressedLog::decode(&stored_run, RunId::from_bytes([1; 16])).unwrap()] {
                let (all, omitted_bytes) = whole(text, 3_000);
                assert_eq!(all.len() as u64 + omitted_bytes, said.len() as u64);
                assert!(omitted_bytes > 0 && omitted_bytes == text.omitted_bytes());
                let (head, _) = all.split_at(1_000);
                assert!(said.starts_with(head) && said.ends_with(&all[all.len() - 1_000..]));
                assert_eq!(
                    text.read(text.len() / 2, 10).unwrap().offset,
                    text.omitted_range().1,
                    "in the gap one goes on behind it"
                );
            }
        }
    }

    #[test]
    fn an_encoded_log_is_either_small_or_large_enough_for_blob_storage() {
        let mut text = CompressedLog::new(MAX);
        assert!(text.encode(RunId::from_bytes([1; 16])).len() <= INLINE_THRESHOLD);
        text.push("ok\n");
        assert!(text.encode(RunId::from_bytes([1; 16])).len() <= INLINE_THRESHOLD);
        text.push(&noise(600));
        assert!(text.encode(RunId::from_bytes([1; 16])).len() > INLINE_MAX);
        assert_eq!(
            whole(
                &CompressedLog::decode(&text.encode(RunId::from_bytes([1; 16])), RunId::from_bytes([1; 16])).unwrap(),
                99
            ),
            whole(&text, 99)
        );
    }

    #[test]
    fn a_value_that_is_not_the_log_of_this_run_is_ignored() {
        let mut text = CompressedLog::new(MAX);
        text.push("hello");
        let mut stored_run = text.encode(RunId::from_bytes([1; 16]));
        assert!(CompressedLog::decode(&stored_run, RunId::from_bytes([2; 16])).is_none());
        assert!(CompressedLog::decode(&[], RunId::from_bytes([1; 16])).is_none());
        let last = stored_run.len() - 3;
        stored_run[last] ^= 0xff;
        let read = CompressedLog::decode(&stored_run, RunId::from_bytes([1; 16])).map(|text| text.read(0, 100));
        assert!(!matches!(read, Some(Some(LogChunk { text, .. })) if text == "hello"));
        let block = Block { len: 1 << 30, ..Block::compress(0, "x") };
        assert_eq!(block.decompress(), None);
    }

    #[test]
    fn reading_at_any_offset_is_safe() {
        let mut text = CompressedLog::new(MAX);
        text.push("a\u{1f600}b");
        for offset in 0..9 {
            let chunk = text.read(offset, 1).unwrap();
            assert!("a\u{1f600}b".contains(&chunk.text), "{offset}");
        }
        assert_eq!(text.read(u64::MAX, 1).unwrap().text, "");
    }
}
