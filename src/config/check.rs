//! The output of `quorate config check`: a summary of a valid configuration, and all findings.

mod rollout;
mod summary;

use quorate_base::plain_text;
use serde::Serialize;

pub use self::rollout::{BlocksSummary, RolloutSummary};
pub use self::summary::{ClusterSummary, Summary, TaskSummary};
use super::diagnostic::{Diagnostic, Report};
use super::settings::Settings;

/// The outcome of a check, for people with [`Check::render`] and for machines with serde.
#[derive(Debug, Clone, Serialize)]
pub struct Check {
    /// Whether an agent would start with it.
    pub ok: bool,
    /// The summary; `None` if the configuration is refused.
    pub summary: Option<Summary>,
    /// Errors first, then warnings and notes.
    pub diagnostics: Vec<Finding>,
    /// Differences from CTS that concern this configuration.
    pub differences: Vec<Finding>,
    /// Problems that prevent a start on this machine.
    pub machine: Vec<Finding>,
    /// The program that runs modules; `None`: no search was made.
    pub terraform: Option<Program>,
    /// The resolved settings, if there are no errors.
    #[serde(skip)]
    pub settings: Option<Settings>,
    #[serde(skip)]
    rendered: Vec<Diagnostic>,
}

/// Terraform or OpenTofu on this machine.
#[derive(Debug, Clone, Serialize)]
pub struct Program {
    /// It is there, and new enough.
    pub found: bool,
    /// Whether a task of the configuration runs a module.
    pub needed: bool,
    /// Its name, version and path; or why none was found, and how to fix that.
    pub said: String,
}

/// A diagnostic as data.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// `error`, `warning` or `note`.
    pub severity: &'static str,
    /// The mistake.
    pub message: String,
    /// How to fix it.
    pub help: Option<String>,
    /// The file; `None` if the finding is about the whole configuration.
    pub file: Option<String>,
    /// The line, from 1.
    pub line: Option<usize>,
    /// The column in characters, from 1.
    pub column: Option<usize>,
    /// Whether the finding is about a deprecated form that still works.
    pub deprecated: bool,
}

impl Finding {
    /// The words between a task and the reason why it cannot run, in a message.
    pub const CANNOT_RUN: &str = "cannot run:";
}

impl From<&Diagnostic> for Finding {
    fn from(diagnostic: &Diagnostic) -> Self {
        let place = diagnostic.place();
        Self {
            severity: diagnostic.severity.as_str(),
            message: diagnostic.message.clone(),
            help: diagnostic.help.clone(),
            file: place.map(|(file, ..)| file.to_owned()),
            line: place.map(|(_, line, _)| line),
            column: place.map(|(.., column)| column),
            deprecated: diagnostic.is_deprecated,
        }
    }
}

impl Check {
    /// From the result of [`super::load`].
    pub fn new(loaded: &Result<Settings, Report>) -> Self {
        let (settings, rendered) = match loaded {
            Ok(settings) => (Some(settings.clone()), settings.metadata.warnings.clone()),
            Err(report) => (None, report.diagnostics.clone()),
        };
        Self {
            ok: settings.is_some(),
            summary: settings.as_ref().map(Summary::from),
            diagnostics: rendered.iter().map(Finding::from).collect(),
            differences: Vec::new(),
            machine: Vec::new(),
            terraform: None,
            settings,
            rendered,
        }
    }

    /// Adds what was found on this machine. An error there makes the whole check fail.
    #[must_use]
    pub fn on_machine(mut self, machine: Vec<Finding>) -> Self {
        self.ok &= machine.iter().all(|finding| finding.severity != "error");
        self.machine = machine;
        self
    }

    pub(super) fn with_differences(self, differences: &[Diagnostic]) -> Self {
        Self { differences: differences.iter().map(Finding::from).collect(), ..self }
    }

    /// Renders the findings with their text underlined, lists of deprecated keys and differences from CTS, then the
    /// summary.
    pub fn render(&self, colour: bool, width: usize) -> String {
        let boxed = self.rendered.iter().filter(|diagnostic| !diagnostic.is_deprecated);
        let mut out: String = boxed.map(|diagnostic| diagnostic.render(colour, width) + "\n").collect();
        let old = self.diagnostics.iter().filter(|finding| finding.deprecated).collect();
        list(&mut out, "deprecated in CTS, still read", NO_LOCATION, old, width);
        list(&mut out, "different from CTS", NO_LOCATION, self.differences.iter().collect(), width);
        list(&mut out, "on this machine", "", self.machine.iter().collect(), width);
        let count = |severity| self.diagnostics.iter().filter(|finding| finding.severity == severity).count();
        let plural = |n: usize, word: &str| format!("{n} {word}{}", if n == 1 { "" } else { "s" });
        match &self.summary {
            Some(summary) => {
                let mut text = String::new();
                // Writing into a string does not fail.
                summary.write(&mut text).unwrap_or_default();
                out += &plain_text::lines(&text);
                if let Some(program) = &self.terraform {
                    out = out + "driver   " + &plain_text::lines(&program.said) + "\n";
                }
                let on_machine = self.machine.iter().filter(|finding| finding.severity == "warning").count();
                let odd = match (count("warning") + on_machine, count("note")) {
                    (0, 0) => String::new(),
                    (warnings, 0) => format!(", with {}", plural(warnings, "warning")),
                    (warnings, notes) => {
                        format!(", with {} and {}", plural(warnings, "warning"), plural(notes, "note"))
                    }
                };
                out = out + "\nThe configuration is good" + &odd + ".\n";
                if !self.ok {
                    out += "An agent cannot work with it here: see `on this machine` above.\n";
                } else if self.machine.iter().any(|finding| finding.message.contains(Finding::CANNOT_RUN)) {
                    out += "A task cannot run here: see `on this machine` above.\n";
                }
                if self.terraform.as_ref().is_some_and(|program| program.needed && !program.found) {
                    out += "Its modules cannot run here: see `driver` above.\n";
                }
            }
            None => out = out + &plural(count("error"), "error") + " in the configuration\n",
        }
        out
    }
}

/// Shown as the place of a finding that has no file.
const NO_LOCATION: &str = "(not configured)";

/// A list with one paragraph per finding: its place, the message and the help. A finding without a place shows
/// `unplaced` or, if that is empty, its severity.
fn list(out: &mut String, title: &str, unplaced: &str, findings: Vec<&Finding>, width: usize) {
    if findings.is_empty() {
        return;
    }
    *out = format!("{out}{title}\n");
    for finding in findings {
        let place = match (&finding.file, finding.line, finding.column) {
            (Some(file), Some(line), Some(column)) => format!("{file}:{line}:{column}"),
            _ if unplaced.is_empty() => finding.severity.to_owned(),
            _ => unplaced.to_owned(),
        };
        *out = format!("{out}  {}\n", plain_text::line(&place));
        *out += &wrapped(&finding.message, "      ", width);
        if let Some(help) = &finding.help {
            *out += &wrapped(&format!("-> {help}"), "      ", width);
        }
    }
    *out += "\n";
}

/// Wraps text to lines of at most `width` columns, each after `indent`.
fn wrapped(text: &str, indent: &str, width: usize) -> String {
    let mut out = String::new();
    let mut column = 0;
    for word in plain_text::lines(text).split_whitespace() {
        let length = word.chars().count();
        if column > 0 && column + 1 + length > width {
            out.push('\n');
            column = 0;
        }
        if column == 0 {
            out.push_str(indent);
            column = indent.len();
        } else {
            out.push(' ');
            column += 1;
        }
        out.push_str(word);
        column += length;
    }
    out + "\n"
}
