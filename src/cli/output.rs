//! Output and errors of commands. A closed pipe does not cause a panic.

use std::io::{ErrorKind, IsTerminal, Write};

use quorate_base::journal::{self, Priority};
use quorate_base::plain_text;

use super::color::clean_output;
use super::exit::Exit;
use super::program::Program;

/// The error of a command.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub(super) exit: Exit,
    /// The message; nothing is printed if it is empty.
    text: String,
    /// The exit code of another program, which replaces `exit`.
    child_exit_code: Option<u8>,
}

impl Failure {
    /// Creates a failure with exit code 11. `text` should state what failed, then why.
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self::with_exit(Exit::Error, text)
    }

    /// Creates a failure with a specific exit code.
    pub(super) fn with_exit(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into(), child_exit_code: None }
    }

    /// Passes through the exit code of another program that already printed its own error.
    pub(super) fn from_exit_code(code: u8) -> Self {
        Self { child_exit_code: Some(code), ..Self::new("") }
    }

    pub(super) fn exit_code(&self) -> std::process::ExitCode {
        self.child_exit_code.map_or(self.exit.into(), Into::into)
    }

    /// Replaces `quorate` in hints with the name under which the binary was invoked.
    pub(super) fn with_program_name(self, program: Program) -> Self {
        Self { text: program.substitute_name(&self.text), ..self }
    }

    /// Prints the error to standard error in CTS's format: `==> ` before the first line, and the rest indented.
    pub(super) fn print_stderr(&self) {
        if !self.text.is_empty() {
            print_stderr(&format_error(&self.text));
        }
    }
}

pub(super) fn format_error(text: &str) -> String {
    let mut formatted = String::from("==> Error: ");
    for (number, line) in text.lines().enumerate() {
        formatted.push_str(if number == 0 { "" } else { "    " });
        formatted.push_str(&plain_text::escape_multiline(line));
        formatted.push('\n');
    }
    formatted
}

/// Prints to standard output. On a broken pipe, the command exits without a message.
pub(super) fn print_stdout(text: &str) -> Result<(), Failure> {
    print_stdout_bytes(text.as_bytes())
}

/// Prints stored content. A file or pipe receives the exact bytes. On a terminal, control characters other than colors
/// are removed.
pub(super) fn print_stdout_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let cleaned = stdout_is_terminal().then(|| clean_output(&String::from_utf8_lossy(bytes)));
    write_stdout(cleaned.as_ref().map_or(bytes, String::as_bytes))
}

/// Prints a terminal control sequence unchanged, followed by sanitized `text`.
pub(super) fn print_with_control(control: &'static str, text: &str) -> Result<(), Failure> {
    write_stdout(with_control(control, text).as_bytes())
}

fn with_control(control: &'static str, text: &str) -> String {
    format!("{control}{}", clean_output(text))
}

fn write_stdout(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(Failure::new("")),
        Err(error) => Err(Failure::new(format!("cannot write to standard output: {error}"))),
    }
}

/// Prints a message on standard output, or on standard error if standard output has data for another program.
pub(super) fn print_message(stdout_has_data: bool, text: &str) -> Result<(), Failure> {
    if !stdout_has_data {
        return print_stdout(text);
    }
    print_stderr(text);
    Ok(())
}

/// Prints a line to standard error, ignoring write errors.
pub(super) fn print_stderr(text: &str) {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    print_stderr_no_newline(&format!("{text}{end}"));
}

/// Like [`print_stderr`], for a message that an agent can print at startup. The systemd journal stores its priority.
pub(super) fn print_startup(priority: Priority, text: &str) {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    journal::print(priority, &clean_output(&format!("{text}{end}")));
}

/// Prints to standard error without adding a newline.
pub(super) fn print_stderr_no_newline(text: &str) {
    drop(write!(std::io::stderr().lock(), "{}", clean_output(text)));
}

/// Whether standard output is a terminal.
pub(super) fn stdout_is_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// Pretty-prints JSON with a trailing newline.
pub(super) fn pretty(value: &serde_json::Value) -> String {
    format!("{value:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_use_the_cts_format() {
        assert_eq!(
            format_error("unable to enable 'x'\nno such task"),
            "==> Error: unable to enable 'x'\n    no such task\n"
        );
    }

    #[test]
    fn a_redraw_keeps_its_control_sequence_and_sanitizes_the_text() {
        assert_eq!(with_control("\x1b[H", "a\x1b[2J\n"), "\x1b[Ha [2J\n");
    }
}
