//! Reads YAML as `kubectl` does: only the first document, with merge keys, repeated keys and YAML 1.1 booleans.

mod size;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use yaml_serde::Error;

use crate::inventory::client::nullable;

/// Why a file cannot be used. The message continues a sentence about the file, and quotes none of its secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParseError {
    #[error("exceeds the limit of {} MiB when its aliases are expanded", size::BYTES_MAX >> 20)]
    TooLarge,
    #[error("exceeds the limit of 128 levels of nesting")]
    TooDeep,
    #[error("is invalid{}", position(.0))]
    Invalid(#[from] Error),
}

fn position(error: &Error) -> String {
    error.location().map_or_default(|it| format!(" at line {} column {}", it.line(), it.column()))
}

pub(super) fn parse<T: DeserializeOwned + Default>(text: &str) -> Result<T, ParseError> {
    size::check(text)?;
    Ok(parse_with_merge_keys(text)?)
}

fn parse_with_merge_keys<T: DeserializeOwned + Default>(text: &str) -> Result<T, Error> {
    // Reading the text directly keeps the positions of errors and the spelling of unquoted numbers.
    let direct_result = first_document(text);
    // In the tree, the last occurrence of a repeated key takes precedence.
    let Ok(mut tree) = first_document::<Value>(text) else { return direct_result };
    if !expand_merge_keys(&mut tree) && direct_result.is_ok() {
        return direct_result;
    }
    first_document(&tree.to_string()).or_else(|_| direct_result.and(Err(Error::custom("a merged value is invalid"))))
}

pub(super) fn boolean<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match nullable::<_, String>(deserializer)?.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Ok(true),
        "false" | "no" | "n" | "off" | "" => Ok(false),
        _ => Err(D::Error::custom("expected true or false")),
    }
}

fn first_document<T: DeserializeOwned + Default>(text: &str) -> Result<T, Error> {
    let document = yaml_serde::Deserializer::from_str(text).next();
    Ok(document.map(Option::<T>::deserialize).transpose()?.flatten().unwrap_or_default())
}

/// Replaces each `<<` with the entries that it refers to. Returns whether there was one.
fn expand_merge_keys(value: &mut Value) -> bool {
    let expand = |found: bool, child: &mut Value| expand_merge_keys(child) || found;
    match value {
        Value::Array(items) => items.iter_mut().fold(false, expand),
        Value::Object(entries) => {
            let found = entries.values_mut().fold(false, expand);
            let Some(merged) = entries.remove("<<") else { return found };
            let sources = merged.as_array().map_or(std::slice::from_ref(&merged), Vec::as_slice);
            for (key, value) in sources.iter().filter_map(Value::as_object).flatten() {
                entries.entry(key).or_insert_with(|| value.clone());
            }
            true
        }
        _ => false,
    }
}
