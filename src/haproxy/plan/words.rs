//! Splits a line of HAProxy's configuration into words.

use std::borrow::Cow;

/// Returns the words of a line, with their quotes and without the comment.
pub(crate) fn split(line: &str) -> impl Iterator<Item = &str> {
    let mut rest = line;
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches(is_space);
        let mut end = 0;
        while let Some(next) = rest[end..].chars().next().filter(|next| !is_space(*next) && *next != '#') {
            end += quoted_length(&rest[end..]).unwrap_or(next.len_utf8());
        }
        let word;
        (word, rest) = rest.split_at(end);
        (!word.is_empty()).then_some(word)
    })
}

/// Removes the quotes and backslashes from a word.
pub(crate) fn unquote(word: &str) -> Cow<'_, str> {
    if !word.contains(['\\', '\'', '"']) {
        return Cow::Borrowed(word);
    }
    let mut plain = String::new();
    let mut rest = word;
    while let Some(next) = rest.chars().next() {
        let length = quoted_length(rest);
        match (next, length) {
            ('\\', Some(length)) => plain.push_str(&rest[1..length]),
            ('\'', Some(length)) => plain.push_str(&rest[1..length - 1]),
            (_, Some(length)) => {
                let mut inner = rest[1..length - 1].chars();
                while let Some(character) = inner.next() {
                    plain.extend(if character == '\\' { inner.next() } else { Some(character) });
                }
            }
            (_, None) => plain.push(next),
        }
        rest = &rest[length.unwrap_or(next.len_utf8())..];
    }
    Cow::Owned(plain)
}

/// Returns the keyword of a line and its first argument. Missing ones are empty.
pub(crate) fn statement(line: &str) -> (Cow<'_, str>, Cow<'_, str>) {
    let mut words = split(line).map(unquote);
    (words.next().unwrap_or_default(), words.next().unwrap_or_default())
}

pub(crate) fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t'..='\r')
}

/// Returns the length of the escaped character or the quoted string that starts the text.
fn quoted_length(text: &str) -> Option<usize> {
    let mut characters = text.char_indices();
    match characters.next()?.1 {
        '\\' => characters.next().filter(|(_, escaped)| *escaped != '\n').map(|(at, escaped)| at + escaped.len_utf8()),
        '\'' => Some(text[1..].find('\'')? + 2),
        '"' => loop {
            match characters.next()? {
                (at, '"') => break Some(at + 1),
                (_, '\\') => _ = characters.next()?,
                _ => {}
            }
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_backslashes_protect_spaces_and_comments() {
        for (line, words) in [
            ("\tserver  a\u{85}é b# c\r\n", vec!["server", "a\u{85}é", "b"]),
            (r#""weight" '7' "a;b #c"\ d # it's"#, vec!["weight", "7", "a;b #c d"]),
            (r#"x"a\"b"'c\d' \# """#, vec![r#"xa"bc\d"#, "#", ""]),
            ("description Bob's \"pool\\\n", vec!["description", "Bob's", "\"pool\\"]),
            ("  # only a comment", vec![]),
        ] {
            assert_eq!(split(line).map(unquote).collect::<Vec<_>>(), words, "{line:?}");
        }
    }
}
