//! Recognizes the warnings that interpreters and tools print whether or not a command fails.

/// The column at which Ansible wraps a warning.
const ANSIBLE_COLUMNS: usize = 79;
/// Parts of warnings from Python, Node.js, Perl, shells and SSH.
const PHRASES: [&str; 6] = [
    "Warning: Enable tracemalloc",
    "(Use `node --trace-",
    "perl: warning: ",
    "warning: setlocale: ",
    "Warning: Permanently added ",
    "Pseudo-terminal will not be allocated",
];

/// How the previous line continues.
#[derive(Clone, Copy)]
enum Continuation {
    None,
    /// With indented lines, such as the source code that a Python warning quotes.
    Indented,
    /// With the words that did not fit on a line of this length.
    Wrapped(usize),
}

/// Returns the lines that belong to no such warning.
pub(super) fn remove<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut continuation = Continuation::None;
    let is_kept = |line: &&str| {
        let ansible_start = line.find("[WARNING]: ").or_else(|| line.find("[DEPRECATION WARNING]: "));
        continuation = match (ansible_start, continuation) {
            (Some(start), _) => Continuation::Wrapped(line.len() - start),
            _ if is_from_interpreter(line) || PHRASES.iter().any(|it| line.contains(it)) => Continuation::Indented,
            (_, Continuation::Indented) if line.starts_with([' ', '\t']) => Continuation::Indented,
            (_, Continuation::Wrapped(length)) if is_wrapped(length, line) => Continuation::Wrapped(line.len()),
            _ => Continuation::None,
        };
        matches!(continuation, Continuation::None)
    };
    lines.filter(is_kept).collect()
}

/// Whether a line starts like `/a.py:7: DeprecationWarning: ` or `(node:12) [DEP0040] DeprecationWarning: `.
fn is_from_interpreter(line: &str) -> bool {
    let Some((before, _)) = line.split_once("Warning: ") else { return false };
    let location = before.trim_end_matches(char::is_alphanumeric).strip_suffix(": ");
    let line_number = location.and_then(|it| it.rsplit_once(':')).map(|(_, number)| number);
    before.contains("(node:") || line_number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Whether the first word of `line` did not fit on the previous line. A line that reads like an error is never dropped.
fn is_wrapped(previous_length: usize, line: &str) -> bool {
    let word_length = line.split_whitespace().next().map_or(0, str::len);
    let fitting = ANSIBLE_COLUMNS.checked_sub(previous_length);
    word_length > 0 && fitting.is_some_and(|room| word_length >= room) && !super::is_error_message(line)
}
