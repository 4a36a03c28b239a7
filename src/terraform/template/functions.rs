//! The template function table, and the implementations of the pure functions.

use std::cmp::Ordering;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Dialect;
use super::value::{Text, Value};

/// A template function's name, kind and arity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    min_args: usize,
    max_args: usize,
}

/// How a function is evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    And,
    Or,
    Index,
    /// Reads the environment, a file or Vault.
    Secret,
    /// Reads a key: from Consul for a setting, and from the task's inputs for a file.
    Key,
    /// Lists services, instances or keys from the task's inputs.
    List,
    /// Only inspects its arguments. They may be missing, and the result is not secret.
    Inspect,
    Compute,
}

const UNBOUNDED: usize = usize::MAX;

/// The functions that read an external value, each with its minimum and maximum argument count.
pub(super) const LOOKUP_FUNCTIONS: [(&str, Kind, usize, usize); 7] = [
    ("env", Kind::Secret, 1, 1),
    ("envOrDefault", Kind::Secret, 2, 2),
    ("file", Kind::Secret, 1, 1),
    ("key", Kind::Key, 1, 1),
    ("keyExists", Kind::Key, 1, 1),
    ("keyOrDefault", Kind::Key, 2, 2),
    ("secret", Kind::Secret, 1, UNBOUNDED),
];
const PURE_FUNCTIONS: [(&str, Kind, usize, usize); 26] = [
    ("and", Kind::And, 1, UNBOUNDED),
    ("or", Kind::Or, 1, UNBOUNDED),
    ("not", Kind::Inspect, 1, 1),
    ("eq", Kind::Inspect, 2, UNBOUNDED),
    ("ne", Kind::Inspect, 2, 2),
    ("lt", Kind::Inspect, 2, 2),
    ("le", Kind::Inspect, 2, 2),
    ("gt", Kind::Inspect, 2, 2),
    ("ge", Kind::Inspect, 2, 2),
    ("len", Kind::Inspect, 1, 1),
    ("index", Kind::Index, 1, UNBOUNDED),
    ("slice", Kind::Compute, 1, 3),
    ("print", Kind::Compute, 0, UNBOUNDED),
    ("printf", Kind::Compute, 1, UNBOUNDED),
    ("println", Kind::Compute, 0, UNBOUNDED),
    ("urlquery", Kind::Compute, 0, UNBOUNDED),
    ("html", Kind::Compute, 0, UNBOUNDED),
    ("trimSpace", Kind::Compute, 1, 1),
    ("toLower", Kind::Compute, 1, 1),
    ("toUpper", Kind::Compute, 1, 1),
    ("base64Decode", Kind::Compute, 1, 1),
    ("base64Encode", Kind::Compute, 1, 1),
    ("parseJSON", Kind::Compute, 1, 1),
    ("toJSON", Kind::Compute, 1, 1),
    ("split", Kind::Compute, 2, 2),
    ("join", Kind::Compute, 2, 2),
];
/// The functions that only a file's template has. They must not make any other string a template.
const FILE_FUNCTIONS: [(&str, Kind, usize, usize); 11] = [
    ("service", Kind::List, 1, UNBOUNDED),
    ("services", Kind::List, 0, 1),
    ("ls", Kind::List, 1, 1),
    ("tree", Kind::List, 1, 1),
    ("contains", Kind::Inspect, 2, 2),
    ("in", Kind::Inspect, 2, 2),
    ("regexMatch", Kind::Inspect, 2, 2),
    ("regexReplaceAll", Kind::Compute, 3, 3),
    ("replaceAll", Kind::Compute, 3, 3),
    ("byTag", Kind::Compute, 1, 1),
    ("byKey", Kind::Compute, 1, 1),
];

impl Function {
    pub(super) fn by_name(name: &str, dialect: Dialect) -> Result<Self, String> {
        let file_functions = if dialect == Dialect::File { FILE_FUNCTIONS.as_slice() } else { &[] };
        let functions = || LOOKUP_FUNCTIONS.iter().chain(&PURE_FUNCTIONS).chain(file_functions);
        functions()
            .find(|(candidate, ..)| *candidate == name)
            .map(|&(name, kind, min_args, max_args)| Self { name, kind, min_args, max_args })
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
        matches!(self.kind, Kind::Secret | Kind::Key)
    }

    pub(super) fn check_arguments(self, count: usize) -> Result<(), String> {
        let Self { name, min_args, max_args, .. } = self;
        match count {
            _ if count < min_args => Err(format!("`{name}` needs {min_args} argument(s) but got {count}")),
            _ if count > max_args => Err(format!("`{name}` takes {max_args} argument(s) but got {count}")),
            _ => Ok(()),
        }
    }

    /// Evaluates a pure function. The error never contains a value.
    pub(super) fn apply<'a>(self, arguments: &[&Value<'a>], dialect: Dialect) -> Result<Value<'a>, String> {
        let fits = |value: &Value<'_>| value.as_str().is_none_or(|text| text.len() <= dialect.text_max());
        self.compute(arguments, dialect).filter(fits).ok_or_else(|| self.argument_error())
    }

    /// Returns the error for arguments that the function cannot use.
    pub(super) fn argument_error(self) -> String {
        match self.name {
            "base64Decode" => "the input of `base64Decode` is not valid base64 text".to_owned(),
            "parseJSON" => "the input of `parseJSON` is not JSON".to_owned(),
            "printf" => "`printf` needs one matching value for each of %s, %v, %q, %d, %x, %f and %t".to_owned(),
            name => format!("`{name}` cannot use these arguments"),
        }
    }

    fn compute<'a>(self, arguments: &[&Value<'a>], dialect: Dialect) -> Option<Value<'a>> {
        Some(match (self.name, arguments) {
            ("not", [value]) => (!value.is_truthy()).into(),
            ("eq", [a, candidates @ ..]) => candidates.iter().any(|b| equal(a, b)).into(),
            ("ne", [a, b]) => (!equal(a, b)).into(),
            ("lt", [a, b]) => compare(a, b)?.is_lt().into(),
            ("le", [a, b]) => compare(a, b)?.is_le().into(),
            ("gt", [a, b]) => compare(a, b)?.is_gt().into(),
            ("ge", [a, b]) => compare(a, b)?.is_ge().into(),
            ("len", [value]) => (value.len()? as u64).into(),
            ("slice", [sequence, bounds @ ..]) => slice(sequence, bounds)?,
            ("print", operands) => print(operands)?.into(),
            ("println", operands) => (join_values(operands.iter().copied(), " ", dialect)? + "\n").into(),
            ("printf", [format, values @ ..]) => printf(format.as_str()?, values, dialect)?.into(),
            ("urlquery", operands) => query_escaped(&print(operands)?).into(),
            ("html", operands) => {
                let entities = [('&', "&amp;"), ('"', "&#34;"), ('\'', "&#39;"), ('<', "&lt;"), ('>', "&gt;")];
                entities.iter().fold(print(operands)?, |text, (c, entity)| text.replace(*c, entity)).into()
            }
            ("trimSpace", [value]) => value.text()?.trim().to_owned().into(),
            ("toLower", [value]) => value.text()?.to_lowercase().into(),
            ("toUpper", [value]) => value.text()?.to_uppercase().into(),
            ("base64Decode", [value]) => {
                String::from_utf8(STANDARD.decode(value.text()?.trim().replace(['\r', '\n'], "")).ok()?).ok()?.into()
            }
            ("base64Encode", [value]) => STANDARD.encode(&*value.text()?).into(),
            ("parseJSON", [value]) => Value::from_json(&serde_json::from_str(value.as_str()?).ok()?, Value::exact),
            ("toJSON", [value]) => value.to_json()?.to_string().into(),
            ("split", [separator, value]) => match value.text()?.trim() {
                "" => Value::List([].into()),
                trimmed => trimmed.split(separator.as_str()?).map(str::to_owned).collect(),
            },
            ("join", [separator, Value::List(items)]) => {
                join_values(items.iter(), separator.as_str()?, dialect)?.into()
            }
            _ => return None,
        })
    }
}

fn equal(a: &Value<'_>, b: &Value<'_>) -> bool {
    match (a, b) {
        (Value::Instance(a), Value::Instance(b)) => a == b,
        _ => compare(a, b).map_or_else(|| a.to_json().is_some_and(|a| Some(a) == b.to_json()), Ordering::is_eq),
    }
}

/// Compares two values. Two strings compare lexically, and a string compared with a number is parsed as a number.
fn compare(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    match (a, b) {
        (Value::Text(a), Value::Text(b)) => Some((**a).cmp(b)),
        _ => a.text()?.parse::<f64>().ok()?.partial_cmp(&b.text()?.parse().ok()?),
    }
}

fn slice<'a>(sequence: &Value<'a>, bounds: &[&Value<'_>]) -> Option<Value<'a>> {
    let bound = |i: usize, default: usize| bounds.get(i).map_or(Some(default), |it| it.as_u64()?.try_into().ok());
    let range = bound(0, 0)?..bound(1, sequence.len()?)?;
    match sequence {
        Value::Text(text) => Some(text.get(range)?.to_owned().into()),
        Value::List(items) => Some(Value::List(items.get(range)?.into())),
        _ => None,
    }
}

fn join_values<'v, 'a: 'v>(
    values: impl Iterator<Item = &'v Value<'a>>,
    separator: &str,
    dialect: Dialect,
) -> Option<String> {
    let texts: Vec<Text<'_>> = values.map(Value::text).collect::<Option<_>>()?;
    let texts: Vec<&str> = texts.iter().map(|text| &**text).collect();
    (texts.len().saturating_mul(separator.len()) <= dialect.text_max()).then(|| texts.join(separator))
}

/// Concatenates values like Go's `print`, which adds a space between two values if neither is a string.
fn print(values: &[&Value<'_>]) -> Option<String> {
    let mut out = String::new();
    for (i, value) in values.iter().enumerate() {
        if i > 0 && value.as_str().is_none() && values[i - 1].as_str().is_none() {
            out.push(' ');
        }
        out += &value.text()?;
    }
    Some(out)
}

/// Formats like Go's `printf`. Returns `None` where Go would embed an error such as `%!s(MISSING)` in the result.
fn printf(format: &str, values: &[&Value<'_>], dialect: Dialect) -> Option<String> {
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
        let rendered =
            if verb == '%' { "%".to_owned() } else { format_value(verb, values.next()?, precision, dialect)? };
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

fn format_value(verb: char, value: &Value<'_>, precision: Option<usize>, dialect: Dialect) -> Option<String> {
    if dialect == Dialect::File && !has_go_type(verb, value) {
        return None;
    }
    let text = value.text()?.to_string();
    Some(match (verb, precision) {
        ('s' | 'v', None) => text,
        ('s', Some(length)) => text.chars().take(length).collect(),
        ('t', None) if matches!(value, Value::Bool(_)) => text,
        ('q', None) => go_quoted(&text),
        ('d', None) => text.parse::<i64>().ok()?.to_string(),
        ('f', _) => format!("{:.*}", precision.unwrap_or(6), text.parse::<f64>().ok()?),
        ('x', None) if value.as_str().is_some() => quorate_proto::hex(text.as_bytes()),
        ('x', None) => format!("{:x}", value.as_u64()?),
        _ => return None,
    })
}

/// Whether Go formats this value as [`format_value`] does, which also converts between strings and numbers.
fn has_go_type(verb: char, value: &Value<'_>) -> bool {
    match (verb, value) {
        // Go escapes the characters that it considers unprintable.
        ('q', Value::Text(text)) => text.chars().all(|c| c.is_ascii() || c.is_alphanumeric()),
        ('s' | 'x', Value::Text(_)) | ('d' | 'x', Value::Number(_)) | ('f', Value::Float(_)) | ('v' | 't', _) => true,
        _ => false,
    }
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
