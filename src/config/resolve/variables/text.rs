//! Decides whether a string in the `variables` of a file is meant as a string or as a Terraform expression.

use quorate_terraform::literal;

/// What a string that is not a template looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextKind {
    /// Text that is no constant, such as a name or a URL.
    Plain,
    /// A number with leading or trailing zeros that Terraform would drop, such as `0644` or `1.10`.
    PaddedNumber,
    /// Digits with operators or an exponent, such as `8000-8100`. Only the variable's type tells what is meant.
    Arithmetic,
    /// Any other constant, or a malformed attempt at one.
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
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        if unsigned.chars().all(|c| c.is_ascii_digit() || c == '.') {
            let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
            let is_padded = integer.len() > 1 && integer.starts_with('0') || fraction.ends_with('0');
            return if is_padded { Self::PaddedNumber } else { Self::Expression };
        }
        if text.chars().all(|c| c.is_ascii_digit() || ".eE+-*/%() ".contains(c)) {
            Self::Arithmetic
        } else {
            Self::Expression
        }
    }
}
