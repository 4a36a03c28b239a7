//! Reads the events of `apply -json`, one JSON object per line: progress and errors.
//!
//! Other lines are ignored: Terraform sometimes prints plain warnings, and newer versions can have new events.

use std::borrow::Cow;
use std::fmt::Write as _;

use serde::Deserialize;

/// The maximum line length. Longer lines are provisioner output and are ignored.
const LINE_MAX: usize = 256 * 1024;

/// Splits streamed output into lines.
#[derive(Debug, Default)]
pub struct LineSplitter {
    line: Vec<u8>,
    /// Whether the current line is being discarded.
    skipping: bool,
}

impl LineSplitter {
    /// Consumes a chunk and returns the completed lines, without newlines. Lines over 256 KiB are dropped.
    pub fn split(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let ends_line = part.ends_with(b"\n");
            if !self.skipping {
                self.line.extend_from_slice(part);
            }
            if self.line.len() > LINE_MAX {
                self.skipping = true;
                self.line.clear();
            }
            if ends_line {
                let mut line = std::mem::take(&mut self.line);
                if !std::mem::take(&mut self.skipping) {
                    line.pop();
                    lines.push(line);
                }
            }
        }
        lines
    }

    /// Marks a gap in the output. The partial lines on both sides of the gap are dropped.
    pub fn skip(&mut self) {
        self.line.clear();
        self.skipping = true;
    }
}

/// How many changes an apply has made.
#[derive(Debug, Clone, Copy, Default)]
pub struct ApplyProgress {
    done: u64,
    total: u64,
    is_planned: bool,
}

impl ApplyProgress {
    /// Processes a line. Returns `true` if [`Self::done`] or [`Self::total`] changed.
    pub fn handle_line(&mut self, line: &[u8]) -> bool {
        let previous = (self.done, self.total);
        let Ok(event) = serde_json::from_slice::<Event>(line) else { return false };
        match event.kind.as_str() {
            "change_summary" => {
                if let Some(Summary { add, change, remove, operation }) = event.changes
                    && operation == "plan"
                {
                    self.total = add.saturating_add(change).saturating_add(remove);
                    self.is_planned = true;
                }
            }
            "apply_complete" => self.done = self.done.saturating_add(1),
            _ => {}
        }
        previous != (self.done, self.total)
    }

    /// Changes made so far. A replacement counts as two.
    pub fn done(&self) -> u64 {
        self.done
    }

    /// Whether the plan is complete, so that the following events are about real changes.
    pub fn is_planned(&self) -> bool {
        self.is_planned
    }

    /// The number of planned changes, or 0 until the plan is complete.
    pub fn total(&self) -> u64 {
        self.total
    }
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(rename = "@message", default)]
    message: String,
    changes: Option<Summary>,
    diagnostic: Option<Diagnostic>,
}

#[derive(Deserialize)]
struct Summary {
    #[serde(default)]
    add: u64,
    #[serde(default)]
    change: u64,
    #[serde(default)]
    remove: u64,
    #[serde(default)]
    operation: String,
}

#[derive(Deserialize)]
struct Diagnostic {
    #[serde(default)]
    severity: String,
    #[serde(default)]
    summary: String,
    #[serde(default)]
    detail: String,
    address: Option<String>,
    range: Option<Range>,
    snippet: Option<Snippet>,
}

#[derive(Deserialize)]
struct Range {
    #[serde(default)]
    filename: String,
    start: Position,
}

#[derive(Deserialize)]
struct Position {
    #[serde(default)]
    line: u64,
}

#[derive(Deserialize)]
struct Snippet {
    context: Option<String>,
    #[serde(default)]
    code: String,
}

fn events(stdout: &str) -> impl Iterator<Item = Event> {
    stdout.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// Whether the run changed something or was about to. Older versions report this only in plain text.
pub fn has_started_applying(stdout: &str) -> bool {
    let markers = [": Creating...", ": Modifying...", ": Destroying..."];
    events(stdout).any(|event| event.kind.starts_with("apply_"))
        || stdout.lines().any(|line| markers.iter().any(|marker| line.contains(marker)))
}

/// Formats all reported errors as human-readable text, each with its resource and source line.
pub fn errors(stdout: &str) -> String {
    let errors =
        events(stdout).filter_map(|event| event.diagnostic).filter(|diagnostic| diagnostic.severity == "error");
    errors.fold(String::new(), |text, diagnostic| text + &error_text(&diagnostic))
}

/// Formats an error or warning roughly like Terraform's human-readable output.
fn error_text(diagnostic: &Diagnostic) -> String {
    let label = if diagnostic.severity == "warning" { "Warning" } else { "Error" };
    let mut text = format!("{label}: {}\n\n", diagnostic.summary);
    let mut add = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line).unwrap_or_default();
    };
    if let Some(address) = &diagnostic.address {
        add(format_args!("  with {address},\n"));
    }
    if let Some(range) = &diagnostic.range {
        let snippet = diagnostic.snippet.as_ref();
        let context = snippet.and_then(|it| it.context.as_ref()).map_or_default(|it| format!(", in {it}"));
        add(format_args!("  on {} line {}{context}:\n", range.filename, range.start.line));
        if let Some(snippet) = snippet {
            add(format_args!("  {:>3}: {}\n\n", range.start.line, snippet.code));
        }
    }
    if !diagnostic.detail.is_empty() {
        add(format_args!("{}\n\n", diagnostic.detail));
    }
    text
}

/// Returns an event's human-readable message. A line that is not an event is returned unchanged.
pub fn message(line: &str) -> Cow<'_, str> {
    serde_json::from_str::<Event>(line).map_or(Cow::Borrowed(line), |event| Cow::Owned(event.message))
}

/// Returns an event's human-readable message, including the full details of an error or warning.
pub fn text(line: &str) -> Cow<'_, str> {
    match serde_json::from_str::<Event>(line) {
        Ok(Event { diagnostic: Some(diagnostic), .. }) => Cow::Owned(error_text(&diagnostic)),
        Ok(event) => Cow::Owned(event.message),
        Err(_) => Cow::Borrowed(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENTS: &str = concat!(
        r#"{"@message":"Terraform 1.11.4","type":"version"}"#,
        "\n",
        r#"{"@message":"Plan: 1 to add, 0 to change, 1 to destroy.","type":"change_summary","#,
        r#""changes":{"add":1,"change":0,"import":0,"remove":1,"operation":"plan"}}"#,
        "\nno event\n",
        r#"{"@message":"a: Destruction complete","type":"apply_complete"}"#,
        "\n",
        r#"{"@message":"Error: Broken","type":"diagnostic","diagnostic":{"severity":"error","summary":"Broken","#,
        r#""detail":"It is.","address":"module.edge.a","range":{"filename":"m/main.tf","start":{"line":3}},"#,
        r#""snippet":{"context":"resource \"a\"","code":"  x = 1"}}}"#,
        "\n",
    );

    #[test]
    fn progress_is_independent_of_output_chunk_size() {
        for size in [1, 7, 4096] {
            let (mut lines, mut changes) = (LineSplitter::default(), ApplyProgress::default());
            let all: Vec<_> = EVENTS.as_bytes().chunks(size).flat_map(|chunk| lines.split(chunk)).collect();
            let moved = all.iter().filter(|line| changes.handle_line(line)).count();
            assert_eq!((changes.done(), changes.total(), moved), (1, 2, 2), "{size}");
        }
    }

    #[test]
    fn an_oversized_line_is_dropped_with_bounded_memory() {
        let mut lines = LineSplitter::default();
        for _ in 0..100 {
            assert!(lines.split(&[b'x'; 8192]).is_empty());
            assert!(lines.line.len() <= LINE_MAX);
        }
        assert_eq!(lines.split(b"\nnext\n"), [b"next".to_vec()]);
    }

    #[test]
    fn lines_with_lost_output_are_dropped() {
        let mut lines = LineSplitter::default();
        assert!(lines.split(b"pw=hun").is_empty());
        lines.skip();
        assert_eq!(lines.split(b"er2\nnext\n"), [b"next".to_vec()]);
    }

    #[test]
    fn errors_name_the_resource_and_the_line() {
        let expected = "Error: Broken\n\n  with module.edge.a,\n  on m/main.tf line 3, in resource \"a\":\n    3:   x = 1\n\n\
                        It is.\n\n";
        assert_eq!(errors(EVENTS), expected);
        assert_eq!(errors("{}\n[]\n{\"diagnostic\":{\"severity\":\"warning\"}}"), "");
    }

    #[test]
    fn the_start_of_a_change_is_detected() {
        assert!(has_started_applying(EVENTS) && has_started_applying("x.a: Creating...\n"));
        assert!(
            !has_started_applying(&EVENTS.lines().take(3).collect::<Vec<_>>().join("\n")) && !has_started_applying("")
        );
    }

    #[test]
    fn messages_are_readable_and_keep_lines_that_are_not_events() {
        let text = EVENTS.lines().map(message).collect::<Vec<_>>().join("\n");
        assert!(text.starts_with("Terraform 1.11.4\nPlan: 1 to add") && text.contains("\nno event\n"), "{text}");
        let whole = EVENTS.lines().map(super::text).collect::<Vec<_>>().join("\n");
        assert!(whole.contains("\nno event\n") && whole.ends_with(&errors(EVENTS)), "{whole}");
    }
}
