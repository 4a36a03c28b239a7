//! The advice for an obstacle or a problem, which clients only print.

use quorate_core::task::{ObstacleKind, Tag};
use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};
use super::{NextBody, ObstacleBody};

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

    /// Builds advice from the documented fields, because a leader on 0.8.0 sends none.
    pub fn from_fields(
        cause: Option<&OpenEnum<ObstacleKind>>,
        text: &str,
        until: Option<&String>,
        command: Option<&String>,
    ) -> Self {
        let step = |command: &String| match cause.and_then(OpenEnum::known) {
            // On 0.8.0, `task run` needs no flag to override a guard.
            Some(ObstacleKind::Guard) if !command.contains(" -override-guard ") => {
                let command = command.replacen("task run ", "task run -override-guard ", 1);
                StepBody::new(StepEffect::Override, "To override it", command)
            }
            Some(ObstacleKind::Guard | ObstacleKind::Window) => {
                StepBody::new(StepEffect::Override, "To override it", command)
            }
            _ => StepBody::new(StepEffect::Resolve, "To continue", command),
        };
        Self {
            reason: text.to_owned(),
            detail: None,
            cause: cause.cloned(),
            when: until.map(|at| WhenBody { label: "continues".to_owned(), at: at.clone() }),
            steps: Vec::from_iter(command.map(step)),
        }
    }
}

impl NextBody {
    /// Returns this step as advice, for a cause that has none.
    pub fn advice(&self) -> AdviceBody {
        AdviceBody::from_fields(self.cause.as_ref(), &self.text, self.at.as_ref(), self.command.as_ref())
    }
}

impl ObstacleBody {
    /// Returns the advice. `next` is the task's next step, which has the better `text` and `command` if there is none.
    pub fn advice(&self, next: Option<&NextBody>) -> AdviceBody {
        let name = Some(&self.name);
        let is_refused = |cause: &OpenEnum<_>| cause.has(Tag::RefusesRuns) && self.name.has(Tag::AsksForRun);
        match (&self.advice, next) {
            (Some(advice), _) => advice.clone(),
            (None, Some(next)) if next.cause.as_ref() == name => next.advice(),
            (None, Some(next)) if next.cause.as_ref().is_some_and(is_refused) => {
                AdviceBody::from_fields(name, &self.text, None, None)
            }
            (None, _) => AdviceBody::from_fields(name, &self.text, self.until.as_ref(), self.command.as_ref()),
        }
    }
}
