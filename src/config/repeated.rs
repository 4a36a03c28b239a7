//! Handles duplicate keys in a block. As in CTS, the last one takes precedence, and a warning is reported.
//!
//! HCL blocks can be repeated. In JSON, a duplicate key always replaces the earlier one.

use std::collections::BTreeMap;

use super::diagnostic::{Diagnostic, Diagnostics};
use super::span::Format;
use super::tree::{Entry, Kind, Object, Value};

/// Keeps only the last entry of each repeated key.
pub(super) fn deduplicate(object: &mut Object, problems: &mut Diagnostics) {
    let entries = std::mem::take(&mut object.entries);
    let mut last_index_by_key: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, entry) in entries.iter().enumerate().filter(|(_, entry)| is_replaceable(entry)) {
        last_index_by_key.insert(&entry.key, index);
    }
    let mut is_effective = |index: usize, entry: &Entry| {
        let Some(last_index) =
            last_index_by_key.get(entry.key.as_str()).filter(|last| **last > index && is_replaceable(entry))
        else {
            return true;
        };
        let message = format!("`{}` is set twice: the last value is used", entry.key);
        let warning = Diagnostic::warning(message).at(&entries[*last_index].key_span, "this value is used");
        problems.add(warning.at(&entry.key_span, "this value is ignored").help("remove one of the two"));
        false
    };
    let keep_flags: Vec<bool> = entries.iter().enumerate().map(|(index, entry)| is_effective(index, entry)).collect();
    object.entries = entries.into_iter().zip(keep_flags).filter_map(|(entry, keep)| keep.then_some(entry)).collect();
    for entry in &mut object.entries {
        deduplicate_nested(&mut entry.value, problems);
    }
}

fn deduplicate_nested(value: &mut Value, problems: &mut Diagnostics) {
    match &mut value.kind {
        Kind::Object(object) => deduplicate(object, problems),
        Kind::List(items) => items.iter_mut().for_each(|item| deduplicate_nested(item, problems)),
        Kind::Null | Kind::Bool(_) | Kind::Number(_) | Kind::Text(_) => {}
    }
}

/// Whether the entry replaces an earlier one of its key, and is replaced by a later one.
fn is_replaceable(entry: &Entry) -> bool {
    entry.key_span.file.format == Format::Json || !matches!(entry.value.kind, Kind::Object(_))
}
