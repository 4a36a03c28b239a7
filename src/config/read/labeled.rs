//! Blocks with a label: `driver "terraform" { .. }`.

use super::collections::items;
use super::{Read, report_type_mismatch, unwrap_single_kind};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::span::Format;
use crate::tree::{Entry, Kind, Value};

/// The content of `keyword "label" { .. }`, with one entry for each label.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Labeled(pub(crate) Vec<Entry>);

impl Read for Labeled {
    fn read(value: &Value, path: &str, problems: &mut Diagnostics) -> Option<Self> {
        let name = path.rsplit('.').next().unwrap_or(path);
        let Kind::Object(object) = unwrap_single_kind(value) else {
            return report_type_mismatch(value, path, "a block with a label", None, problems);
        };
        let entries: Vec<Entry> = object.entries.iter().flat_map(|entry| expand_blocks(name, entry)).collect();
        let is_bare_key = |entry: &&Entry| !entry.is_label && entry.key_span.file.format == Format::Hcl;
        let non_block = entries.iter().find(|entry| !matches!(entry.value.kind, Kind::Object(_)));
        let non_label_key = entries.iter().filter(is_bare_key).find(|entry| !is_known_label(name, &entry.key));
        if entries.is_empty() || non_block.is_some() || non_label_key.is_some() {
            let (example, explanation) = example(name);
            let diagnostic = Diagnostic::error(format!("`{name}` needs a label")).at(&value.span, "no label here");
            problems.add(diagnostic.help(format!("write `{name} \"{example}\" {{ .. }}`: {explanation}")));
            return None;
        }
        Some(Self(entries))
    }

    /// In JSON, one object can have many labels, and each label a list of blocks.
    fn block_count(value: &Value) -> usize {
        let Kind::Object(object) = unwrap_single_kind(value) else { return 1 };
        object.entries.iter().map(|entry| items(&entry.value).len()).sum::<usize>().max(1)
    }

    fn merge_from(&mut self, other: Self) {
        for entry in other.0 {
            match self.0.iter_mut().find(|existing| existing.key == entry.key) {
                Some(existing) => merge_values(&mut existing.value, entry.value),
                None => self.0.push(entry),
            }
        }
    }
}

/// The blocks under one label. JSON writes repeated conditions as a list: `"condition": {"services": [{..}, {..}]}`.
fn expand_blocks(keyword: &str, entry: &Entry) -> Vec<Entry> {
    match &entry.value.kind {
        Kind::List(bodies) if keyword == "condition" && !bodies.is_empty() => {
            let block = |body: &Value| Entry {
                key: entry.key.clone(),
                key_span: entry.key_span.clone(),
                is_label: entry.is_label,
                value: body.clone(),
            };
            bodies.iter().map(block).collect()
        }
        _ => vec![entry.clone()],
    }
}

/// Whether a key that was not written as a label can still be one: `backend = { s3 = {} }`.
fn is_known_label(keyword: &str, key: &str) -> bool {
    match keyword {
        "driver" => key.starts_with("terraform"),
        "condition" | "module_input" | "source_input" => {
            ["services", "catalog-services", "consul-kv", "schedule", "members", "outputs"].contains(&key)
        }
        "witness" => key == "consul",
        _ => true,
    }
}

fn example(keyword: &str) -> (&'static str, &'static str) {
    match keyword {
        "driver" => ("terraform", "the label is the driver type"),
        "backend" => ("local", "the label is the Terraform backend type"),
        "condition" => ("schedule", "the label is the condition type"),
        "module_input" | "source_input" => ("members", "the label is the input type"),
        "storage" => ("consul", "the label is the storage type"),
        "witness" => ("consul", "the label is the witness type"),
        _ => ("name", "the label is its name"),
    }
}

/// Merges objects key by key. Any other value is replaced by that of the later file.
fn merge_values(existing: &mut Value, other: Value) {
    match (&mut existing.kind, other.kind) {
        (Kind::Object(existing), Kind::Object(other)) => {
            for entry in other.entries {
                match existing.entries.iter_mut().find(|old| old.key == entry.key) {
                    Some(old) => merge_values(&mut old.value, entry.value),
                    None => existing.entries.push(entry),
                }
            }
        }
        (_, kind) => *existing = Value { span: other.span, kind },
    }
}
