//! The advice for an obstacle or a problem, which clients only print.

use quorate_core::task::ObstacleKind;
use serde::{Deserialize, Serialize};

use super::NextBody;
use super::open_enum::{OpenEnum, api_enum};

/// What to tell an operator about an obstacle or a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Advice"))]
pub struct AdviceBody {
    /// What is wrong, and what to check first.
    pub reason: String,
    /// For the cause `failed`: what `reason` adds to the task's status and error. It may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The name of the obstacle that `when` and `steps` are about. For a guard, that may be one that must clear first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub cause: Option<OpenEnum<ObstacleKind>>,
    /// When the wait ends without an operator, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<WhenBody>,
    /// What an operator can run, in order.
    pub steps: Vec<StepBody>,
}

/// The end of a wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AdviceTime"))]
pub struct WhenBody {
    /// What happens then, such as `next retry` or `resumes`. The wording may change.
    pub label: String,
    /// The time, RFC 3339.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
}

/// A command that an operator can run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "AdviceStep"))]
pub struct StepBody {
    /// Its purpose, such as `To roll back lb`. The wording may change.
    pub label: String,
    /// The command line. Uppercase words are placeholders.
    pub command: String,
    /// `inspect` changes nothing, `resolve` ends the wait, `hasten` does now what the agent does later, and `override`
    /// bypasses a guard or a window. Later versions may add values.
    #[cfg_attr(test, schemars(with = "String"))]
    pub effect: OpenEnum<StepEffect>,
}

api_enum! {
    /// What a step's command does.
    pub enum StepEffect {
        Inspect = "inspect",
        Resolve = "resolve",
        Hasten = "hasten",
        Override = "override",
    }
}

impl StepBody {
    /// Creates a step.
    pub fn new(effect: StepEffect, label: impl Into<String>, command: impl Into<String>) -> Self {
        Self { label: label.into(), command: command.into(), effect: effect.into() }
    }
}

impl AdviceBody {
    /// Returns the command that changes something, which a body has as its `command`.
    pub fn command(&self) -> Option<&str> {
        self.steps.iter().find(|step| step.effect != StepEffect::Inspect).map(|step| step.command.as_str())
    }
}

impl NextBody {
    /// Returns this step as advice, for a cause that is not among the obstacles of a response.
    pub fn advice(&self) -> AdviceBody {
        let step = |command| match self.cause.as_ref().and_then(OpenEnum::known) {
            Some(ObstacleKind::Guard | ObstacleKind::OnlyKept | ObstacleKind::Window) => {
                StepBody::new(StepEffect::Override, "To override it", command)
            }
            _ => StepBody::new(StepEffect::Resolve, "To continue", command),
        };
        AdviceBody {
            reason: self.text.clone(),
            detail: None,
            cause: self.cause.clone(),
            when: self.at.clone().map(|at| WhenBody { label: "continues".to_owned(), at }),
            steps: Vec::from_iter(self.command.as_ref().map(step)),
        }
    }
}
