//! Distinguishes the quotes that an operator wrote in `variables` from those that were added when the file was read.

use std::collections::BTreeMap;

use super::spec::{TaskSpec, Work};

/// The variables, such as `"1.10"`, that are read as strings although their text is also a valid expression.
///
/// Like a source position, this is not part of the definition. It is not persisted, and all values of this type compare
/// equal.
#[derive(Debug, Clone, Default, Eq)]
pub struct QuotedVariables(pub BTreeMap<String, Quoting>);

/// Why a variable is read as a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quoting {
    /// Its text or its declared type shows that it is one.
    Certain,
    /// No local module declares it as a number.
    Untyped,
}

impl PartialEq for QuotedVariables {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl TaskSpec {
    /// Returns the definition without the added quotes, as release 0.5.0 reads the same file. Only an edit changes it.
    #[must_use]
    pub fn into_written_form(self) -> Self {
        self.unquote_where(|_, _| true)
    }

    /// Returns the other definitions that earlier releases read from the same file. Up to cluster version 8, they quote
    /// nothing. The first release with version 9 quotes only numbers and arithmetic, and 0.8.0 no untyped variable.
    pub fn earlier_readings(&self) -> Vec<Self> {
        let mut readings = vec![
            self.clone().into_written_form(),
            self.clone().unquote_where(|text, quoting| quoting == Quoting::Untyped || !is_arithmetic(text)),
            self.clone().unquote_where(|_, quoting| quoting == Quoting::Untyped),
        ];
        readings.dedup();
        readings.retain(|reading| reading != self);
        readings
    }

    fn unquote_where(mut self, is_selected: fn(&str, Quoting) -> bool) -> Self {
        let quoted = std::mem::take(&mut self.run.quoted.0);
        if let Work::Terraform(work) = &mut self.work {
            for (name, value) in &mut work.variables {
                if let Some(quoting) = quoted.get(name)
                    && let Some(text) = unquote(value).filter(|text| is_selected(text, *quoting))
                {
                    *value = text;
                }
            }
        }
        self
    }
}

/// Whether a variable's text has only the characters of numbers and arithmetic operators.
pub fn is_arithmetic(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_digit() || ".eE+-*/%() ".contains(c))
}

/// Returns the text inside added quotes, or `None` for a secret whose value was removed. Such text has no `${`, so
/// `%%{` is the only escape that JSON lacks.
fn unquote(value: &str) -> Option<String> {
    serde_json::from_str(&value.replace("%%{", "%{")).ok()
}
