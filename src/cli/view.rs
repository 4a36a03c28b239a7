//! Chooses how output is laid out. In a pipe, lists have fixed columns for scripts, and `status` and `task show` print
//! what `-verbose` shows on a terminal.

use clap::Args;
use quorate_cluster::text::abbreviate;

use super::color::{Style, clean};
use super::{env, output, table, wrap};

/// The width of a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;
/// A narrower terminal wraps the lines itself.
const WIDTH_MIN: usize = 40;

/// The flag of the commands that leave out details on a terminal.
#[derive(Debug, Args)]
pub(super) struct ViewArgs {
    /// Show the details that are left out on a terminal. Does not affect piped output
    #[arg(long)]
    verbose: bool,
}

impl ViewArgs {
    pub(super) fn detect(&self) -> View {
        View { is_verbose: self.verbose, ..View::detect() }
    }

    /// Like [`Self::detect`], for a command that has the terminal's layout in a pipe too.
    pub(super) fn detect_single_layout(&self) -> View {
        if output::stdout_is_terminal() { self.detect() } else { View::UNWRAPPED }
    }
}

/// How output is laid out and colored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct View {
    /// Whether the output has the layout of a terminal.
    pub(super) is_terminal: bool,
    pub(super) is_verbose: bool,
    pub(super) has_color: bool,
    pub(super) width: usize,
}

impl View {
    pub(super) const PIPED: Self =
        Self { is_terminal: false, is_verbose: false, has_color: false, width: table::WIDTH };

    /// A verbose terminal without colors that is wider than any line.
    pub(super) const UNWRAPPED: Self = Self { is_terminal: true, is_verbose: true, has_color: false, width: 1 << 28 };

    /// A terminal without colors.
    pub(super) fn terminal(width: usize) -> Self {
        Self { is_terminal: true, width: width.max(WIDTH_MIN), ..Self::PIPED }
    }

    /// Inspects standard output. `NO_COLOR` and `TERM=dumb` turn off the colors, but keep the layout.
    pub(super) fn detect() -> Self {
        if !output::stdout_is_terminal() {
            return Self::PIPED;
        }
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0);
        let has_color = env::read("NO_COLOR").is_none() && env::read("TERM").as_deref() != Some("dumb");
        Self { has_color, ..Self::terminal(size.map_or(DEFAULT_WIDTH, |size| size.ws_col.into())) }
    }

    /// Whether details are left out unless they are a problem.
    pub(super) fn is_brief(self) -> bool {
        self.is_terminal && !self.is_verbose
    }

    pub(super) fn paint(self, style: Style, text: &str) -> String {
        if self.has_color && !text.is_empty() { style.apply(text) } else { text.to_owned() }
    }

    /// Sanitizes and wraps text that starts at column `indent`. Only a pipe limits the number of lines.
    pub(super) fn wrap(self, text: &str, indent: usize, max_lines: usize) -> Vec<String> {
        let width = self.width - indent;
        let mut lines = wrap::prose(&clean(text), width);
        if !self.is_terminal && lines.len() > max_lines {
            lines.truncate(max_lines);
            if let Some(last) = lines.last_mut() {
                *last = abbreviate(&format!("{last} …"), width);
            }
        }
        lines
    }

    /// Renders a label and its wrapped text. Empty if there is no text.
    pub(super) fn field(self, label: &str, indent: usize, style: Style, text: &str) -> String {
        self.labeled(label, indent, style, &self.wrap(text, indent, usize::MAX))
    }

    /// Renders a label and sanitized lines. On a terminal, a long command moves left if that makes it fit.
    pub(super) fn labeled(self, mut label: &str, indent: usize, style: Style, lines: &[String]) -> String {
        let mut text = String::new();
        for line in lines {
            let room = self.width.checked_sub(wrap::width(line)).filter(|_| self.is_terminal && label.is_empty());
            let padding = " ".repeat(indent.min(room.unwrap_or(indent)).saturating_sub(label.len()));
            text.extend([&self.paint(Style::Heading, label), &padding, &self.paint(style, line), "\n"]);
            label = "";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_limits_the_lines_and_keeps_a_command_whole() {
        let view = View { width: 5, ..View::PIPED };
        assert_eq!(view.wrap("aa bb cc", 0, 3), ["aa bb", "cc"]);
        assert_eq!(view.wrap("aa bb cc dd", 0, 1), ["aa b…"]);
        assert_eq!(view.wrap("abcdefgh", 0, 3), ["abcde", "fgh"]);
        assert_eq!(view.wrap("run `quorate reload` now", 0, 3), ["run", "`quorate reload`", "now"]);
        assert!(view.wrap("", 0, 3).is_empty());
    }
}
