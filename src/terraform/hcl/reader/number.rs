//! Parses numbers. Terraform preserves about 150 digits, while our JSON preserves 17.

use serde_json::Number;

/// Returns the number at the start of `text`, or `None` if it has two decimal points or two exponents.
pub(super) fn token(text: &str) -> Option<&str> {
    let mut length = 0;
    loop {
        length += match text.as_bytes()[length..] {
            [b'0'..=b'9' | b'.', ..] => 1,
            [b'e' | b'E', b'0'..=b'9', ..] => 2,
            [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 3,
            _ => break,
        };
    }
    Some(text[..length].trim_end_matches('.')).filter(|token| token.parse::<f64>().is_ok())
}

/// Parses a decimal string, if its value round-trips exactly.
pub fn parse_exact(text: &str) -> Option<Number> {
    let parse_integer =
        |text: &str| text.parse::<u64>().map(Number::from).or_else(|_| text.parse::<i64>().map(Number::from));
    let number = parse_integer(text).ok().or_else(|| {
        let float: f64 = text.parse().ok()?;
        let digits = (float.fract() == 0.0).then(|| format!("{float:.0}"));
        digits.and_then(|digits| parse_integer(&digits).ok()).or_else(|| Number::from_f64(float))
    })?;
    (scientific(text)? == scientific(&number.to_string())?).then_some(number)
}

/// Splits a number into its sign, its significant digits, and the power of ten of the last digit.
fn scientific(text: &str) -> Option<(bool, String, i64)> {
    let unsigned = text.trim_start_matches('-');
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all_digits = format!("{integer_part}{fraction}");
    let digits = all_digits.trim_end_matches('0');
    let shift = i64::try_from(digits.len()).ok()? - i64::try_from(integer_part.len()).ok()?;
    let power = if digits.is_empty() { 0 } else { exponent.parse::<i64>().ok()?.checked_sub(shift)? };
    Some((text.starts_with('-'), digits.trim_start_matches('0').to_owned(), power))
}
