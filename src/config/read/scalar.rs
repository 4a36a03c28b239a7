//! Strings, booleans, numbers and durations, with CTS's type conversions.
//!
//! Conversion warnings omit the value, because it may be a secret.

use std::time::Duration;

use quorate_core::definition::duration::{self, DurationError};

use super::{Read, report_type_mismatch, unwrap_single_item, warn_converted};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::tree::{Kind, Value};

impl Read for String {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        let value = unwrap_single_item(value, path, "a string", problems);
        match &value.kind {
            Kind::Text(text) => Some(text.clone()),
            Kind::Number(text) => {
                warn_converted(value, path, "a string", "its digits are used", "write it in quotes", problems);
                Some(format_number(text))
            }
            Kind::Bool(flag) => {
                let text = if *flag { "1" } else { "0" };
                let meaning = format!("{flag} is read as \"{text}\", as in CTS");
                warn_converted(value, path, "a string", &meaning, "write the value in quotes", problems);
                Some(text.to_owned())
            }
            Kind::Null | Kind::List(_) | Kind::Object(_) => {
                report_type_mismatch(value, path, "a string", None, problems)
            }
        }
    }
}

/// Formats a number as Go does, without an exponent or trailing zeros.
fn format_number(text: &str) -> String {
    if text.parse::<i64>().is_ok() {
        return text.to_owned();
    }
    text.parse::<f64>().map_or_else(|_| text.to_owned(), |number| number.to_string())
}

impl Read for bool {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        let expected = "true or false";
        let value = unwrap_single_item(value, path, expected, problems);
        let flag = match &value.kind {
            Kind::Bool(flag) => return Some(*flag),
            Kind::Number(text) => text.parse::<f64>().ok().map(|number| number != 0.0),
            Kind::Text(text) => match text.as_str() {
                "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
                "0" | "f" | "F" | "FALSE" | "false" | "False" | "" => Some(false),
                _ => None,
            },
            Kind::Null | Kind::List(_) | Kind::Object(_) => None,
        };
        let Some(flag) = flag else { return report_type_mismatch(value, path, expected, None, problems) };
        warn_converted(value, path, expected, &format!("it is read as {flag}"), &format!("write {flag}"), problems);
        Some(flag)
    }
}

/// Reads an integer and checks that it fits its type.
fn integer<T: TryFrom<i64> + ToString + Copy>(
    value: &Value,
    path: &str,
    max: &str,
    problems: &mut Diagnostics,
) -> Option<T> {
    let expected = format!("a whole number from 0 to {max}");
    let value = unwrap_single_item(value, path, &expected, problems);
    let number = match &value.kind {
        Kind::Bool(flag) => Some(i64::from(*flag)),
        Kind::Number(text) => text.parse().ok().or_else(|| truncated(text)),
        Kind::Text(text) => parse_go_integer(text.trim()),
        Kind::Null | Kind::List(_) | Kind::Object(_) => None,
    };
    let Some(number) = number.and_then(|number| T::try_from(number).ok()) else {
        return report_type_mismatch(value, path, &expected, None, problems);
    };
    let is_exact = matches!(&value.kind, Kind::Number(text) if *text == number.to_string());
    if !is_exact {
        let meaning = format!("it is read as {}", number.to_string());
        warn_converted(value, path, &expected, &meaning, &format!("write {}", number.to_string()), problems);
    }
    Some(number)
}

/// Returns the integer part of a number with a fraction or an exponent.
fn truncated(text: &str) -> Option<i64> {
    let number = text.parse::<f64>().ok()?.trunc();
    // An `f64` represents larger whole numbers inexactly. No setting here is that large.
    (number.abs() < 9e15).then(|| format!("{number:.0}").parse().ok()).flatten()
}

/// Parses an integer as Go does: decimal, or with a base prefix.
fn parse_go_integer(text: &str) -> Option<i64> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let lower = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0b", 2), ("0o", 8)];
    let (base, digits) = prefixes
        .iter()
        .find_map(|(prefix, base)| Some((*base, lower.strip_prefix(prefix)?)))
        .or_else(|| lower.strip_prefix('0').filter(|rest| !rest.is_empty()).map(|rest| (8, rest)))
        .unwrap_or((10, &lower));
    let number = i64::from_str_radix(digits, base).ok().filter(|number| *number >= 0);
    number.map(|number| sign * number)
}

macro_rules! integers {
    ($($name:ty),*) => {$(
        impl Read for $name {
            fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
                integer(value, path, &<$name>::MAX.to_string(), problems)
            }
        }
    )*};
}

integers!(u8, u16, u32);

impl Read for Duration {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        let name = path.rsplit('.').next().unwrap_or(path);
        let value = unwrap_single_item(value, path, "a duration", problems);
        let nanos = match &value.kind {
            Kind::Number(text) => text.parse().ok().or_else(|| truncated(text)),
            Kind::Bool(flag) => Some(i64::from(*flag)),
            Kind::Null | Kind::Text(_) | Kind::List(_) | Kind::Object(_) => None,
        };
        if let Some(nanos) = nanos.and_then(|nanos| u64::try_from(nanos).ok()) {
            if nanos > 0 {
                let message = format!("`{name}` has no unit: {nanos} means {nanos} nanoseconds");
                let help = format!("add a unit: \"{nanos}s\" for seconds, \"{nanos}ms\" for milliseconds");
                problems.add(Diagnostic::warning(message).at(&value.span, "nanoseconds").help(help));
            }
            return Some(Self::from_nanos(nanos));
        }
        let (Kind::Text(text) | Kind::Number(text)) = &value.kind else {
            let help = "durations look like \"300ms\", \"5s\" or \"1h2m\"";
            return report_type_mismatch(value, path, "a duration", Some(help), problems);
        };
        match duration::parse(text) {
            Ok(duration) => Some(duration),
            Err(error) => {
                let help = match error {
                    DurationError::NoUnit => format!("add a unit, such as \"{}s\"", text.trim()),
                    DurationError::Malformed => "durations look like \"300ms\", \"5s\" or \"1h2m\"; units are ns, us, \
                                                 ms, s, m, h, d and w"
                        .to_owned(),
                    DurationError::Negative => "use zero or a positive duration".to_owned(),
                    DurationError::TooLong => "use less than 292 years".to_owned(),
                };
                let message = format!("`{name}` {error}: {text:?}");
                problems.add(Diagnostic::error(message).at(&value.span, "expected a duration").help(help));
                None
            }
        }
    }
}
