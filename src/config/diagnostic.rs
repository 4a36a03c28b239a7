//! Diagnostics: what is wrong in a configuration, where, and how to fix it; rendered for terminals.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::sync::Arc;

use miette::{
    GraphicalReportHandler, GraphicalTheme, LabeledSpan, MietteError, NamedSource, SourceCode, SourceSpan, SpanContents,
};
use quorate_base::plain_text;
use quorate_cluster::collections::Sort as _;
use quorate_core::task::TaskName;
use textwrap::{Options, WordSeparator, WordSplitter};

use super::span::{SourceFile, Span};

/// The maximum number of errors reported. A file with more is probably the wrong file.
const ERRORS_MAX: usize = 100;
/// The maximum number of warnings and notes reported.
const WARNINGS_MAX: usize = 1_000;
/// The maximum length of a message, help or label, in bytes. They quote values of arbitrary length.
const TEXT_MAX: usize = 2_000;
/// The maximum length of a source excerpt, in bytes. A generated file can be a single line.
const EXCERPT_MAX: usize = 2_000;
/// Shorter secrets are not redacted from messages, because they may match ordinary words.
const QUOTED_SECRET_MIN: usize = 7;

/// How serious a diagnostic is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The configuration is rejected.
    Error,
    /// The configuration is accepted, but may not mean what the operator thinks.
    Warning,
    /// For information only.
    Note,
}

impl Severity {
    /// Returns the lowercase name of the severity.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// One finding, with the text that it points to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// The severity.
    pub severity: Severity,
    /// What is wrong, in one sentence.
    pub message: String,
    /// How to fix it.
    pub help: Option<String>,
    /// The finding is about a deprecated form that still works.
    pub is_deprecated: bool,
    /// Whether the finding about a task depends on the agent's configuration or disk, which the CLI does not know.
    pub(super) depends_on_agent: bool,
    /// The task whose block contains the finding. Set only for the warnings of a valid configuration.
    pub(super) task: Option<TaskName>,
    labels: Vec<(Span, String)>,
}

impl Diagnostic {
    fn new(severity: Severity, message: impl Into<String>) -> Self {
        Self {
            severity,
            message: message.into(),
            help: None,
            is_deprecated: false,
            depends_on_agent: false,
            task: None,
            labels: Vec::new(),
        }
    }

    pub(super) fn error(message: impl Into<String>) -> Self {
        Self::new(Severity::Error, message)
    }

    pub(super) fn warning(message: impl Into<String>) -> Self {
        Self::new(Severity::Warning, message)
    }

    /// A warning about a deprecated form.
    pub(super) fn deprecated(message: impl Into<String>) -> Self {
        Self { is_deprecated: true, ..Self::warning(message) }
    }

    /// Creates a warning about a task that [depends on the agent](Self::depends_on_agent).
    pub(super) fn agent_warning(message: impl Into<String>) -> Self {
        Self { depends_on_agent: true, ..Self::warning(message) }
    }

    pub(super) fn note(message: impl Into<String>) -> Self {
        Self::new(Severity::Note, message)
    }

    /// Adds a labeled span. The first span determines which file is shown first.
    #[must_use]
    pub(super) fn at(mut self, span: &Span, label: impl Into<String>) -> Self {
        self.labels.push((span.clone(), label.into()));
        self
    }

    #[must_use]
    pub(super) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Returns the file and the 1-based line and column of the first span.
    pub fn location(&self) -> Option<(&str, usize, usize)> {
        self.labels.first().map(|(span, _)| {
            let (line, column) = span.line_column();
            (span.file.name.as_str(), line, column)
        })
    }

    /// Returns the first span.
    pub(super) fn span(&self) -> Option<&Span> {
        self.labels.first().map(|(span, _)| span)
    }

    /// Sanitizes the diagnostic for display: redacts secrets, escapes control characters and truncates long strings.
    fn sanitize(&mut self) {
        let spans: Vec<Span> = self.labels.iter().map(|(span, _)| span.clone()).collect();
        let secrets = spans.iter().filter_map(Span::hidden_text).filter(|secret| secret.len() >= QUOTED_SECRET_MIN);
        let labels = self.labels.iter_mut().map(|(_, label)| label);
        for text in labels.chain(&mut self.help).chain([&mut self.message]) {
            for secret in secrets.clone() {
                *text = text.replace(secret, "***");
            }
            if text.len() > TEXT_MAX {
                let (head, tail) =
                    (text.floor_char_boundary(TEXT_MAX / 2), text.ceil_char_boundary(text.len() - TEXT_MAX / 2));
                text.replace_range(head..tail, "…");
            }
            *text = plain_text::escape_multiline(text).into_owned();
        }
    }

    /// Position for sorting: file, then byte.
    fn sort_key(&self) -> (Severity, Option<(&str, usize)>) {
        (self.severity, self.labels.first().map(|(span, _)| (span.file.name.as_str(), span.range.start)))
    }

    /// Renders the diagnostic with its source underlined, at most `width` columns wide. `color` enables ANSI colors.
    pub fn render(&self, color: bool, width: usize) -> String {
        let theme = if color { GraphicalTheme::unicode() } else { GraphicalTheme::unicode_nocolor() };
        let Options { break_words, word_separator, word_splitter, .. } = wrapping(width);
        let handler = GraphicalReportHandler::new_themed(theme)
            .with_links(false)
            .with_width(width)
            .with_break_words(break_words)
            .with_word_separator(word_separator)
            .with_word_splitter(word_splitter);
        let mut out = String::new();
        match handler.render_report(&mut out, &MietteDiagnostic::new(self)) {
            Ok(()) => out,
            // Formatting into a string does not fail. If a span is ever wrong, the message is still shown.
            Err(fmt::Error) => format!("{}\n", self.message),
        }
    }
}

/// Breaks lines only at spaces, so that flags, addresses and paths can be copied.
pub(super) fn wrapping(width: usize) -> Options<'static> {
    let options = Options::new(width).break_words(false);
    options.word_separator(WordSeparator::AsciiSpace).word_splitter(WordSplitter::NoHyphenation)
}

impl fmt::Display for Diagnostic {
    /// Formats the location, severity and message on one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((file, line, column)) = self.location() {
            write!(f, "{}:{line}:{column}: ", plain_text::escape_line(file))?;
        }
        write!(f, "{}: {}", self.severity.as_str(), self.message)
    }
}

/// A diagnostic in the form that miette needs: one source each, the others as related findings.
#[derive(Debug)]
struct MietteDiagnostic {
    message: String,
    severity: miette::Severity,
    help: Option<String>,
    source: Option<NamedSource<RedactedSource>>,
    labels: Vec<LabeledSpan>,
    related: Vec<MietteDiagnostic>,
}

/// A file's text with secrets redacted.
#[derive(Debug)]
struct RedactedSource(Arc<SourceFile>);

impl RedactedSource {
    fn named(file: &Arc<SourceFile>) -> NamedSource<Self> {
        NamedSource::new(plain_text::escape_line(&file.name), Self(Arc::clone(file)))
    }
}

impl SourceCode for RedactedSource {
    fn read_span<'a>(
        &'a self,
        span: &SourceSpan,
        lines_before: usize,
        lines_after: usize,
    ) -> Result<Box<dyn SpanContents<'a> + 'a>, MietteError> {
        self.0.redacted.read_span(span, lines_before, lines_after)
    }
}

impl MietteDiagnostic {
    fn new(diagnostic: &Diagnostic) -> Self {
        let severity = match diagnostic.severity {
            Severity::Error => miette::Severity::Error,
            Severity::Warning => miette::Severity::Warning,
            Severity::Note => miette::Severity::Advice,
        };
        let (with_excerpt, location_only): (Vec<_>, Vec<_>) =
            diagnostic.labels.iter().partition(|(span, _)| span.excerpt_length() <= EXCERPT_MAX);
        let mut message = vec![diagnostic.message.clone()];
        message.extend(
            location_only
                .iter()
                .map(|(span, label)| plain_text::escape_line(&format!("{span:?}: {label}")).into_owned()),
        );
        let primary_file = with_excerpt.first().map(|(span, _)| span.file.clone());
        let (primary_labels, other_labels): (Vec<&(Span, String)>, Vec<_>) =
            with_excerpt.into_iter().partition(|(span, _)| Some(&span.file) == primary_file.as_ref());
        let related = other_labels
            .into_iter()
            .map(|(span, label)| Self {
                message: label.clone(),
                severity: miette::Severity::Advice,
                help: None,
                source: Some(RedactedSource::named(&span.file)),
                labels: vec![labeled_span(span, None)],
                related: Vec::new(),
            })
            .collect();
        Self {
            message: message.join("\n"),
            severity,
            help: diagnostic.help.clone(),
            source: primary_file.as_ref().map(RedactedSource::named),
            labels: primary_labels.into_iter().map(|(span, label)| labeled_span(span, Some(label))).collect(),
            related,
        }
    }
}

fn labeled_span(span: &Span, label: Option<&String>) -> LabeledSpan {
    let label = label.filter(|label| !label.is_empty()).cloned();
    LabeledSpan::new(label, span.range.start, span.range.len())
}

impl fmt::Display for MietteDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for MietteDiagnostic {}

impl miette::Diagnostic for MietteDiagnostic {
    fn severity(&self) -> Option<miette::Severity> {
        Some(self.severity)
    }

    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        self.help.as_ref().map(|help| Box::new(help) as Box<dyn fmt::Display>)
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        self.source.as_ref().map(|source| source as &dyn SourceCode)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        (!self.labels.is_empty()).then(|| Box::new(self.labels.iter().cloned()) as Box<dyn Iterator<Item = _>>)
    }

    fn related<'a>(&'a self) -> Option<Box<dyn Iterator<Item = &'a dyn miette::Diagnostic> + 'a>> {
        (!self.related.is_empty()).then(|| {
            Box::new(self.related.iter().map(|diagnostic| diagnostic as &dyn miette::Diagnostic))
                as Box<dyn Iterator<Item = _>>
        })
    }
}

/// Gathers findings while a configuration is read.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    entries: Vec<Diagnostic>,
    /// Indexes into `diagnostics`, keyed by the offset of the first span.
    by_offset: BTreeMap<Option<usize>, Vec<usize>>,
    errors: usize,
    /// Warnings and notes beyond the limit.
    omitted: usize,
}

impl Diagnostics {
    pub(super) fn add(&mut self, mut diagnostic: Diagnostic) {
        let is_error = diagnostic.severity == Severity::Error;
        if is_error && self.is_full() {
            return;
        }
        if !is_error && self.entries.len() - self.errors >= WARNINGS_MAX {
            self.omitted += 1;
            return;
        }
        diagnostic.sanitize();
        // Two rules may report the same error with the same message.
        let same_offset =
            self.by_offset.entry(diagnostic.labels.first().map(|(span, _)| span.range.start)).or_default();
        if !same_offset.iter().any(|index| self.entries[*index] == diagnostic) {
            same_offset.push(self.entries.len());
            self.entries.push(diagnostic);
            self.errors += usize::from(is_error);
        }
    }

    pub(super) fn has_errors(&self) -> bool {
        self.errors > 0
    }

    /// Whether the error limit has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.errors >= ERRORS_MAX
    }

    /// Returns all diagnostics, sorted by severity and then by location.
    pub(super) fn into_sorted(mut self) -> Vec<Diagnostic> {
        self.entries.stable_sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        if self.is_full() {
            self.entries.push(Diagnostic::note(format!("only the first {ERRORS_MAX} errors are reported")));
        }
        if self.omitted > 0 {
            self.entries.push(Diagnostic::note(format!("{} more warnings and notes are omitted", self.omitted)));
        }
        self.entries
    }
}

/// All diagnostics for a rejected configuration. Nothing was started or changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Errors first, then warnings and notes.
    pub diagnostics: Vec<Diagnostic>,
}

impl Report {
    /// All diagnostics as text, with the number of errors at the end.
    pub fn render(&self, color: bool, width: usize) -> String {
        let out: String = self.diagnostics.iter().map(|diagnostic| diagnostic.render(color, width) + "\n").collect();
        let errors = self.error_count();
        out + &format!("{errors} {} in the configuration\n", if errors == 1 { "error" } else { "errors" })
    }

    /// The number of errors.
    pub fn error_count(&self) -> usize {
        self.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.render(false, 100).trim_end())
    }
}

impl Error for Report {}
