//! Remembers the Vault templates that could not be rendered, so that the `vault` check can retry them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_terraform::template::{RenderError, Templated, vault_templates};

/// The maximum number of templates. Those of deleted tasks are never rendered again.
const TEMPLATES_MAX: usize = 4096;

/// The texts of the failed templates, each with whether a request to Vault was the cause. Clones share them.
#[derive(Clone, Default)]
pub(super) struct FailedTemplates(Arc<Mutex<BTreeMap<String, bool>>>);

impl std::fmt::Debug for FailedTemplates {
    /// Omits the texts, which may contain credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FailedTemplates").finish_non_exhaustive()
    }
}

impl FailedTemplates {
    pub(super) fn contains(&self, template: &str) -> bool {
        self.0.lock().contains_key(template)
    }

    pub(super) fn has_vault_error(&self, template: &str) -> bool {
        self.0.lock().get(template) == Some(&true)
    }

    /// Records the result of rendering these templates together. An error hides later ones, so it makes them all suspect.
    pub(super) fn record(&self, templates: &impl Templated, error: Option<&RenderError>) {
        let mut texts = self.0.lock();
        if error.is_none() && texts.is_empty() {
            return;
        }
        if texts.len() > TEMPLATES_MAX {
            texts.clear();
        }
        for (_, text) in vault_templates(templates.clone()) {
            match error {
                Some(RenderError::Fetch(_, lookup, _) | RenderError::TimedOut(_, lookup)) => {
                    texts.insert(text, lookup.is_vault())
                }
                Some(_) => texts.insert(text, false),
                None => texts.remove(&text),
            };
        }
    }
}
