//! Writes process output to the run log as redacted text, rendering Terraform events in human-readable form.

use std::sync::Arc;

use quorate_core::definition::address::redact_credentials;
use quorate_guardian::Stream;
use quorate_terraform::events;

use super::mask::Mask;
use super::processes::OutputKind;
use crate::logs::LiveLog;

/// Maximum length of an event line. Longer lines contain provisioner output and are written unparsed.
const LINE_MAX: usize = 256 * 1024;

/// Writes the output of one process.
pub(super) struct Recorder {
    live_log: Option<Arc<LiveLog>>,
    mask: Mask,
    output_kind: OutputKind,
    /// Two buffers each for standard output and standard error. The first holds an incomplete event or the possible
    /// start of a secret, and the second an incomplete character.
    streams: [(Vec<u8>, Vec<u8>); 2],
    /// Whether output was dropped, so that the next chunk may start in the middle of a secret.
    has_gap: [bool; 2],
}

impl Recorder {
    pub(super) fn new(live_log: Option<Arc<LiveLog>>, mask: Mask, output_kind: OutputKind) -> Self {
        Self { live_log, mask, output_kind, streams: Default::default(), has_gap: [false; 2] }
    }

    /// Writes a chunk of output. `lost_bytes` bytes were dropped before it.
    pub(super) fn handle(&mut self, stream: Stream, bytes: &[u8], lost_bytes: u64) {
        let Some(live_log) = self.live_log.clone() else { return };
        let stream_index = usize::from(stream == Stream::Stderr);
        let mut bytes = bytes;
        if lost_bytes > 0 {
            self.streams[stream_index] = Default::default();
            self.has_gap[stream_index] = true;
            live_log.push_message(&format!("{lost_bytes} bytes of output are missing here: the output came too fast"));
        }
        if self.has_gap[stream_index] {
            let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return };
            bytes = bytes.get(end + 1..).unwrap_or_default();
            self.has_gap[stream_index] = false;
        }
        if self.output_kind == OutputKind::Events && stream == Stream::Stdout {
            self.handle_events(&live_log, bytes);
        } else {
            self.streams[stream_index].0.extend_from_slice(bytes);
            self.record_text(&live_log, stream_index);
        }
    }

    /// Flushes the remaining output after the process has exited.
    pub(super) fn finish(mut self) {
        let Some(live_log) = self.live_log.clone() else { return };
        if self.output_kind == OutputKind::Events && !self.streams[0].0.is_empty() {
            self.record_event(&live_log);
        }
        for (raw, mut redacted_bytes) in std::mem::take(&mut self.streams) {
            redacted_bytes.extend_from_slice(&self.mask.redact(&raw));
            let remainder = String::from_utf8_lossy(&redacted_bytes);
            live_log.push(&if self.output_kind == OutputKind::ModuleSources {
                redact_credentials(&remainder).into()
            } else {
                remainder
            });
        }
    }

    fn handle_events(&mut self, live_log: &LiveLog, bytes: &[u8]) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.streams[0].0.extend_from_slice(part);
            if part.ends_with(b"\n") {
                self.record_event(live_log);
            } else if self.streams[0].0.len() > LINE_MAX {
                self.record_text(live_log, 0);
            }
        }
    }

    /// Writes the part of a stream that is safe to display.
    fn record_text(&mut self, live_log: &LiveLog, stream_index: usize) {
        let (raw, redacted_bytes) = &mut self.streams[stream_index];
        redacted_bytes.extend(self.mask.drain_redacted(raw));
        if self.output_kind != OutputKind::ModuleSources || redacted_bytes.len() > LINE_MAX {
            live_log.push(&drain_utf8(redacted_bytes));
        } else if let Some(end) = redacted_bytes.iter().rposition(|byte| *byte == b'\n') {
            live_log.push(&redact_credentials(&String::from_utf8_lossy(redacted_bytes.drain(..=end).as_slice())));
        }
    }

    /// Writes the buffered event line in human-readable form.
    fn record_event(&mut self, live_log: &LiveLog) {
        let (raw, mut line) = std::mem::take(&mut self.streams[0]);
        line.extend(raw);
        let line = String::from_utf8_lossy(&line);
        let message = self.mask.redact_text(&events::text(line.trim_end()));
        live_log.push(&format!("{}\n", message.trim_end()));
    }
}

/// Takes complete characters from the front. Invalid bytes become U+FFFD.
fn drain_utf8(bytes: &mut Vec<u8>) -> String {
    let (mut text, mut offset) = (String::with_capacity(bytes.len()), 0);
    loop {
        match std::str::from_utf8(&bytes[offset..]) {
            Ok(remainder) => {
                text.push_str(remainder);
                bytes.clear();
                return text;
            }
            Err(error) => {
                let (valid, remainder) = bytes[offset..].split_at(error.valid_up_to());
                text.push_str(&String::from_utf8_lossy(valid));
                let Some(invalid_len) = error.error_len() else {
                    *bytes = remainder.to_vec();
                    return text;
                };
                text.push(char::REPLACEMENT_CHARACTER);
                offset += valid.len() + invalid_len;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::task::RunId;

    use super::*;

    fn recorded(output_kind: OutputKind, pieces: &[(Stream, &[u8])]) -> String {
        let live_log = Arc::new(LiveLog::new("web".into(), RunId::from_u128(0), 1 << 20));
        let mask = Mask::new(&["hunter2".to_owned()]).unwrap();
        let mut recorder = Recorder::new(Some(live_log.clone()), mask, output_kind);
        for (stream, bytes) in pieces {
            recorder.handle(*stream, bytes, 0);
        }
        recorder.finish();
        live_log.read(0, 1 << 20).unwrap().0.text
    }

    #[test]
    fn a_secret_that_comes_in_two_pieces_is_hidden() {
        let text = recorded(
            OutputKind::Text,
            &[
                (Stream::Stdout, b"pw=hun"),
                (Stream::Stderr, b"oops\n"),
                (Stream::Stdout, b"ter2 \xf0\x9f\x98"),
                (Stream::Stdout, b"\x80\xff!hunt"),
            ],
        );
        assert_eq!(text, "pw=oops\n(sensitive value) \u{1f600}\u{fffd}!hunt");
    }

    #[test]
    fn no_part_of_a_secret_in_lost_output_is_recorded() {
        let live_log = Arc::new(LiveLog::new("web".into(), RunId::from_u128(0), 1 << 20));
        let mut recorder =
            Recorder::new(Some(live_log.clone()), Mask::new(&["hunter2".to_owned()]).unwrap(), OutputKind::Text);
        recorder.handle(Stream::Stdout, b"pw=hun", 0);
        recorder.handle(Stream::Stdout, b"er2", 1);
        recorder.handle(Stream::Stdout, b"x\nnext hunter2\n", 0);
        recorder.finish();
        let text = live_log.read(0, 1 << 20).unwrap().0.text;
        assert!(text.starts_with("pw=") && text.ends_with("\nnext (sensitive value)\n"), "{text}");
        assert!(text.contains("1 bytes of output are missing here") && !text.contains("er2"), "{text}");
    }

    #[test]
    fn events_are_reported_as_sentences_without_secrets() {
        let text = recorded(
            OutputKind::Events,
            &[
                (Stream::Stdout, br#"{"@message":"a: Creating...","type":"apply_start"}"#),
                (Stream::Stdout, b"\n{\"@message\":\"pw \\u0068unter2\"}\nno event hunter2\n"),
                (Stream::Stdout, br#"{"@message":"last"}"#),
            ],
        );
        assert_eq!(text, "a: Creating...\npw (sensitive value)\nno event (sensitive value)\nlast\n");
    }

    #[test]
    fn a_secret_that_matches_a_json_token_does_not_break_event_parsing() {
        let live_log = Arc::new(LiveLog::new("web".into(), RunId::from_u128(0), 1 << 20));
        let mask = Mask::new(&["true".to_owned(), "message".to_owned()]).unwrap();
        let mut recorder = Recorder::new(Some(live_log.clone()), mask, OutputKind::Events);
        recorder.handle(Stream::Stdout, b"{\"@message\":\"it is true\",\"sensitive\":true}\n", 0);
        recorder.finish();
        assert_eq!(live_log.read(0, 1 << 20).unwrap().0.text, "it is (sensitive value)\n");
    }

    #[test]
    fn a_secret_is_hidden_where_a_long_line_is_cut() {
        let long = [vec![b'x'; LINE_MAX], b"hun".to_vec()].concat();
        let text = recorded(OutputKind::Events, &[(Stream::Stdout, &long), (Stream::Stdout, b"ter2!\n")]);
        assert_eq!(text.trim_start_matches('x'), "(sensitive value)!\n");
    }
}
