//! Plan review before an apply: operator approval, a policy command, or both.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The review settings of a task. The default is no review, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReviewSettings {
    /// When an operator must approve the plan.
    #[serde(skip_serializing_if = "Approval::is_never")]
    pub approval: Approval,
    /// A command that receives the plan as JSON and may reject it. Empty if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policy: Vec<String>,
}

impl ReviewSettings {
    /// Whether approval or a policy is configured.
    pub fn is_on(&self) -> bool {
        *self != Self::default()
    }

    /// Whether plans are applied without review.
    pub fn is_off(&self) -> bool {
        !self.is_on()
    }
}

/// When an operator must approve a plan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Approval {
    /// No plan needs approval.
    #[default]
    Never,
    /// Plans that destroy or replace a resource need approval.
    Destroy,
    /// Every plan with changes needs approval.
    Always,
}

impl Approval {
    /// All values that the configuration accepts.
    pub const ALL: [Self; 3] = [Self::Never, Self::Destroy, Self::Always];

    /// Returns the value as written in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Destroy => "destroy",
            Self::Always => "always",
        }
    }

    /// Whether a plan that destroys this many resources needs approval.
    pub fn is_required(self, destroy_count: u64) -> bool {
        match self {
            Self::Never => false,
            Self::Destroy => destroy_count > 0,
            Self::Always => true,
        }
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires it")]
    fn is_never(&self) -> bool {
        *self == Self::Never
    }
}

impl fmt::Display for Approval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_approval_setting_determines_which_plans_need_approval() {
        let holds = |destroys| Approval::ALL.map(|approval| approval.is_required(destroys));
        assert_eq!((holds(0), holds(1)), ([false, false, true], [false, true, true]));
    }

    #[test]
    fn empty_settings_are_not_stored() {
        assert_eq!(serde_json::to_string(&ReviewSettings::default()).unwrap(), "{}");
        let review: ReviewSettings = serde_json::from_str(r#"{"approval":"destroy"}"#).unwrap();
        assert!(review.is_on() && review.approval == Approval::Destroy && review.policy.is_empty());
    }
}
