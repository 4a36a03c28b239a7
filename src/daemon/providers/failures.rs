//! Remembers the Vault templates that could not be rendered, so that the `vault` check can retry them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_terraform::template::{RenderError, Templated, vault_templates};

/// The maximum number of templates. Those of deleted tasks are never rendered again.
const TEMPLATES_MAX: usize = 4096;

/// The texts of the failed templates. Clones share them.
#[derive(Clone, Default)]
pub(super) struct FailedTemplates(Arc<Mutex<BTreeSet<String>>>);

impl std::fmt::Debug for FailedTemplates {
    /// Omits the texts, which may contain credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FailedTemplates").finish_non_exhaustive()
    }
}

impl FailedTemplates {
    pub(super) fn contains(&self, template: &str) -> bool {
        self.texts().contains(template)
    }

    /// Records the result of rendering these templates together. An error hides later ones, so it makes them all suspect.
    pub(super) fn record(&self, templates: &impl Templated, error: Option<&RenderError>) {
        let mut texts = self.texts();
        if error.is_none() && texts.is_empty() {
            return;
        }
        if texts.len() > TEMPLATES_MAX {
            texts.clear();
        }
        for (_, text) in vault_templates(templates.clone()) {
            if error.is_some() {
                texts.insert(text);
            } else {
                texts.remove(&text);
            }
        }
    }

    fn texts(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
