//! Why there is no leader, in clauses, so that `quorate status` can omit those that it shows elsewhere.

use std::fmt;

/// Why there is no leader, or what bootstrapping is waiting for. Empty if there is no problem.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reason {
    /// Whether too few voters are alive. The text then starts with a label that says so.
    is_quorum_lost: bool,
    clauses: Vec<Clause>,
}

/// One statement of a [`Reason`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clause {
    /// The statement, for display.
    pub text: String,
    /// If it only says that some members or seeds are absent: their IDs or addresses.
    pub absent: Vec<String>,
}

impl Reason {
    /// Creates the reason that too few voters are alive.
    pub(crate) fn no_quorum(count: String) -> Self {
        Self { is_quorum_lost: true, ..count.into() }
    }

    /// Appends a clause, if there is one.
    #[must_use]
    pub(crate) fn and(mut self, clause: Option<impl Into<Clause>>) -> Self {
        self.clauses.extend(clause.map(Into::into));
        self
    }

    /// Appends the clause that these voters are missing.
    #[must_use]
    pub(crate) fn and_missing(self, voters: Vec<String>) -> Self {
        self.and(Some(Clause { text: format!("missing: {}", voters.join(", ")), absent: voters }))
    }

    /// Whether there is no problem.
    pub fn is_empty(&self) -> bool {
        self.clauses.is_empty()
    }

    /// Returns the statements, without the label.
    pub fn clauses(&self) -> &[Clause] {
        &self.clauses
    }

    /// Returns the text, or the usual explanation if a leader is missing for no other reason.
    pub fn or_election(&self) -> String {
        if self.is_empty() { ELECTION.to_owned() } else { self.to_string() }
    }
}

/// The explanation for having no leader if the [`Reason`] is empty.
pub const ELECTION: &str = "an election is in progress";

impl From<String> for Clause {
    fn from(text: String) -> Self {
        Self { text, absent: Vec::new() }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self::default().and((!text.is_empty()).then_some(text))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<&str> = self.clauses.iter().map(|clause| clause.text.as_str()).collect();
        write!(f, "{}{}", if self.is_quorum_lost { "no quorum: " } else { "" }, texts.join("; "))
    }
}
