//! Decides whether a string in the `variables` of a file is meant as a string or as a Terraform expression.

use quorate_terraform::literal;

const KEYWORDS: [&str; 3] = ["true", "false", "null"];

/// What a string that is not a template looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextKind {
    /// Text that is no constant, such as a name or a URL.
    Plain,
    /// A number with leading or trailing zeros that Terraform would drop, such as `0644` or `1.10`.
    PaddedNumber,
    /// A name that parses as an attribute of a number or keyword, such as `503.http`. Terraform could not evaluate it.
    DottedName,
    /// Any other constant, such as `8000-8100` or `80#b`. It is text, unless the variable is a number.
    Ambiguous,
    /// A number, a keyword, or text with the punctuation of a string or collection, even if it is malformed.
    Expression,
}

impl TextKind {
    /// Classifies trimmed text.
    pub(super) fn of(text: &str) -> Self {
        if text.starts_with(['"', '[', '{']) || text.starts_with("<<") || text.contains("${") {
            return Self::Expression;
        }
        if !literal::is_constant(text) {
            return Self::Plain;
        }
        let unsigned = text.trim_prefix('-');
        if unsigned.chars().all(|c| c.is_ascii_digit() || c == '.') {
            let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
            let is_padded = integer.len() > 1 && integer.starts_with('0') || fraction.ends_with('0');
            return if is_padded { Self::PaddedNumber } else { Self::Expression };
        }
        if KEYWORDS.contains(&text) {
            Self::Expression
        } else if is_dotted_name(text) {
            Self::DottedName
        } else {
            Self::Ambiguous
        }
    }
}

/// Whether a constant starts with a keyword or with numbers and operators, followed by `.name`.
fn is_dotted_name(text: &str) -> bool {
    let Some((dot, _)) = text.match_indices('.').find(|(dot, _)| starts_with_name(&text[dot + 1..])) else {
        return false;
    };
    let head = &text[..dot];
    let is_in_comment = head.contains("//") || head.contains("/*");
    let is_arithmetic = head.chars().all(|c| c.is_ascii_digit() || ".eE+-*/%() ".contains(c));
    KEYWORDS.contains(&head) || is_arithmetic && !is_in_comment
}

/// Whether the text after a dot is a name, and not a fraction or an exponent as in `1.e3`.
fn starts_with_name(text: &str) -> bool {
    let is_exponent =
        matches!(text.as_bytes(), [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..]);
    !is_exponent && text.starts_with(|c: char| c.is_alphabetic() || c == '_')
}
