//! Reduces a run's error to one line that shows the cause.
//!
//! The input is the stored error, whose secrets are already redacted. A summary quotes the run's output, so it requires
//! the same permissions as the full error.

mod ansible;
mod attempts;
mod levels;
#[cfg(test)]
mod tests;
mod warnings;

use quorate_base::script::CRLF_ADVICE;
use quorate_cluster::text::{abbreviate_before_tail, one_line};
use quorate_core::task::report::{FAILED_WITH, TERMINATED, TRUNCATED};

pub use self::attempts::{Attempts, same_cause};

/// Maximum length of a summary, in characters.
const LENGTH_MAX: usize = 300;
/// The column at which Terraform wraps diagnostics when it has no terminal.
const WRAP_COLUMN: usize = 77;
/// Number of lines at the end of a command's output that are searched for an error message.
const TAIL_LINES: usize = 10;
/// Maximum number of error messages in a summary. A script often adds its own, such as "Update failed", to the cause.
const MESSAGES_MAX: usize = 3;
/// Words that distinguish an error message from the cleanup output that may follow it.
const ERROR_WORDS: [&str; 16] = [
    "cannot",
    "could not",
    "curl: (",
    "denied",
    "error",
    "exception",
    "fail",
    "fatal",
    "forbidden",
    "no such",
    "not found",
    "refused",
    "rejected",
    "timed out",
    "unable to",
    "unauthorized",
];
/// Prefixes of lines that never show the cause: shell traces, stack traces, and exit reports from wrappers.
const NOISE_PREFIXES: [&str; 7] =
    ["+ ", "at ", "The above exception ", "During handling of the above ", "exit status ", "make: ***", "make["];
/// Success reports that contain one of the [`ERROR_WORDS`].
const ZERO_COUNTS: [&str; 5] = [" 0 errors", " 0 fail", " no errors", " without errors", " failed=0"];
/// The start of the warnings that can follow an error in Terraform's output.
const WARNINGS: [&str; 2] = ["\n\nWarning: ", "There are some problems with the CLI configuration:"];

const LOCAL_EXEC_TITLE: &str = "local-exec provisioner error";

/// Returns the cause of a failure: Terraform's first error with its detail, or a command's last error messages.
pub fn summarize(error: &str) -> String {
    let error = strip_colors(Attempts::parse(error).latest);
    match error.strip_suffix(CRLF_ADVICE).and_then(|it| it.strip_suffix('\n')) {
        Some(output) => format!("{}; {CRLF_ADVICE}", summarize_attempt(output)),
        None => summarize_attempt(&error),
    }
}

fn summarize_attempt(error: &str) -> String {
    // Whatever Terraform had printed by then is not why it ended.
    if let Some(heading) = error.lines().next()
        && heading.starts_with("error tf-")
        && heading.split_once("': ").is_some_and(|(_, exit)| exit.starts_with(TERMINATED))
    {
        return shorten(heading);
    }
    let diagnostics = diagnostics(error);
    let Some((first, others)) = diagnostics.split_first() else {
        let is_terraform = error.starts_with("error tf-");
        let output =
            if is_terraform { without_warnings(error) } else { error.split(WARNINGS[1]).next().unwrap_or_default() };
        return shorten(&output_cause(output).unwrap_or_else(|| error.to_owned()));
    };
    let cause = diagnostic_cause(first);
    // The omitted part may have had any number of errors.
    let is_truncated = error.starts_with(TRUNCATED) && !others.is_empty();
    shorten(&if is_truncated { format!("{cause} (and more errors)") } else { with_error_count(&cause, others.len()) })
}

/// Whether the cause of a command's failure is on standard output, although standard error is not empty.
pub fn is_cause_on_stdout(stdout: &str, stderr: &str) -> bool {
    let is_harmless = |line: &&str| line.trim().is_empty() || line.to_lowercase().contains("warning");
    warnings::remove(strip_colors(stderr).lines()).iter().all(is_harmless)
        || ansible::has_failed(&join_json_objects(&strip_colors(stdout)))
}

/// Removes the Terraform errors that repeat an earlier one for another resource, and returns how many it removed.
pub fn without_repeats(error: &str) -> (String, usize) {
    const SEPARATOR: &str = "\n\nError: ";
    let mut pieces = error.split(SEPARATOR);
    let (mut kept, mut causes) = (Vec::from_iter(pieces.next()), Vec::new());
    for piece in pieces {
        let cause = diagnostic_cause(without_warnings(piece));
        if !causes.contains(&cause) {
            causes.push(cause);
            kept.push(piece);
        }
    }
    let repeats = error.matches(SEPARATOR).count() - causes.len();
    if repeats > 0 && error.starts_with(TRUNCATED) {
        kept[0] = "(earlier errors are only in the log)";
    }
    (kept.join(SEPARATOR), repeats)
}

fn with_error_count(cause: &str, other_errors: usize) -> String {
    match other_errors {
        0 => cause.to_owned(),
        1 => format!("{cause} (and 1 more error)"),
        count => format!("{cause} (and {count} more errors)"),
    }
}

/// Removes the escape sequences from a process's output.
pub fn strip_colors(text: &str) -> String {
    let mut pieces = text.split("\x1b[");
    let first = pieces.next();
    let rest = pieces.map(|piece| piece.split_once(|c: char| c.is_ascii_alphabetic()).map_or("", |(_, text)| text));
    first.into_iter().chain(rest).collect()
}

/// Splits Terraform's output into its errors, without their `Error: ` prefixes. Drops warnings.
fn diagnostics(error: &str) -> Vec<String> {
    let mut pieces = error.split("\n\nError: ");
    // A validation error starts on the line that reports the failed step.
    let first = pieces.next().and_then(|head| {
        head.strip_prefix("Error: ").or_else(|| Some(head.strip_prefix("error tf-")?.split_once("': Error: ")?.1))
    });
    let mut diagnostics: Vec<String> = Vec::new();
    for piece in first.into_iter().chain(pieces) {
        let has_location = piece.contains("\n\n  with ") || piece.contains("\n\n  on ");
        match diagnostics.last_mut() {
            // The provisioner's command printed this error.
            Some(last) if last.starts_with(LOCAL_EXEC_TITLE) && !last.ends_with(['\n', ' ']) && !has_location => {
                last.extend(["\n\nError: ", piece]);
            }
            _ => diagnostics.push(piece.to_owned()),
        }
    }
    diagnostics.iter().map(|text| without_warnings(text).to_owned()).collect()
}

fn without_warnings(diagnostic: &str) -> &str {
    WARNINGS.iter().fold(diagnostic, |text, start| text.split_once(start).map_or(text, |(error, _)| error))
}

/// Joins a diagnostic's title and detail. For `local-exec`, returns the cause from the command's output instead.
fn diagnostic_cause(diagnostic: &str) -> String {
    let (title, body) = diagnostic.split_once("\n\n").unwrap_or((diagnostic, ""));
    if title == LOCAL_EXEC_TITLE
        && let Some((command, output)) = unwrap_lines(body).split_once(". Output:")
    {
        let exit = command.rsplit_once("': ").map_or("failed", |(_, exit)| exit);
        return output_cause(output).unwrap_or_else(|| format!("{title}: {exit}, with no output"));
    }
    // The resource address and the source snippet are indented.
    let detail: Vec<&str> = body.lines().skip_while(|line| line.is_empty() || line.starts_with(' ')).collect();
    let cause = if detail.is_empty() { title.to_owned() } else { format!("{title}: {}", detail.join(" ")) };
    match source_location(body) {
        Some(location) => format!("{cause} ({location})"),
        None => cause,
    }
}

/// Returns the file and line of an error in the module's code. A provider's error starts with the resource instead.
fn source_location(body: &str) -> Option<&str> {
    let location = body.lines().next()?.strip_prefix("  on ")?;
    let location = location.split_once(", in ").map_or(location, |(location, _)| location);
    // One directory is enough to tell the module from the generated root module.
    let start = location.rmatch_indices('/').nth(1).map_or(0, |(slash, _)| slash + 1);
    Some(location[start..].trim_end_matches(':')).filter(|location| !location.starts_with(" line "))
}

/// Undoes Terraform's word wrapping: joins two lines if the second line's first word did not fit on the first.
fn unwrap_lines(text: &str) -> String {
    let mut unwrapped = String::new();
    let mut previous = "";
    for line in text.lines() {
        let width = previous.chars().count();
        let word_width = line.chars().take_while(|c| !c.is_whitespace()).count();
        let is_wrappable = !previous.starts_with(char::is_whitespace) && (1..=WRAP_COLUMN).contains(&width);
        let starts_message = line.starts_with('[') && levels::has_level(line);
        unwrapped.push(if is_wrappable && !starts_message && word_width > 0 && width + 1 + word_width >= WRAP_COLUMN {
            ' '
        } else {
            '\n'
        });
        unwrapped.push_str(line);
        previous = line;
    }
    unwrapped
}

/// Finds the cause in a command's output: a host on which Ansible failed, a trailing JSON response, a fatal log message
/// and the last error messages, or else the last line.
fn output_cause(output: &str) -> Option<String> {
    let relevant = warnings::remove(output.trim().lines()).join("\n");
    let lines = join_json_objects(if relevant.trim().is_empty() { output.trim() } else { relevant.trim() });
    if let Some((cause, other_hosts)) = ansible::cause(&lines) {
        return Some(with_error_count(&cause, other_hosts));
    }
    if let Some(response) = lines.last().filter(|line| line.contains('{') && line.ends_with(" }")) {
        return Some(response.clone());
    }
    let messages = join_continued_lines(&without_python_frames(lines));
    let fatal = levels::first_fatal(&messages).map(|(cause, others)| with_error_count(cause, others));
    let is_superseded = |message: &str| {
        fatal.is_some() && (levels::has_level(message) || message.starts_with(' ') || is_verdict(message))
    };
    let mut tail = messages.iter().rev().filter(|it| is_meaningful(it.trim()) && !is_superseded(it)).take(TAIL_LINES);
    let mut causes: Vec<&str> = Vec::new();
    for message in tail.clone().filter(|message| is_error_message(message)) {
        // Indented lines above an error message are its stack trace.
        let is_trace = !causes.is_empty() && message.starts_with(char::is_whitespace);
        let is_repeated = causes.iter().any(|cause| message.trim().ends_with(cause));
        if !is_trace && !is_repeated && causes.len() < MESSAGES_MAX {
            causes.insert(0, message.trim());
        }
    }
    if let Some(fatal) = &fatal {
        causes.insert(0, fatal);
    } else if causes.iter().all(|cause| is_verdict(cause)) {
        // The cause has none of the error words. It is most likely the last line before the verdict.
        let line = match causes.first() {
            Some(verdict) => tail.skip_while(|line| line.trim() != *verdict).find(|line| !is_verdict(line)),
            None => tail.next(),
        };
        causes.splice(..0, line.map(|line| line.trim()));
        // Or a long cleanup has followed the cause.
        let mut earlier = messages.iter().rev().filter(|it| is_meaningful(it.trim())).skip(TAIL_LINES);
        causes.splice(..0, earlier.find(|it| is_error_message(it)).map(|line| line.trim()));
    }
    (!causes.is_empty()).then(|| causes.join("; "))
}

/// Whether a line only says that something failed, such as "Reload failed".
fn is_verdict(line: &str) -> bool {
    let line = line.trim().trim_end_matches(['.', '!']).to_lowercase();
    line.ends_with(" failed") && line.split(' ').count() <= 3 && !line.contains(':')
        || line.ends_with(" test failed")
        || line.contains(" returned non-zero exit status ")
}

/// Reduces each Python traceback to its exception.
fn without_python_frames(mut lines: Vec<String>) -> Vec<String> {
    let mut is_in_traceback = false;
    lines.retain(|line| {
        is_in_traceback =
            line.ends_with("Traceback (most recent call last):") || is_in_traceback && line.starts_with(' ');
        !is_in_traceback
    });
    lines
}

/// Joins each error message that ends with a colon with the lines that continue it.
fn join_continued_lines(lines: &[String]) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for line in lines {
        match messages.last_mut().filter(|last| last.trim_end().ends_with(':') && is_error_message(last)) {
            Some(last) if is_meaningful(line.trim()) => *last = format!("{last} {line}"),
            _ => messages.push(line.clone()),
        }
    }
    messages
}

/// Splits output into lines, with each pretty-printed JSON object on a single line.
fn join_json_objects(output: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut object_start = None;
    for line in output.split(['\n', '\r']) {
        if line.ends_with('{') && !line.starts_with([' ', '\t']) {
            object_start = Some(lines.len());
        }
        lines.push(line.to_owned());
        if let Some(start) = object_start.take_if(|_| line == "}") {
            let object = lines.split_off(start).join(" ");
            lines.push(object);
        }
    }
    lines
}

fn is_meaningful(line: &str) -> bool {
    line.contains(char::is_alphanumeric) && !NOISE_PREFIXES.iter().any(|prefix| line.starts_with(prefix))
}

fn is_error_message(line: &str) -> bool {
    let line = ZERO_COUNTS.iter().fold(format!(" {}", line.to_lowercase()), |line, zero| line.replace(zero, ""));
    if line.contains("warning:") {
        return false;
    }
    // The heading of a failed Terraform step may have only the exit status.
    if let Some(heading) = line.strip_prefix(" error tf-") {
        return heading.split_once("': ").is_some_and(|(_, message)| is_error_message(message));
    }
    let line = without_exit_heading(&line).unwrap_or(line);
    let prose = line.split(' ').filter(|word| !is_path_or_url(word)).collect::<Vec<_>>().join(" ");
    ERROR_WORDS.iter().any(|word| prose.contains(word)) || has_http_error_status(&prose)
}

/// Whether a lowercase line has a status such as `http 403` or `http/1.1 503`.
fn has_http_error_status(line: &str) -> bool {
    let words = line.split_whitespace().map(|word| word.trim_matches(|c: char| c.is_ascii_punctuation()));
    words.clone().zip(words.skip(1)).any(|(protocol, status)| {
        (protocol == "http" || protocol.starts_with("http/")) && matches!(status.parse::<u16>(), Ok(400..600))
    })
}

/// Removes a heading such as `sh failed with exit code 1:`, which precedes a command's first line of output.
fn without_exit_heading(line: &str) -> Option<String> {
    let (before, after) = line.split_once(FAILED_WITH)?;
    let (context, _program) = before.rsplit_once(' ')?;
    let (status, output) = after.split_once(": ")?;
    status.ends_with(|c: char| c.is_ascii_digit()).then(|| format!("{context} {output}"))
}

fn is_path_or_url(word: &str) -> bool {
    let word = word.trim_start_matches(['(', '"', '\'', '`']).trim_end_matches(|c: char| c.is_ascii_punctuation());
    ["/", "./", "~/", "http://", "https://"].iter().any(|prefix| word.starts_with(prefix))
        || word.rsplit_once('.').is_some_and(|(_, extension)| extension == "log")
}

/// Collapses whitespace and cuts the middle out of a long line, because nested errors put the root cause last.
fn shorten(text: &str) -> String {
    abbreviate_before_tail(&one_line(text), LENGTH_MAX, LENGTH_MAX / 3 - 1)
}
