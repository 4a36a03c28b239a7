//! Reads raw blocks from a tree, field by field, and collects all errors.
//!
//! As in CTS, strings, numbers and booleans are converted to each other where possible, as are a single value and a
//! one-item list. A duration without a unit is in nanoseconds. Each conversion produces a warning. Keys are
//! case-insensitive. Unknown keys are rejected with a suggestion.

mod collections;
mod labeled;
mod scalar;

pub(super) use collections::Repeated;
pub(super) use labeled::Labeled;

use super::diagnostic::{Diagnostic, Diagnostics};
use super::span::{Format, Span};
use super::tree::{Entry, Kind, Object, Value};

/// A value with its source locations.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Spanned<T> {
    pub(super) value: T,
    /// The span of the value, or of a block's header.
    pub(super) span: Span,
    /// Position of the key.
    pub(super) key: Span,
}

/// A key of a block, or the label of a labeled block.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    pub(super) name: &'static str,
    /// The keys inside its value, if that is a block.
    pub(super) nested: &'static [Key],
}

/// A type that can be read from a value.
pub(super) trait Read: Sized {
    /// Whether the type itself is read from a list. For other types, an empty list is treated as unset.
    const TAKES_LISTS: bool = false;

    /// The keys of a block. Empty for other types.
    const KEYS: &'static [Key] = &[];

    /// Whether a block sets the key with this path, such as `policy.command`.
    fn is_set(&self, _path: &str) -> bool {
        false
    }

    /// Reads one value. `path` is its name in messages (`task.buffer_period`). Returns `None` after reporting an error.
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self>;

    /// Returns how many blocks one value defines.
    fn block_count(_value: &Value) -> usize {
        1
    }

    /// Merges in the same key's value from a later configuration file.
    fn merge_from(&mut self, other: Self) {
        *self = other;
    }

    /// Reads all entries of one key. Most keys may occur only once.
    fn collect(entries: &[&Entry], path: &str, problems: &mut Diagnostics) -> Option<Spanned<Self>> {
        let (first, duplicates) = entries.split_first()?;
        if let Some(duplicate) = duplicates.first() {
            let name = path.rsplit('.').next().unwrap_or(path);
            let message = match duplicate.value.kind {
                Kind::Object(_) => format!("only one '{name}' block can be configured"),
                _ => format!("`{name}` is set twice"),
            };
            problems.add(
                Diagnostic::error(message).at(&duplicate.key_span, "again here").at(&first.key_span, "first here"),
            );
        }
        Some(spanned(first, Self::read(&first.value, path, problems)?))
    }
}

fn spanned<T>(entry: &Entry, value: T) -> Spanned<T> {
    Spanned { value, span: entry.value.span.clone(), key: entry.key_span.clone() }
}

/// Adds the problem "expected .., found .." and returns `None`.
pub(super) fn report_type_mismatch<T>(
    value: &Value,
    path: &str,
    expected: &str,
    help: Option<&str>,
    problems: &mut Diagnostics,
) -> Option<T> {
    let name = path.rsplit('.').next().unwrap_or(path);
    let found = value.type_name();
    let diagnostic = Diagnostic::error(format!("`{name}` must be {expected}, found {found}"))
        .at(&value.span, format!("expected {expected}"));
    problems.add(match help {
        Some(help) => diagnostic.help(help),
        None => diagnostic,
    });
    None
}

/// Warns about a CTS-style implicit type conversion, which `meaning` describes. Command-line values are always strings,
/// so they produce no warning.
fn warn_converted(value: &Value, path: &str, expected: &str, meaning: &str, help: &str, problems: &mut Diagnostics) {
    if value.span.file.format == Format::Plain {
        return;
    }
    let name = path.rsplit('.').next().unwrap_or(path);
    let message = format!("`{name}` must be {expected}, found {}: {meaning}", value.type_name());
    problems.add(Diagnostic::warning(message).at(&value.span, meaning).help(help));
}

/// Unwraps a one-item list with a warning. Returns any other value unchanged.
fn unwrap_single_item<'a>(value: &'a Value, path: &str, expected: &str, problems: &mut Diagnostics) -> &'a Value {
    let Kind::List(items) = &value.kind else { return value };
    let [item] = items.as_slice() else { return value };
    if !matches!(item.kind, Kind::List(_) | Kind::Object(_)) {
        warn_converted(value, path, expected, "its only item is used", "write it without the brackets", problems);
    }
    item
}

/// Keeps the value unchanged, for keys that are passed on or not checked.
impl Read for Value {
    const TAKES_LISTS: bool = true;

    fn read(value: &Value, _: &str, _: &mut Diagnostics) -> Option<Self> {
        Some(value.clone())
    }

    fn block_count(value: &Value) -> usize {
        Labeled::block_count(value)
    }
}

/// Unwraps a one-item list. Returns any other value unchanged.
fn unwrap_single_kind(value: &Value) -> &Kind {
    match &value.kind {
        Kind::List(items) => match items.as_slice() {
            [item] => &item.kind,
            _ => &value.kind,
        },
        kind => kind,
    }
}

/// Returns a block's body, or reports an error.
pub(super) fn object<'a>(value: &'a Value, path: &str, problems: &mut Diagnostics) -> Option<&'a Object> {
    let Kind::Object(object) = unwrap_single_kind(value) else {
        return report_type_mismatch(value, path, "a block", None, problems);
    };
    let [Entry { key, key_span, is_label: true, value: Value { kind: Kind::Object(inner), .. } }] =
        object.entries.as_slice()
    else {
        return Some(object);
    };
    let block = path.rsplit('.').next().unwrap_or(path);
    let help = match block {
        "task" | "service" | "cluster" => format!("write `{block} {{ name = \"{key}\" .. }}`"),
        _ => format!("write `{block} {{ .. }}`"),
    };
    let diagnostic = Diagnostic::error(format!("`{block}` takes no label"));
    problems.add(diagnostic.at(key_span, "remove this label").help(help));
    Some(inner)
}

/// Reads one key of a block. The boolean is `true` if the key exists but could not be read.
pub(super) fn field<T: Read>(
    object: &Object,
    key: &str,
    path: &str,
    problems: &mut Diagnostics,
) -> (Option<Spanned<T>>, bool) {
    let is_not_null = |entry: &&Entry| !matches!(entry.value.kind, Kind::Null);
    let mut entries: Vec<&Entry> =
        object.entries.iter().filter(|entry| entry.key.eq_ignore_ascii_case(key)).filter(is_not_null).collect();
    let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    if !T::TAKES_LISTS {
        entries.retain(|entry| {
            let is_empty = matches!(&entry.value.kind, Kind::List(items) if items.is_empty());
            if is_empty {
                let message = format!("`{key}` is an empty list: it is treated as unset");
                problems.add(Diagnostic::warning(message).at(&entry.value.span, "nothing").help("remove it"));
            }
            !is_empty
        });
    }
    let value = T::collect(&entries, &path, problems);
    let is_invalid = value.is_none() && !entries.is_empty();
    (value, is_invalid)
}

/// Rejects unknown keys.
pub(super) fn reject_unknown_keys(object: &Object, keys: &[&str], path: &str, problems: &mut Diagnostics) {
    for entry in &object.entries {
        if !problems.is_full() && !keys.iter().any(|key| key.eq_ignore_ascii_case(&entry.key)) {
            problems.add(unknown_key_error(entry, keys, path));
        }
    }
}

fn unknown_key_error(entry: &Entry, keys: &[&str], path: &str) -> Diagnostic {
    let location = if path.is_empty() { "at the top level".to_owned() } else { format!("in `{path}`") };
    let key = &entry.key;
    let message = format!("unknown key `{key}` {location}");
    let help = match (path, key.as_str()) {
        ("", "provider") => "use `terraform_provider`".to_owned(),
        ("", "gossip" | "cluster") => format!("`{key}` belongs inside `high_availability {{ cluster {{ .. }} }}`"),
        ("", "template") => "`template` belongs inside a `task`".to_owned(),
        ("task.template", "exec" | "command_timeout" | "wait") => {
            "use `command`, and the task's `timeout` and `buffer_period`".to_owned()
        }
        ("task.template", "left_delimiter" | "right_delimiter") => {
            r#"remove it, and write {{ "{{" }} for literal braces"#.to_owned()
        }
        ("task.template", "user" | "group" | "uid" | "gid") => "use the task's `run_as`".to_owned(),
        _ => match closest_match(key, keys) {
            Some(closest) => format!("did you mean `{closest}`?"),
            None if path == "task.template" => format!("remove it; the valid keys are {}", keys.join(", ")),
            None if keys.is_empty() => "this block takes no keys".to_owned(),
            None => format!("valid keys: {}", keys.join(", ")),
        },
    };
    Diagnostic::error(message).at(&entry.key_span, "not valid here").help(help)
}

/// Returns the closest known name, if at most a third of its letters differ.
pub(super) fn closest_match<'a>(input: &str, candidates: &[&'a str]) -> Option<&'a str> {
    let input = input.to_ascii_lowercase().replace('-', "_");
    candidates
        .iter()
        .filter(|name| name.len().abs_diff(input.chars().count()) <= name.len().max(3) / 3)
        .map(|name| (strsim::damerau_levenshtein(&input, &name.replace('-', "_")), *name))
        .filter(|(distance, name)| *distance <= (name.len().max(3)) / 3)
        .min()
        .map(|(_, name)| name)
}

/// Declares raw blocks: every field is optional, every value has its position, and unknown keys are rejected.
macro_rules! raw {
    ($($(#[$meta:meta])* $name:ident { $($field:ident: $ty:ty = $key:literal),* $(,)? })*) => {
        /// The keys of all these blocks.
        pub(crate) const KEYS: &[&str] = &[$($($key,)*)*];
        $(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq)]
        pub(crate) struct $name {
            /// Keys that exist but could not be read. They must not be reported as missing.
            pub(crate) invalid_keys: Vec<&'static str>,
            $(pub(crate) $field: Option<$crate::read::Spanned<$ty>>,)*
        }

        impl $crate::read::Read for $name {
            const KEYS: &'static [$crate::read::Key] =
                &[$($crate::read::Key { name: $key, nested: <$ty as $crate::read::Read>::KEYS }),*];

            fn is_set(&self, path: &str) -> bool {
                match path.split_once('.').unwrap_or((path, "")) {
                    $(($key, rest) => matches!(&self.$field,
                        Some(it) if rest.is_empty() || $crate::read::Read::is_set(&it.value, rest)),)*
                    _ => false,
                }
            }

            fn read(
                value: &$crate::tree::Value,
                path: &str,
                problems: &mut $crate::diagnostic::Diagnostics,
            ) -> Option<Self> {
                let object = $crate::read::object(value, path, problems)?;
                Some(Self::from_object(object, path, problems))
            }

            fn merge_from(&mut self, later: Self) {
                self.invalid_keys.extend(later.invalid_keys);
                $(match (&mut self.$field, later.$field) {
                    (Some(current), Some(later)) => {
                        $crate::read::Read::merge_from(&mut current.value, later.value);
                        current.span = later.span;
                        current.key = later.key;
                    }
                    (current @ None, later) => *current = later,
                    (Some(_), None) => {}
                })*
            }
        }

        impl $name {
            /// Reads a block's content.
            pub(crate) fn from_object(
                object: &$crate::tree::Object,
                path: &str,
                problems: &mut $crate::diagnostic::Diagnostics,
            ) -> Self {
                let mut raw = Self::default();
                $crate::read::reject_unknown_keys(object, &[$($key),*], path, problems);
                $({
                    let (read, is_invalid) = $crate::read::field(object, $key, path, problems);
                    raw.$field = read;
                    if is_invalid {
                        raw.invalid_keys.push($key);
                    }
                })*
                raw
            }
        }
    )*};
}

pub(super) use raw;
