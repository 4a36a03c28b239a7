//! Layered module content. A validated revision has one layer. A draft adds a layer of edited files on top of its base,
//! so that the leader can store it without reading the base.

use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ModuleSnapshot, RevisionContent};
use crate::ids::TaskName;

/// One stored set of module files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Layer {
    /// The layer's register name. Empty until the layer is stored.
    pub key: String,
    /// The layer's content, held in memory until it is stored.
    #[serde(skip)]
    pub pending_content: Option<Arc<RevisionContent>>,
    /// Whether the layer contains only a draft's local packages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
    /// The task whose pinned module and provider versions this layer carries, after that task's state was moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<TaskName>,
}

impl Layer {
    /// Creates an unstored layer. Variables are excluded, so revisions that differ only in variables share the layer.
    pub fn new(content: RevisionContent) -> Self {
        let RevisionContent { manifest, lock, packages, .. } = content;
        Self {
            pending_content: Some(Arc::new(RevisionContent { manifest, lock, packages, ..RevisionContent::default() })),
            ..Self::default()
        }
    }

    /// Merges layers into the content of a task's module. Later layers override earlier ones.
    pub fn merge<'a>(
        layers: impl Iterator<Item = (&'a Self, RevisionContent)>,
        task: &str,
        module: &ModuleSnapshot,
    ) -> RevisionContent {
        let mut merged = RevisionContent::default();
        for (layer, mut content) in layers {
            if let Some(previous_name) = &layer.moved_from {
                let renamed =
                    content.packages.into_iter().map(|(key, it)| (key.replacen(previous_name.as_str(), task, 1), it));
                content.packages = renamed.filter(|(key, _)| module.is_fetched(key, task)).collect_map();
                content.manifest = content.manifest.and_then(|manifest| rename_modules(&manifest, previous_name, task));
            }
            merged.packages.extend(content.packages);
            merged.lock = content.lock.or(merged.lock);
            // A revision that has its own lock file does not reuse the manifest in the task directory.
            merged.manifest = content.manifest.or(merged.manifest).or(merged.lock.as_ref().map(|_| Vec::new()));
        }
        merged.packages.retain(|key, _| module.packages.get(key).is_some_and(|package| package.is_stored));
        merged
    }
}

/// Renames a task in Terraform's module manifest, where every key and directory starts with the task name.
fn rename_modules(manifest: &[u8], previous_name: &str, task: &str) -> Option<Vec<u8>> {
    let mut manifest: Value = serde_json::from_slice(manifest).ok()?;
    for module in manifest.get_mut("Modules")?.as_array_mut()? {
        for (field, prefix) in [("Key", ""), ("Dir", ".terraform/modules/")] {
            if let Some(Value::String(text)) = module.get_mut(field)
                && let Some(rest) = text.strip_prefix(&format!("{prefix}{previous_name}"))
            {
                *text = format!("{prefix}{task}{rest}");
            }
        }
    }
    serde_json::to_vec(&manifest).ok()
}
