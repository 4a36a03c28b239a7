//! Output and errors of commands. A closed pipe does not cause a panic.

use std::io::{ErrorKind, IsTerminal, Write};

use quorate_base::plain_text;

use super::color::clean_shown;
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
    passed_on: Option<u8>,
}

impl Failure {
    /// Exit code 11 with a text: first what was not done, then why.
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self::with(Exit::Error, text)
    }

    /// The same with another exit code.
    pub(super) fn with(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into(), passed_on: None }
    }

    /// Another program has failed with this exit code, and has said why.
    pub(super) fn of_program(code: u8) -> Self {
        Self { passed_on: Some(code), ..Self::new("") }
    }

    pub(super) fn exit_code(&self) -> std::process::ExitCode {
        self.passed_on.map_or(self.exit.into(), Into::into)
    }

    /// Replaces the program's name in hints by the name with which it was called.
    pub(super) fn named(self, program: Program) -> Self {
        Self { text: program.named(&self.text), ..self }
    }

    /// Prints it on standard error: first line after `==> `, the others indented, as CTS does.
    pub(super) fn print_stderr(&self) {
        if !self.text.is_empty() {
            print_stderr(&framed(&self.text));
        }
    }
}

fn framed(text: &str) -> String {
    let mut framed = String::from("==> Error: ");
    for (number, line) in text.lines().enumerate() {
        framed.push_str(if number == 0 { "" } else { "    " });
        framed.push_str(&plain_text::lines(line));
        framed.push('\n');
    }
    framed
}

/// Prints on standard output. If the reader has closed the pipe, the command ends without a message.
pub(super) fn print_stdout(text: &str) -> Result<(), Failure> {
    print_stdout_bytes(text.as_bytes())
}

/// The same for stored content. A file or a pipe gets it byte for byte; a terminal gets no control characters but
/// colours.
pub(super) fn print_stdout_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let cleaned = on_terminal().then(|| clean_shown(&String::from_utf8_lossy(bytes)));
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(cleaned.as_ref().map_or(bytes, String::as_bytes)).and_then(|()| stdout.flush()) {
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

/// Prints on standard error. Errors of this are ignored.
pub(super) fn print_stderr(text: &str) {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    print_stderr_unended(&format!("{text}{end}"));
}

/// The same, but it adds no line break.
pub(super) fn print_stderr_unended(text: &str) {
    drop(write!(std::io::stderr().lock(), "{}", clean_shown(text)));
}

/// Whether a person reads standard output.
pub(super) fn on_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// JSON for people and programs.
pub(super) fn pretty(value: &serde_json::Value) -> String {
    format!("{value:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_frame_of_cts() {
        assert_eq!(framed("unable to enable 'x'\nno such task"), "==> Error: unable to enable 'x'\n    no such task\n");
    }
}
