//! Renders a failed run's error: one attempt, with its original lines.

use quorate_report::error_summary::{Attempts, same_cause, strip_colors, without_repeats};

use crate::cli::color::{Style, clean_lines};
use crate::cli::view::View;
use crate::cli::wrap;

/// Terraform's lines, which it wraps at 78 columns, still fit 80.
const INDENT: &str = "  ";

pub(super) fn render(error: &str, view: View) -> String {
    let attempts = Attempts::parse(error);
    let (mut error, repeats) = without_repeats(&strip_colors(attempts.latest));
    error.extend((repeats > 0).then(|| format!("\n\n(and {repeats} more with the same cause)")));
    let mut lines = wrap::output(clean_lines(&error).trim(), view.width - INDENT.len());
    lines.dedup_by(|line, previous| line.is_empty() && previous.is_empty());
    let mut text = format!("\n{}", view.field("", 0, Style::Bad, &heading(&attempts)));
    text.extend(lines.iter().flat_map(|line| [if line.is_empty() { "" } else { INDENT }, line, "\n"]));
    text
}

/// Counts the attempts. Only retries can be compared, because the first attempt's error is only in the log.
fn heading(attempts: &Attempts<'_>) -> String {
    let retries = attempts.latest_retry;
    let same = attempts.retries.iter().filter(|error| same_cause(error, attempts.latest)).count();
    let total = retries + 1;
    match (retries, same) {
        (0, _) => "The last run failed:".to_owned(),
        _ if attempts.is_truncated => {
            format!("At least {} attempts failed. Attempt {total} is the last with a complete error:", total + 1)
        }
        (_, 1) => format!("{total} attempts failed, the last one in this way:"),
        (2, 2) => "3 attempts failed, both retries in the same way:".to_owned(),
        _ => format!("{total} attempts failed, {same} of the {retries} retries in the same way:"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_retries_with_the_same_cause_are_counted() {
        let earlier = "': retry attempt #2 failed 'HTTP 503': retry attempt #1 failed 'HTTP 403'";
        let render = |start: &str| render(&format!("{start}{earlier}"), View::terminal(80));
        assert_eq!(
            render("retry attempt #3 failed 'login\n\n  \x1b[31mHTTP 403"),
            "\n4 attempts failed, 2 of the 3 retries in the same way:\n  login\n\n    HTTP 403\n"
        );
        assert_eq!(
            render("(the first 9 bytes are omitted) 03"),
            "\nAt least 4 attempts failed. Attempt 3 is the last with a complete error:\n  HTTP 503\n"
        );
    }
}
