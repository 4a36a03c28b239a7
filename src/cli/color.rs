//! Terminal colors, and sanitizing of text from other machines.

use quorate_api::bodies::OpenEnum;
use quorate_base::plain_text::is_control;
use quorate_cluster::member::MemberState;

/// The semantic style that determines a string's color.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Style {
    /// Normal text.
    #[default]
    Plain,
    /// A heading.
    Heading,
    /// A healthy or successful status.
    Good,
    /// A warning.
    Warn,
    /// A problem.
    Bad,
    /// Secondary information.
    Dim,
}

impl Style {
    /// Surrounds `text` with the escape sequences of this style.
    pub(super) fn apply(self, text: &str) -> String {
        let code = match self {
            Self::Heading => "1",
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "31",
            Self::Dim => "2",
            Self::Plain => return text.to_owned(),
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// Collapses `text` to one line without control characters, so that remote text cannot control the terminal.
pub(super) fn clean(text: &str) -> String {
    let sanitized = text.chars().map(|c| if is_control(c) { ' ' } else { c }).collect::<String>();
    sanitized.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Removes control characters from multiline text, preserving indentation.
pub(super) fn clean_lines(text: &str) -> String {
    let sanitize = |line: &str| line.chars().map(|c| if is_control(c) { ' ' } else { c }).collect();
    text.lines().map(sanitize).collect::<Vec<String>>().join("\n")
}

/// Removes control characters from process output, preserving colors and tabs.
pub(super) fn clean_output(text: &str) -> String {
    let mut sanitized = String::with_capacity(text.len());
    let mut remaining = text;
    while let Some(c) = remaining.chars().next() {
        let length = color_sequence_len(remaining).unwrap_or(c.len_utf8());
        let (head, tail) = remaining.split_at(length);
        let is_safe = length > 1 && c == '\x1b' || c == '\n' || c == '\t' || !is_control(c);
        sanitized.push_str(if is_safe { head } else { " " });
        remaining = tail;
    }
    sanitized
}

/// Returns the length of the color escape sequence at the start of `text`, if any.
fn color_sequence_len(text: &str) -> Option<usize> {
    let codes = text.strip_prefix("\x1b[")?;
    let end = codes.find(|c: char| !c.is_ascii_digit() && c != ';').filter(|end| *end <= 16)?;
    codes[end..].starts_with('m').then_some(end + 3)
}

/// The style for the state of a member.
pub(super) fn state_style(state: &OpenEnum<MemberState>) -> Style {
    match state.known() {
        Some(MemberState::Alive) => Style::Good,
        Some(MemberState::Suspect) => Style::Warn,
        Some(MemberState::Down) => Style::Bad,
        _ => Style::Dim,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_escape_sequences_are_sanitized() {
        assert_eq!(clean("a\x1b[2Jb\r\n\tc\u{202e}d"), "a [2Jb c d");
    }

    #[test]
    fn sanitizing_preserves_line_breaks() {
        assert_eq!(clean_lines("a\n  + b\x1b[2J\r\n"), "a\n  + b [2J");
    }

    #[test]
    fn program_output_keeps_only_its_color_sequences() {
        let said = "\x1b[1;31mred\x1b[0m\tx\r\n\x1b[2J\x1b]0;title\x07\x1b[";
        assert_eq!(clean_output(said), "\x1b[1;31mred\x1b[0m\tx \n [2J ]0;title  [");
    }
}
