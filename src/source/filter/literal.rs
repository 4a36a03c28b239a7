//! Decodes the strings, numbers and selector paths of a filter by Go's rules.

use super::FilterError;
use super::syntax::{Span, Term, TermKind};

/// Returns the segments of a selector.
pub(super) fn path(term: &Term<'_>) -> Result<Vec<String>, FilterError> {
    match &term.kind {
        TermKind::Path(segments) => segments.iter().copied().map(unquote).collect(),
        _ => Ok(text(term)?.split('/').skip(1).map(|it| it.replace("~1", "/").replace("~0", "~")).collect()),
    }
}

/// Returns the text of a value. An unquoted word is a string too, and never refers to a field.
pub(super) fn text(term: &Term<'_>) -> Result<String, FilterError> {
    let raw = term.span.text();
    match term.kind {
        TermKind::Path(_) => Ok(path(term)?.join(".")),
        TermKind::Quoted => unquote(term.span),
        TermKind::Number => match raw.trim_start_matches('-').as_bytes() {
            [b'.', ..] | [.., b'.'] | [b'0', b'0'..=b'9', ..] => Err(term.span.error(
                format!("`{raw}` is not a valid number"),
                "write a number like 80 or 0.5, without leading zeros, or quote it if it is a string",
            )),
            _ => Ok(raw.to_owned()),
        },
        TermKind::List => Err(term
            .span
            .error("lists of values are not supported", "use `or`, as in Node.Node == \"a\" or Node.Node == \"b\"")),
    }
}

/// Parses a Go integer literal, which may have a sign, a base prefix and underscores.
pub(super) fn integer(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if unsigned.split('_').any(str::is_empty) {
        return None;
    }
    let sign = if text.starts_with('-') { '-' } else { '+' };
    i64::from_str_radix(&format!("{sign}{}", digits.replace('_', "")), radix).ok()
}

/// Decodes a quoted string, and returns an unquoted name unchanged.
fn unquote(span: Span<'_>) -> Result<String, FilterError> {
    let strip_quotes = |quote: char| span.text().strip_circumfix(quote, quote);
    if let Some(raw) = strip_quotes('`') {
        return Ok(raw.replace('\r', ""));
    }
    unescape(strip_quotes('"').unwrap_or(span.text())).ok_or_else(|| {
        let problem = format!("the string {} contains an invalid escape sequence or a line break", span.text());
        span.error(problem, "put the string in backticks, which keep backslashes and double quotes as they are")
    })
}

fn unescape(text: &str) -> Option<String> {
    let mut decoded = Vec::new();
    let mut remaining = text;
    while let Some((plain, escape)) = remaining.split_once('\\') {
        decoded.extend(plain.bytes());
        let parse_code = |start: usize, end: usize, radix: u32| {
            escape.get(start..end)?.chars().try_fold(0, |code, digit: char| Some(code * radix + digit.to_digit(radix)?))
        };
        let letter = escape.chars().next()?;
        let (code, length) = match letter {
            '0'..='7' => (parse_code(0, 3, 8)?, 3),
            'x' => (parse_code(1, 3, 16)?, 3),
            'u' => (parse_code(1, 5, 16)?, 5),
            'U' => (parse_code(1, 9, 16)?, 9),
            _ => (u32::from(b"\x07\x08\x0c\n\r\t\x0b\\"["abfnrtv\\".find(letter)?]), 1),
        };
        if matches!(letter, 'u' | 'U') {
            decoded.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
        } else {
            decoded.push(u8::try_from(code).ok()?);
        }
        remaining = &escape[length..];
    }
    decoded.extend(remaining.bytes());
    String::from_utf8(decoded).ok().filter(|_| !text.contains('\n'))
}
