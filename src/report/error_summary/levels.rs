//! Reads output that has syslog levels in brackets, as HAProxy and nginx write it.

/// The levels that stop a program, most severe first.
const FATAL: [&str; 3] = ["[emerg]", "[alert]", "[crit]"];
const HARMLESS: [&str; 3] = ["[warning]", "[warn]", "[notice]"];
/// HAProxy's closing alerts, which only refer to earlier ones.
const CLOSING_ALERTS: [&str; 2] = ["Error(s) found in configuration", "Fatal errors found in configuration"];

pub(super) fn has_level(line: &str) -> bool {
    FATAL.iter().chain(&HARMLESS).any(|level| message(line, level).is_some())
}

/// Returns the first message of the most severe level, and how many others have that level. They often follow from it.
pub(super) fn first_fatal(lines: &[String]) -> Option<(&str, usize)> {
    FATAL.iter().find_map(|level| {
        let messages = lines.iter().filter_map(|line| message(line, level));
        let mut causes = messages.filter(|text| !CLOSING_ALERTS.iter().any(|alert| text.contains(alert)));
        Some((causes.next()?, causes.count()))
    })
}

/// Returns what follows the level, without the process ID and time, which differ in every attempt.
fn message<'a>(line: &'a str, level: &str) -> Option<&'a str> {
    let text = &line[line.to_ascii_lowercase().find(level)? + level.len()..];
    let is_process = |prefix: &str| prefix.chars().all(|c| c.is_ascii_digit() || " ()#/".contains(c));
    Some(text.split_once(": ").filter(|(prefix, _)| is_process(prefix)).map_or(text, |(_, text)| text).trim())
}
