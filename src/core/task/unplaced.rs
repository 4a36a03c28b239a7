//! A task that waits for an executor.

use super::assigner::NoExecutor;

/// Why a task that could start has no executor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Unplaced {
    pub(super) why: NoExecutor,
    /// The reason was logged.
    pub(super) is_logged: bool,
}

impl Unplaced {
    /// The newest reason. It is logged again if it is of another kind.
    pub(super) fn after(before: Option<&Self>, why: NoExecutor) -> Self {
        let same = |before: &Self| std::mem::discriminant(&before.why) == std::mem::discriminant(&why);
        let is_logged = before.is_some_and(|before| before.is_logged && same(before));
        Self { why, is_logged }
    }

    /// A text for people.
    pub(super) fn text(&self) -> String {
        self.why.to_string()
    }

    /// Whether a member would take the task if it had free capacity.
    pub(super) fn waits_for_capacity(&self) -> bool {
        matches!(self.why, NoExecutor::Full(_))
    }

    /// Whether no member would take the task even with free capacity.
    pub(super) fn is_for_good(&self) -> bool {
        self.why.is_for_good()
    }
}
