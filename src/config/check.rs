//! The output of `quorate config check`: a summary of a valid configuration, and all errors, warnings and notes.

mod rollout;
mod summary;

use quorate_base::plain_text;
use serde::Serialize;

pub use self::rollout::{BlocksSummary, RolloutSummary};
pub use self::summary::{ClusterSummary, Summary, TaskSummary};
use super::diagnostic::{Diagnostic, Report, wrapping};
use super::settings::Settings;

/// The result of a check. Use [`Check::render`] for human-readable output and serde for JSON.
#[derive(Debug, Clone, Serialize)]
pub struct Check {
    /// Whether an agent would start with this configuration.
    pub ok: bool,
    /// The summary, or `None` if the configuration is invalid.
    pub summary: Option<Summary>,
    /// Errors first, then warnings and notes.
    pub diagnostics: Vec<Finding>,
    /// Differences from CTS that concern this configuration.
    pub differences: Vec<Finding>,
    /// Problems that prevent startup on this machine.
    pub machine: Vec<Finding>,
    /// The Terraform binary, or `None` if the lookup was skipped.
    pub terraform: Option<TerraformBinary>,
    /// The resolved settings, if there are no errors.
    #[serde(skip)]
    pub settings: Option<Settings>,
    #[serde(skip)]
    raw_diagnostics: Vec<Diagnostic>,
}

/// Terraform or OpenTofu on this machine.
#[derive(Debug, Clone, Serialize)]
pub struct TerraformBinary {
    /// Whether the binary exists and is recent enough.
    pub found: bool,
    /// Whether any configured task runs a module.
    pub needed: bool,
    /// The binary's name, version and path, or why none was found and how to fix that.
    #[serde(rename = "said")]
    pub description: String,
}

/// A serializable diagnostic.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// `error`, `warning` or `note`.
    pub severity: &'static str,
    /// What is wrong.
    pub message: String,
    /// How to fix it.
    pub help: Option<String>,
    /// The file; `None` if the finding is about the whole configuration.
    pub file: Option<String>,
    /// The 1-based line.
    pub line: Option<usize>,
    /// The 1-based column, in characters.
    pub column: Option<usize>,
    /// Whether the finding is about a deprecated form that still works.
    pub deprecated: bool,
    /// Whether this is a difference from CTS that nearly every configuration has. Only JSON lists these one by one.
    #[serde(skip)]
    pub is_default: bool,
    /// Whether the finding makes a task's runs fail on this machine.
    #[serde(skip)]
    pub fails_task: bool,
}

impl From<&Diagnostic> for Finding {
    fn from(diagnostic: &Diagnostic) -> Self {
        let location = diagnostic.location();
        Self {
            severity: diagnostic.severity.as_str(),
            message: diagnostic.message.clone(),
            help: diagnostic.help.clone(),
            file: location.map(|(file, ..)| file.to_owned()),
            line: location.map(|(_, line, _)| line),
            column: location.map(|(.., column)| column),
            deprecated: diagnostic.is_deprecated,
            is_default: false,
            fails_task: false,
        }
    }
}

impl Check {
    /// Creates a check from the result of [`super::load`].
    pub fn new(loaded: &Result<Settings, Report>) -> Self {
        let (settings, raw_diagnostics) = match loaded {
            Ok(settings) => (Some(settings.clone()), settings.metadata.warnings.clone()),
            Err(report) => (None, report.diagnostics.clone()),
        };
        Self {
            ok: settings.is_some(),
            summary: settings.as_ref().map(Summary::from),
            diagnostics: raw_diagnostics.iter().map(Finding::from).collect(),
            differences: Vec::new(),
            machine: Vec::new(),
            terraform: None,
            settings,
            raw_diagnostics,
        }
    }

    /// Adds the results of the host preflight checks. Any error among them fails the check.
    #[must_use]
    pub fn with_preflight_results(mut self, machine: Vec<Finding>) -> Self {
        self.ok &= machine.iter().all(|finding| finding.severity != "error");
        self.machine = machine;
        self
    }

    pub(super) fn with_differences(self, differences: Vec<Finding>) -> Self {
        Self { differences, ..self }
    }

    /// Renders the findings, and then the summary, whose lines stay whole for scripts.
    pub fn render(&self, color: bool, width: usize) -> String {
        self.render_findings(color, width) + &self.render_summary()
    }

    /// Like [`Self::render`], but also wraps the summary. Excerpts stay whole, so that their underlines line up.
    pub fn render_for_terminal(&self, color: bool, width: usize) -> String {
        let wrap = |line: &str| {
            let (indent, text) = line.split_at(line.len() - line.trim_start().len());
            textwrap::fill(text, wrapping(width).initial_indent(indent).subsequent_indent("           ")) + "\n"
        };
        self.render_findings(color, width) + &self.render_summary().lines().map(wrap).collect::<String>()
    }

    /// Renders the diagnostics with their text underlined, and lists of the other findings.
    fn render_findings(&self, color: bool, width: usize) -> String {
        let detailed = self.raw_diagnostics.iter().filter(|diagnostic| !diagnostic.is_deprecated);
        let mut out: String = detailed.map(|diagnostic| diagnostic.render(color, width) + "\n").collect();
        let deprecations = self.diagnostics.iter().filter(|finding| finding.deprecated).collect();
        write_findings(&mut out, "deprecated in CTS, still supported", NO_LOCATION, deprecations, width);
        let (defaults, differences): (Vec<_>, _) = self.differences.iter().partition(|finding| finding.is_default);
        write_findings(&mut out, "different from CTS", NO_LOCATION, differences, width);
        if !defaults.is_empty() {
            out +=
                &(wrap_text("Some defaults differ from CTS: see docs/cts-differences.md#defaults", "", width) + "\n");
        }
        write_findings(&mut out, "on this machine", "", self.machine.iter().collect(), width);
        out
    }

    fn render_summary(&self) -> String {
        let mut out = String::new();
        let count = |severity| self.diagnostics.iter().filter(|finding| finding.severity == severity).count();
        let plural = |n: usize, word: &str| format!("{n} {word}{}", if n == 1 { "" } else { "s" });
        match &self.summary {
            Some(summary) => {
                let mut text = String::new();
                // Writing into a string does not fail.
                summary.write(&mut text).unwrap_or_default();
                out += &plain_text::escape_multiline(&text);
                if let Some(binary) = &self.terraform {
                    out = out + "driver   " + &plain_text::escape_multiline(&binary.description) + "\n";
                }
                let machine_warnings = self.machine.iter().filter(|finding| finding.severity == "warning").count();
                let warning_suffix = match (count("warning") + machine_warnings, count("note")) {
                    (0, 0) => String::new(),
                    (warnings, 0) => format!(", with {}", plural(warnings, "warning")),
                    (warnings, notes) => {
                        format!(", with {} and {}", plural(warnings, "warning"), plural(notes, "note"))
                    }
                };
                out = out + "\nThe configuration is valid" + &warning_suffix + ".\n";
                if !self.ok {
                    out += "An agent cannot start here: see `on this machine` above.\n";
                } else if self.machine.iter().any(|finding| finding.fails_task) {
                    out += "A task cannot run here: see `on this machine` above.\n";
                }
                if self.terraform.as_ref().is_some_and(|binary| binary.needed && !binary.found) {
                    out += "Terraform modules cannot run here: see `driver` above.\n";
                }
            }
            None => out = out + &plural(count("error"), "error") + " in the configuration\n",
        }
        out
    }
}

/// The location shown for a finding that has no file.
const NO_LOCATION: &str = "(not configured)";

/// Writes one paragraph per finding: location, message and help. A finding without a location shows `no_location` or,
/// if that is empty, its severity.
fn write_findings(out: &mut String, title: &str, no_location: &str, findings: Vec<&Finding>, width: usize) {
    if findings.is_empty() {
        return;
    }
    *out = format!("{out}{title}\n");
    for finding in findings {
        let location = match (&finding.file, finding.line, finding.column) {
            (Some(file), Some(line), Some(column)) => format!("{file}:{line}:{column}"),
            _ if no_location.is_empty() => finding.severity.to_owned(),
            _ => no_location.to_owned(),
        };
        *out = format!("{out}  {}\n", plain_text::escape_line(&location));
        *out += &wrap_text(&finding.message, "      ", width);
        if let Some(help) = &finding.help {
            *out += &wrap_text(&format!("-> {help}"), "      ", width);
        }
    }
    *out += "\n";
}

/// Wraps text to lines of at most `width` columns, each after `indent`.
fn wrap_text(text: &str, indent: &str, width: usize) -> String {
    let line = plain_text::escape_multiline(text).split_whitespace().collect::<Vec<_>>().join(" ");
    textwrap::fill(&line, wrapping(width).initial_indent(indent).subsequent_indent(indent)) + "\n"
}
