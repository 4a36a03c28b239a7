//! Source files and positions in them.
//!
//! Diagnostics show the source with secrets redacted ([`super::redact`]).

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::redact;

/// The format of a source file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// HCL 1.
    Hcl,
    /// JSON.
    Json,
    /// A variable file, or the command line.
    Plain,
}

/// A source that spans point into.
#[derive(Eq)]
pub(super) struct SourceFile {
    /// The path as the operator wrote it.
    pub(super) name: String,
    pub(super) text: String,
    /// `text` with secrets masked; both have the same length in bytes.
    pub(super) redacted: String,
    pub(super) format: Format,
    /// The offset of each line but the first, computed lazily.
    line_starts: OnceLock<Vec<usize>>,
}

impl PartialEq for SourceFile {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.format == other.format && self.text == other.text
    }
}

impl fmt::Debug for SourceFile {
    /// Shows only the name, because the text may contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl SourceFile {
    pub(super) fn new(name: impl Into<String>, text: impl Into<String>, format: Format) -> Arc<Self> {
        let text = text.into();
        let redacted = match format {
            Format::Hcl | Format::Json => redact::configuration(&text),
            Format::Plain => redact::variables(&text),
        };
        Arc::new(Self { name: name.into(), text, redacted, format, line_starts: OnceLock::new() })
    }

    /// Creates a virtual source file from the command-line flags, none of which takes a secret.
    pub(super) fn command_line(text: String) -> Arc<Self> {
        let (name, redacted) = ("command line".to_owned(), redact::command_line(&text));
        Arc::new(Self { name, text, redacted, format: Format::Plain, line_starts: OnceLock::new() })
    }

    /// Returns the 0-based line that contains this offset.
    fn line_at(&self, offset: usize) -> usize {
        self.line_starts().partition_point(|start| *start <= offset)
    }

    /// The offset of a line; for a line after the last, the length of the text.
    fn line_start(&self, line: usize) -> usize {
        line.checked_sub(1).map_or(0, |previous| self.line_starts().get(previous).copied().unwrap_or(self.text.len()))
    }

    fn line_starts(&self) -> &[usize] {
        self.line_starts.get_or_init(|| self.text.match_indices('\n').map(|(offset, _)| offset + 1).collect())
    }
}

/// A piece of a source.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) file: Arc<SourceFile>,
    /// The byte range.
    pub(super) range: Range<usize>,
}

impl Span {
    pub(super) fn new(file: &Arc<SourceFile>, range: Range<usize>) -> Self {
        Self { file: Arc::clone(file), range }
    }

    /// Returns the 1-based line and column where the span starts. Columns count characters.
    pub(super) fn line_column(&self) -> (usize, usize) {
        let line = self.file.line_at(self.range.start);
        let prefix = self.file.text.get(self.file.line_start(line)..self.range.start.min(self.file.text.len()));
        (line + 1, prefix.map_or(0, |prefix| prefix.chars().count()) + 1)
    }

    /// Returns the byte length of the span's lines, plus one line of context on each side.
    pub(super) fn excerpt_length(&self) -> usize {
        let (first, last) = (self.file.line_at(self.range.start), self.file.line_at(self.range.end));
        self.file.line_start(last + 2) - self.file.line_start(first.saturating_sub(1))
    }

    /// Returns the span's original text without quotes, if it is redacted in diagnostics.
    pub(super) fn hidden_text(&self) -> Option<&str> {
        let text = self.file.text.get(self.range.clone())?;
        let redacted = self.file.redacted.get(self.range.clone())?;
        (redacted != text && redacted.contains('*')).then(|| text.trim_matches(['"', '\\']))
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, column) = self.line_column();
        write!(f, "{}:{line}:{column}", self.file.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_and_column_count_from_one() {
        let file = SourceFile::new("a", "ü = 1\nb = 2\n", Format::Hcl);
        assert_eq!(Span::new(&file, 7..8).line_column(), (2, 1));
        assert_eq!(Span::new(&file, 3..4).line_column(), (1, 3));
    }
}
