//! Consul's filter expressions, evaluated on an inventory's instances.
//!
//! An expression that Consul accepts selects the same instances here (`tests/consul/filters.rs`). Consul uses
//! `go-bexpr` 0.1.2, so that version decides wherever later ones differ. All errors are found when a filter is
//! compiled: evaluation cannot fail.

mod comparison;
mod consul_health;
mod field;
mod literal;
mod syntax;
#[cfg(test)]
mod tests;

use quorate_core::definition::Instance;

use self::comparison::Comparison;
pub(crate) use self::consul_health::HealthFilter;
pub use self::consul_health::consul_health_warning;
use self::syntax::{Expression, SyntaxError};

/// A compiled filter expression.
#[derive(Debug)]
pub struct Filter(Expression<Comparison>);

/// An error in a filter expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid `filter` at character {position}: {problem}")]
pub struct FilterError {
    /// The position in the expression, in characters from 1.
    pub position: usize,
    /// What is wrong.
    pub problem: String,
    /// How to fix the error.
    pub advice: String,
}

/// A valid comparison that probably does not select what its author expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterWarning {
    /// What the comparison does.
    pub problem: String,
    /// What to write instead.
    pub advice: String,
}

/// Checks only the grammar, for a filter that Consul evaluates. Nesting beyond our limit is left to Consul.
pub fn check_grammar(text: &str) -> Result<(), FilterError> {
    match syntax::parse(text) {
        Ok(_) | Err(SyntaxError::TooDeep(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

impl Filter {
    /// Parses an expression, and checks its selectors, operators and values.
    pub fn compile(text: &str) -> Result<Self, FilterError> {
        syntax::parse(text)?.try_map(Comparison::compile).map(Self)
    }

    /// Whether the expression is true for an instance, whatever its health.
    pub fn matches(&self, instance: &Instance) -> bool {
        self.0.evaluate(&|comparison| comparison.matches(instance))
    }

    /// Whether `Checks.Status` is one of the selectors. The same text in a value or a map key does not count.
    pub fn tests_status(&self) -> bool {
        self.0.leaves().into_iter().any(Comparison::tests_status)
    }

    /// Returns a warning about the first surprising comparison.
    pub fn warning(&self) -> Option<FilterWarning> {
        comparison::warning(&self.0.leaves())
    }
}
