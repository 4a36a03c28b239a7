//! Shortens text and lists, for messages and for records with a size limit.

use std::fmt::Display;

/// The end of a text that [`truncate`] keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// The first bytes.
    Start,
    /// The last bytes, where an error has its cause.
    End,
}

/// Returns at most `max_bytes` of a text, without splitting a character.
pub fn truncate(text: &str, max_bytes: usize, keep: Keep) -> &str {
    match keep {
        Keep::Start => &text[..text.floor_char_boundary(max_bytes)],
        Keep::End => &text[text.ceil_char_boundary(text.len().saturating_sub(max_bytes))..],
    }
}

/// Shortens a text for display to `max_chars`, including the `…` that replaces its end.
pub fn abbreviate(text: &str, max_chars: usize) -> String {
    abbreviate_before_tail(text, max_chars, 0)
}

/// Like [`abbreviate`], but the last `tail_chars` characters follow the `…`.
pub fn abbreviate_before_tail(text: &str, max_chars: usize, tail_chars: usize) -> String {
    let length = text.chars().count();
    if length <= max_chars {
        return text.to_owned();
    }
    let head = text.chars().take(max_chars.saturating_sub(tail_chars + 1));
    head.chain(['…']).chain(text.chars().skip(length.saturating_sub(tail_chars))).collect()
}

/// Replaces each run of whitespace and control characters with one space, and trims the text.
pub fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

/// Lists up to `max` names, and counts the others: `a, b, c and 40 more`.
pub fn list(names: impl IntoIterator<Item: Display, IntoIter: ExactSizeIterator>, max: usize) -> String {
    let names = names.into_iter();
    let count = names.len();
    list_of(names.take(max), count)
}

/// Like [`list`], if only the first names of `count` are known.
pub fn list_of(first_names: impl Iterator<Item: Display>, count: usize) -> String {
    let listed: Vec<String> = first_names.map(|name| name.to_string()).collect();
    match count.saturating_sub(listed.len()) {
        0 => listed.join(", "),
        omitted => format!("{} and {omitted} more", listed.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_splits_no_character() {
        assert_eq!(truncate("aüb", 2, Keep::Start), "a");
        assert_eq!(truncate("aüb", 2, Keep::End), "b");
        assert_eq!(truncate("aüb", 4, Keep::Start), "aüb");
        assert_eq!(truncate("aüb", 9, Keep::End), "aüb");
    }

    #[test]
    fn an_abbreviation_counts_characters_and_its_ellipsis() {
        assert_eq!(abbreviate("äöüß", 4), "äöüß");
        assert_eq!(abbreviate("äöüß", 3), "äö…");
        assert_eq!(abbreviate_before_tail("äbcdefü", 5, 2), "äb…fü");
    }

    #[test]
    fn a_line_has_no_control_characters() {
        assert_eq!(one_line(" a\r\n\tb\u{1b}[0m "), "a b [0m");
    }

    #[test]
    fn a_list_counts_the_names_that_it_omits() {
        assert_eq!(list(["a", "b"], 2), "a, b");
        assert_eq!(list(["a", "b", "c", "d"], 2), "a, b and 2 more");
    }
}
