//! The template function table, and the implementations of the pure functions.

use std::cmp::Ordering;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::TEXT_MAX;

/// A template function's name and arity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: &'static str,
    min_args: usize,
    max_args: usize,
}

const UNBOUNDED: usize = usize::MAX;

/// The functions that read an external value, each with its minimum and maximum argument count.
pub(super) const LOOKUP_FUNCTIONS: [(&str, usize, usize); 7] = [
    ("env", 1, 1),
    ("envOrDefault", 2, 2),
    ("file", 1, 1),
    ("key", 1, 1),
    ("keyExists", 1, 1),
    ("keyOrDefault", 2, 2),
    ("secret", 1, UNBOUNDED),
];
const PURE_FUNCTIONS: [(&str, usize, usize); 26] = [
    ("and", 1, UNBOUNDED),
    ("or", 1, UNBOUNDED),
    ("not", 1, 1),
    ("eq", 2, UNBOUNDED),
    ("ne", 2, 2),
    ("lt", 2, 2),
    ("le", 2, 2),
    ("gt", 2, 2),
    ("ge", 2, 2),
    ("len", 1, 1),
    ("index", 1, UNBOUNDED),
    ("slice", 1, 3),
    ("print", 0, UNBOUNDED),
    ("printf", 1, UNBOUNDED),
    ("println", 0, UNBOUNDED),
    ("urlquery", 0, UNBOUNDED),
    ("html", 0, UNBOUNDED),
    ("trimSpace", 1, 1),
    ("toLower", 1, 1),
    ("toUpper", 1, 1),
    ("base64Decode", 1, 1),
    ("base64Encode", 1, 1),
    ("parseJSON", 1, 1),
    ("toJSON", 1, 1),
    ("split", 2, 2),
    ("join", 2, 2),
];

impl Function {
    pub(super) fn by_name(name: &str) -> Result<Self, String> {
        let functions = || LOOKUP_FUNCTIONS.iter().chain(&PURE_FUNCTIONS);
        functions()
            .find(|(candidate, ..)| *candidate == name)
            .map(|&(name, min_args, max_args)| Self { name, min_args, max_args })
            .ok_or_else(|| {
                let names: Vec<&str> = functions().map(|(name, ..)| *name).collect();
                format!(
                    "`{name}` is not supported; use the functions {}, and the blocks if, with, range",
                    names.join(", ")
                )
            })
    }

    /// Whether the function reads the environment, a file, Consul or Vault.
    pub(super) fn is_lookup(self) -> bool {
        LOOKUP_FUNCTIONS.iter().any(|(name, ..)| *name == self.name)
    }

    /// Whether the function only inspects its arguments. The arguments may then be missing, and the result is not
    /// secret.
    pub(super) fn inspects_only(self) -> bool {
        matches!(self.name, "not" | "eq" | "ne" | "lt" | "le" | "gt" | "ge" | "len")
    }

    pub(super) fn check_arguments(self, count: usize) -> Result<(), String> {
        let Self { name, min_args, max_args } = self;
        match count {
            _ if count < min_args => Err(format!("`{name}` needs {min_args} argument(s) but got {count}")),
            _ if count > max_args => Err(format!("`{name}` takes {max_args} argument(s) but got {count}")),
            _ => Ok(()),
        }
    }

    /// Evaluates a pure function. The error never contains a value.
    pub(super) fn apply(self, arguments: &[&Value]) -> Result<Value, String> {
        let result = self.compute(arguments).filter(|value| value.as_str().is_none_or(|text| text.len() <= TEXT_MAX));
        result.ok_or_else(|| match self.name {
            "base64Decode" => "the input of `base64Decode` is not valid base64 text".to_owned(),
            "parseJSON" => "the input of `parseJSON` is not JSON".to_owned(),
            "printf" => "`printf` needs one matching value for each of %s, %v, %q, %d, %x, %f and %t".to_owned(),
            name => format!("`{name}` cannot use these arguments"),
        })
    }

    fn compute(self, arguments: &[&Value]) -> Option<Value> {
        Some(match (self.name, arguments) {
            ("not", [value]) => (!is_truthy(value)).into(),
            ("eq", [a, candidates @ ..]) => candidates.iter().any(|b| equal(a, b)).into(),
            ("ne", [a, b]) => (!equal(a, b)).into(),
            ("lt", [a, b]) => compare(a, b)?.is_lt().into(),
            ("le", [a, b]) => compare(a, b)?.is_le().into(),
            ("gt", [a, b]) => compare(a, b)?.is_gt().into(),
            ("ge", [a, b]) => compare(a, b)?.is_ge().into(),
            ("len", [Value::String(text)]) => text.len().into(),
            ("len", [Value::Array(items)]) => items.len().into(),
            ("len", [Value::Object(entries)]) => entries.len().into(),
            ("slice", [sequence, bounds @ ..]) => slice(sequence, bounds)?,
            ("print", operands) => print(operands)?.into(),
            ("println", operands) => (join_values(operands.iter().copied(), " ")? + "\n").into(),
            ("printf", [format, values @ ..]) => printf(format.as_str()?, values)?.into(),
            ("urlquery", operands) => query_escaped(&print(operands)?).into(),
            ("html", operands) => {
                let entities = [('&', "&amp;"), ('"', "&#34;"), ('\'', "&#39;"), ('<', "&lt;"), ('>', "&gt;")];
                entities.iter().fold(print(operands)?, |text, (c, entity)| text.replace(*c, entity)).into()
            }
            ("trimSpace", [value]) => text(value)?.trim().into(),
            ("toLower", [value]) => text(value)?.to_lowercase().into(),
            ("toUpper", [value]) => text(value)?.to_uppercase().into(),
            ("base64Decode", [value]) => {
                String::from_utf8(STANDARD.decode(text(value)?.trim().replace(['\r', '\n'], "")).ok()?).ok()?.into()
            }
            ("base64Encode", [value]) => STANDARD.encode(text(value)?).into(),
            ("parseJSON", [value]) => serde_json::from_str(value.as_str()?).ok()?,
            ("toJSON", [value]) => {
                let mut value = (*value).clone();
                value.sort_all_objects();
                value.to_string().into()
            }
            ("split", [separator, value]) => match text(value)?.trim() {
                "" => Value::Array(Vec::new()),
                trimmed => trimmed.split(separator.as_str()?).collect(),
            },
            ("join", [separator, Value::Array(items)]) => join_values(items.iter(), separator.as_str()?)?.into(),
            _ => return None,
        })
    }
}

/// A string, number or boolean as it is printed.
pub(super) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Whether a value is truthy as in Go: anything but `false`, zero or an empty value.
pub(super) fn is_truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64().is_some_and(|number| number != 0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
    }
}

fn equal(a: &Value, b: &Value) -> bool {
    compare(a, b).map_or_else(|| a == b, Ordering::is_eq)
}

/// Compares two values. Two strings compare lexically, and a string compared with a number is parsed as a number.
fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        _ => text(a)?.parse::<f64>().ok()?.partial_cmp(&text(b)?.parse().ok()?),
    }
}

fn slice(sequence: &Value, bounds: &[&Value]) -> Option<Value> {
    let bound = |i: usize, default: usize| bounds.get(i).map_or(Some(default), |it| it.as_u64()?.try_into().ok());
    match sequence {
        Value::String(text) => text.get(bound(0, 0)?..bound(1, text.len())?).map(Value::from),
        Value::Array(items) => items.get(bound(0, 0)?..bound(1, items.len())?).map(Value::from),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => None,
    }
}

fn join_values<'a>(values: impl Iterator<Item = &'a Value>, separator: &str) -> Option<String> {
    let texts: Vec<String> = values.map(text).collect::<Option<_>>()?;
    (texts.len().saturating_mul(separator.len()) <= TEXT_MAX).then(|| texts.join(separator))
}

/// Concatenates values like Go's `print`, which adds a space between two values if neither is a string.
fn print(values: &[&Value]) -> Option<String> {
    let mut out = String::new();
    for (i, value) in values.iter().enumerate() {
        if i > 0 && !value.is_string() && !values[i - 1].is_string() {
            out.push(' ');
        }
        out += &text(value)?;
    }
    Some(out)
}

/// Formats like Go's `printf`. Returns `None` where Go would embed an error such as `%!s(MISSING)` in the result.
fn printf(format: &str, values: &[&Value]) -> Option<String> {
    let (mut out, mut remaining, mut values) = (String::new(), format, values.iter());
    while let Some((literal, tail)) = remaining.split_once('%') {
        out += literal;
        let (options, tail) = tail.split_at(tail.find(|c: char| !c.is_ascii_digit() && !"-.".contains(c))?);
        let verb = tail.chars().next()?;
        remaining = &tail[verb.len_utf8()..];
        let sizes = options.trim_start_matches(['-', '0']);
        let flags = &options[..options.len() - sizes.len()];
        let size = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<u8>().ok().map(usize::from) };
        let (width, precision) = match sizes.split_once('.') {
            Some((width, precision)) => (size(width)?, Some(size(precision)?)),
            None => (size(sizes)?, None),
        };
        let rendered = if verb == '%' { "%".to_owned() } else { format_value(verb, values.next()?, precision)? };
        let padding = width.saturating_sub(rendered.chars().count());
        let (sign, unsigned) = rendered.split_at(usize::from(rendered.starts_with('-')));
        let (blanks, zeros) = (" ".repeat(padding), "0".repeat(padding));
        out.extend(match flags {
            _ if flags.contains('-') => [sign, unsigned, &blanks],
            "" => [&blanks, sign, unsigned],
            _ => [sign, &zeros, unsigned],
        });
    }
    values.next().is_none().then(|| out + remaining)
}

fn format_value(verb: char, value: &Value, precision: Option<usize>) -> Option<String> {
    let text = text(value)?;
    Some(match (verb, precision) {
        ('s' | 'v', None) => text,
        ('s', Some(length)) => text.chars().take(length).collect(),
        ('t', None) => value.as_bool()?.to_string(),
        ('q', None) => go_quoted(&text),
        ('d', None) => text.parse::<i64>().ok()?.to_string(),
        ('f', _) => format!("{:.*}", precision.unwrap_or(6), text.parse::<f64>().ok()?),
        ('x', None) if value.is_string() => quorate_proto::hex(text.as_bytes()),
        ('x', None) => format!("{:x}", value.as_u64()?),
        _ => return None,
    })
}

fn go_quoted(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match "\"\\\u{7}\u{8}\u{c}\n\r\t\u{b}".find(c) {
            Some(i) => out.extend(['\\', char::from(b"\"\\abfnrtv"[i])]),
            None if c.is_ascii_control() => write!(out, "\\x{:02x}", u32::from(c)).unwrap_or_default(),
            None => out.push(c),
        }
    }
    out + "\""
}

fn query_escaped(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte {
            b' ' => out.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => out.push(char::from(byte)),
            _ => write!(out, "%{byte:02X}").unwrap_or_default(),
        }
    }
    out
}
