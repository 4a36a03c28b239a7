//! Keeps text of users and programs from acting on a terminal or passing for a line of the log.

use std::borrow::Cow;

/// Whether a character controls a terminal, or is invisible and turns the direction of text or joins lines.
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// One line in which such characters are written as escapes: `\n`, `\u{1b}`.
pub fn line(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// The same, but line ends and tabs stay.
pub fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

fn escape(text: &str, is_escaped: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            plain.extend(c.escape_default());
        } else {
            plain.push(c);
        }
    }
    Cow::Owned(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_escapes() {
        let text = "é\\\t\u{1b}[2J\r\n\u{9b}\u{202e}";
        assert_eq!(line(text), r"é\\t\u{1b}[2J\r\n\u{9b}\u{202e}");
        assert_eq!(lines(text), "é\\\t\\u{1b}[2J\\r\n\\u{9b}\\u{202e}");
    }
}
