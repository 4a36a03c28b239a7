//! Merges one run's log streams from successive agents, without gaps or duplicates.
//!
//! A new leader may have less of the log than was printed, followed by different text. A resumed stream therefore
//! starts before the end of the printed text, and the overlap is compared.

use quorate_api::bodies::LogMarker;
use serde::Deserialize;

/// The maximum number of bytes that a resumed stream rereads.
const OVERLAP_MAX: usize = 256 * 1024;

/// The fields of all event types.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Data {
    text: String,
    bytes: u64,
    why: Option<String>,
}

/// The progress through one log.
#[derive(Debug, Default)]
pub(super) struct Transcript {
    /// The offset in the log that the current stream has reached.
    offset: u64,
    /// The printed text just before `offset`.
    tail: String,
    /// The printed text after `offset`, which the current stream is expected to repeat.
    expected_replay: String,
    /// The received part of an incomplete event.
    partial: Vec<u8>,
    /// Whether a stream has reached the end of the log.
    pub(super) is_complete: bool,
}

impl Transcript {
    /// Prepares for a new stream, and returns the offset at which it must start.
    pub(super) fn rewind(&mut self) -> u64 {
        self.offset = self.offset.saturating_sub(self.tail.len() as u64);
        self.expected_replay = std::mem::take(&mut self.tail) + &self.expected_replay;
        self.partial.clear();
        self.offset
    }

    /// Takes the next bytes of the stream, and returns the text to print.
    pub(super) fn push(&mut self, bytes: &[u8]) -> String {
        let mut output = String::new();
        for &byte in bytes {
            self.partial.push(byte);
            if self.partial.ends_with(b"\n\n") {
                let event = std::mem::take(&mut self.partial);
                output.extend(self.read_event(&String::from_utf8_lossy(&event)));
            }
        }
        output
    }

    fn read_event(&mut self, event: &str) -> Option<String> {
        let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
        let Data { text, bytes, why: reason } = serde_json::from_str(field("data: ")?).ok()?;
        self.offset = field("id: ").and_then(|id| id.parse().ok()).unwrap_or(self.offset);
        match field("event: ")? {
            "log" => Some(self.append(&text)),
            "left-out" => self.skip(bytes),
            "lost" => {
                self.tail.clear();
                self.discard_replay(bytes)
            }
            "end" if reason.is_none() => {
                self.is_complete = true;
                self.discard_replay(0)
            }
            _ => None,
        }
    }

    /// Returns the part of `text` that is not printed yet.
    fn append(&mut self, text: &str) -> String {
        let common_prefix = text.chars().zip(self.expected_replay.chars()).take_while(|(new, printed)| new == printed);
        let mut overlap_len: usize = common_prefix.map(|(character, _)| character.len_utf8()).sum();
        let diverges = overlap_len < text.len().min(self.expected_replay.len());
        if diverges {
            // Different lines may share a prefix.
            overlap_len = text[..overlap_len].rfind('\n').map_or(0, |newline| newline + 1);
        }
        self.expected_replay.drain(..overlap_len);
        self.tail.push_str(text);
        self.tail.drain(..self.tail.ceil_char_boundary(self.tail.len().saturating_sub(OVERLAP_MAX)));
        let marker = if diverges { self.discard_replay(0) } else { None };
        marker.unwrap_or_default() + &text[overlap_len..]
    }

    /// Skips bytes that the cluster dropped because of the size limit. Reports only those that were not printed.
    fn skip(&mut self, bytes: u64) -> Option<String> {
        let missed_bytes = bytes.saturating_sub(self.expected_replay.len() as u64);
        self.expected_replay
            .drain(..self.expected_replay.ceil_char_boundary(usize::try_from(bytes).unwrap_or(usize::MAX)));
        self.tail.clear();
        self.offset = self.offset.saturating_add(bytes);
        (missed_bytes > 0).then(|| LogMarker::Omitted(missed_bytes).to_string())
    }

    /// Drops the printed text that the cluster did not store. Returns a marker for it and for `earlier_bytes` more.
    fn discard_replay(&mut self, earlier_bytes: u64) -> Option<String> {
        let lost_bytes = earlier_bytes.saturating_add(std::mem::take(&mut self.expected_replay).len() as u64);
        (lost_bytes > 0).then(|| LogMarker::Lost(lost_bytes).to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The output while successive agents have these logs. All streams but the last break off inside an event.
    fn printed(logs: &[&str]) -> String {
        let mut transcript = Transcript::default();
        let mut output = String::new();
        for log in logs {
            let text = &log[usize::try_from(transcript.rewind()).unwrap()..];
            let stream =
                format!("retry: 1\n\nevent: log\nid: {}\ndata: {}\n\nevent: ", log.len(), json!({"text": text}));
            output.extend(stream.as_bytes().chunks(3).map(|chunk| transcript.push(chunk)));
        }
        output + &transcript.push(b"end\ndata: {\"why\":null}\n\n")
    }

    #[test]
    fn a_resumed_log_repeats_nothing() {
        assert_eq!(printed(&["a\n\u{1f600}", "a", "", "a\n\u{1f600}\nc"]), "a\n\u{1f600}\nc");
        let long = "\u{20ac}".repeat(OVERLAP_MAX / 2);
        assert_eq!(printed(&[&long, &format!("{long}end")]), format!("{long}end"));
    }

    #[test]
    fn lost_output_is_marked_and_later_output_is_still_printed() {
        let lost_bytes = LogMarker::Lost(3);
        assert_eq!(printed(&["a\nin\n", "a\ninterrupted\n"]), format!("a\nin\n{lost_bytes}interrupted\n"));
        assert_eq!(printed(&["a\nin\n", "a\n"]), format!("a\nin\n{lost_bytes}"));
    }

    #[test]
    fn printed_text_is_not_reported_as_left_out() {
        let mut transcript = Transcript { expected_replay: "abcd".to_owned(), ..Transcript::default() };
        assert_eq!(transcript.skip(3), None);
        assert_eq!(transcript.skip(3), Some(LogMarker::Omitted(2).to_string()));
        assert_eq!(transcript.rewind(), 6);
    }
}
