//! The health of this process.

/// Health of this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Why this process does not work as it should (founding, disk full, stopping); `None`: it works.
    pub not_ready: Option<String>,
    /// The conditions for processing a change now.
    pub checks: Vec<Check>,
}

/// A condition that must hold for a change to be processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// Its name, one word.
    pub name: &'static str,
    /// Whether the condition holds.
    pub passed: bool,
    /// The result as text.
    pub text: String,
}

impl Health {
    /// The checks that failed. None: ready.
    pub fn reasons(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| !check.passed)
    }
}
