//! Distinguishes the quotes that an operator wrote in `variables` from those that were added when the file was read.

use std::collections::BTreeSet;

use super::spec::{TaskSpec, Work};

/// The variables, such as `"1.10"`, that are read as strings although their text is also a valid expression.
///
/// Like a source position, this is not part of the definition. It is not persisted, and all values of this type compare
/// equal.
#[derive(Debug, Clone, Default, Eq)]
pub struct QuotedVariables(pub BTreeSet<String>);

impl PartialEq for QuotedVariables {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl TaskSpec {
    /// Returns the definition without the added quotes, as release 0.5.0 reads the same file. Only an edit changes it.
    #[must_use]
    pub fn into_written_form(mut self) -> Self {
        let quoted = std::mem::take(&mut self.run.quoted.0);
        if let Work::Terraform(work) = &mut self.work {
            for (_, text) in work.variables.iter_mut().filter(|(name, _)| quoted.contains(*name)) {
                *text = text.trim_matches('"').to_owned();
            }
        }
        self
    }
}
