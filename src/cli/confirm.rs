//! Confirmation prompts. As in CTS, only `yes` is accepted.

use std::io::BufRead as _;

use super::color::{clean, clean_lines};
use super::output::{Failure, print_stderr_no_newline, print_stdout};

/// The `-auto-approve` flag.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Approval {
    /// Skip the confirmation prompt
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false,
          action = clap::ArgAction::Set, hide_default_value = true, hide_possible_values = true)]
    auto_approve: bool,
}

impl Approval {
    /// Prompts to confirm an action on a task, and prints a message if the user declines. The action is a verb,
    /// such as "creating".
    pub(super) fn confirm_task(&self, question: &str, verb: &str, name: &str) -> Result<bool, Failure> {
        let name = clean(name);
        self.confirm(question, &format!("{verb} '{name}'"), &format!("{verb} task '{name}'"))
    }

    /// Whether `-auto-approve` is set.
    pub(super) fn is_automatic(&self) -> bool {
        self.auto_approve
    }

    /// Prompts for confirmation. The action is described twice: for the error when there is no input, and for the
    /// message when the user declines.
    pub(super) fn confirm(&self, question: &str, action: &str, cancelled_action: &str) -> Result<bool, Failure> {
        self.prompt(question, action, cancelled_action, print_stdout)
    }

    /// Shows a plan and prompts for confirmation. With `json`, both go to standard error to keep standard output
    /// parseable.
    pub(super) fn confirm_plan(&self, plan: &str, question: &str, action: &str, json: bool) -> Result<bool, Failure> {
        let print = |text: &str| {
            if !json {
                return print_stdout(text);
            }
            print_stderr_no_newline(text);
            Ok(())
        };
        print(plan)?;
        self.prompt(question, action, action, print)
    }

    fn prompt(
        &self,
        question: &str,
        action: &str,
        cancelled_action: &str,
        print: impl Fn(&str) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        if self.auto_approve {
            return Ok(true);
        }
        print(&format!("{question}\n    Only 'yes' approves, anything else cancels.\n\n    Enter a value: "))?;
        let user_input = read_input_line(&mut std::io::stdin().lock());
        print("\n")?;
        let user_input =
            user_input.map_err(|error| Failure::new(format!("no confirmation received for {action}\n{error}")))?;
        if user_input == "yes" {
            return Ok(true);
        }
        print(&format!("==> Cancelled {cancelled_action}\n"))?;
        Ok(false)
    }
}

#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error("failed to read standard input: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("unexpected end of input; use -auto-approve to skip the prompt")]
    Eof,
}

/// Reads a whole line. Input that ends without a line break is not an answer.
fn read_input_line(input: &mut impl std::io::BufRead) -> Result<String, InputError> {
    let mut line = Vec::new();
    // A longer line cannot be `yes`.
    std::io::Read::take(input, 256).read_until(b'\n', &mut line)?;
    let text = String::from_utf8_lossy(&line);
    match text.strip_suffix('\n') {
        Some(line) => Ok(line.trim_suffix('\r').to_owned()),
        None if line.len() == 256 => Ok(String::new()),
        None => Err(InputError::Eof),
    }
}

/// A plan as indented lines.
pub(super) fn indented(text: &str) -> String {
    let lines = clean_lines(text.trim_end());
    let lines = lines.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("    {line}\n") });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_input_must_be_a_complete_line() {
        let of = |text: &str| read_input_line(&mut text.as_bytes()).map_err(drop);
        assert_eq!(of("yes\nmore"), Ok("yes".to_owned()));
        assert_eq!(of("yes\r\n"), Ok("yes".to_owned()));
        assert_eq!(of(" yes\n"), Ok(" yes".to_owned()));
        assert_eq!(of(&"x".repeat(999)), Ok(String::new()));
        assert!(of("").is_err() && of("yes").is_err());
    }

    #[test]
    fn indenting_a_plan_preserves_its_layout() {
        assert_eq!(indented("a\n\n  + b\x1b[1m\n\n"), "    a\n\n      + b [1m\n");
    }
}
