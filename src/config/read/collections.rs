//! Lists, maps, and blocks that can be repeated.

use std::collections::BTreeMap;

use super::{Read, Spanned, report_type_mismatch, spanned, warn_converted};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::tree::{Entry, Kind, Value};

/// The maximum number of blocks of one kind in a file.
const BLOCKS_MAX: usize = 20_000;

/// Reads a list, treating a single value as a one-item list. Later files replace the whole list.
impl<T: Read> Read for Vec<Spanned<T>> {
    const TAKES_LISTS: bool = true;

    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        if !matches!(value.kind, Kind::List(_) | Kind::Object(_)) {
            let meaning = "it is read as a one-item list";
            warn_converted(value, path, "a list", meaning, "write it in brackets: [..]", problems);
        }
        let parsed: Vec<_> = items(value)
            .iter()
            .map(|item| {
                let span = item.span.clone();
                T::read(item, path, problems).map(|value| Spanned { value, key: span.clone(), span })
            })
            .collect();
        parsed.into_iter().collect()
    }
}

/// A map. Repeated blocks and later files add to it, key by key.
impl<T: Read> Read for BTreeMap<String, Spanned<T>> {
    const TAKES_LISTS: bool = true;

    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        match &value.kind {
            Kind::Object(object) => {
                let mut map = Self::new();
                for entry in &object.entries {
                    let path = format!("{path}.{}", entry.key);
                    if let Some(parsed) = T::read(&entry.value, &path, problems) {
                        let (span, key) = (entry.value.span.clone(), entry.key_span.clone());
                        map.insert(entry.key.clone(), Spanned { value: parsed, span, key });
                    }
                }
                Some(map)
            }
            Kind::List(items) if items.iter().all(|item| matches!(item.kind, Kind::Object(_))) => {
                let mut map = Self::new();
                items
                    .iter()
                    .filter_map(|item| Self::read(item, path, problems))
                    .for_each(|other| map.merge_from(other));
                Some(map)
            }
            _ => report_type_mismatch(value, path, "a block", None, problems),
        }
    }

    fn merge_from(&mut self, other: Self) {
        self.extend(other);
    }

    fn collect(entries: &[&Entry], path: &str, problems: &mut Diagnostics) -> Option<Spanned<Self>> {
        let (first, other_entries) = entries.split_first()?;
        let mut map = Self::read(&first.value, path, problems)?;
        other_entries
            .iter()
            .filter_map(|entry| Self::read(&entry.value, path, problems))
            .for_each(|other| map.merge_from(other));
        Some(spanned(first, map))
    }
}

/// Returns the items of a list, or else the value itself.
pub(super) fn items(value: &Value) -> &[Value] {
    if let Kind::List(items) = &value.kind { items } else { std::slice::from_ref(value) }
}

/// Blocks that may be repeated. Later files append.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Repeated<T>(pub(crate) Vec<Spanned<T>>);

impl<T: Read> Read for Repeated<T> {
    const TAKES_LISTS: bool = true;
    const KEYS: &'static [super::Key] = T::KEYS;

    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        Vec::read(value, path, problems).map(Self)
    }

    fn merge_from(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    fn collect(entries: &[&Entry], path: &str, problems: &mut Diagnostics) -> Option<Spanned<Self>> {
        let first = entries.first()?;
        // A block takes kilobytes once it is read, so count before reading.
        if entries.iter().flat_map(|entry| items(&entry.value)).map(T::block_count).sum::<usize>() > BLOCKS_MAX {
            let diagnostic = Diagnostic::error(format!("a file can have at most {BLOCKS_MAX} `{path}` blocks"));
            problems.add(diagnostic.at(&first.key_span, "the first one").help("remove some, or split the file"));
            return None;
        }
        let mut blocks = Vec::new();
        for entry in entries {
            if let Some(mut parsed) = Self::read(&entry.value, path, problems) {
                // Diagnostics about a block point to its keyword.
                if let (Kind::Object(_), Some(block)) = (&entry.value.kind, parsed.0.first_mut()) {
                    block.key = entry.key_span.clone();
                }
                blocks.append(&mut parsed.0);
            }
        }
        Some(spanned(first, Self(blocks)))
    }
}
