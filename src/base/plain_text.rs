//! Escapes untrusted text, so that it cannot control a terminal or forge log lines.

use std::borrow::Cow;

/// Whether `c` is a terminal control character or an invisible formatting character, such as a direction override.
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Escapes all control characters (`\n`, `\u{1b}`), so that the result is a single line.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Escapes control characters except newlines and tabs.
pub fn escape_multiline(text: &str) -> Cow<'_, str> {
    escape(text, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

fn escape(text: &str, needs_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_escapes() {
        let text = "é\\\t\u{1b}[2J\r\n\u{9b}\u{202e}";
        assert_eq!(escape_line(text), r"é\\t\u{1b}[2J\r\n\u{9b}\u{202e}");
        assert_eq!(escape_multiline(text), "é\\\t\\u{1b}[2J\\r\n\\u{9b}\\u{202e}");
    }
}
