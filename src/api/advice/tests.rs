use jiff::Timestamp;
use quorate_core::task::{FailureNotes, retry_command};

use super::*;
use crate::bodies::OpenEnum;

const OVERRIDE: &str = "quorate task run -override-guard lb";

fn guard() -> Obstacle {
    ObstacleKind::Guard.cleared_by(OVERRIDE, "too few instances")
}

fn failed() -> Obstacle {
    let failure = Some(FailureNotes { detail: String::new(), is_retried: true });
    Obstacle { failure, ..ObstacleKind::Failed.cleared_by(retry_command("lb"), "it failed") }
}

fn retry() -> Next {
    Next {
        action: NextAction::Retry,
        actor: Actor::Agent,
        at: Some(Timestamp::UNIX_EPOCH),
        ..Next::wait_for(&failed())
    }
}

fn commands(advice: &AdviceBody) -> Vec<(OpenEnum<StepEffect>, &str)> {
    advice.steps.iter().map(|step| (step.effect.clone(), step.command.as_str())).collect()
}

#[test]
fn a_guard_offers_a_preview_before_its_override() {
    let body = obstacle_body("lb", &guard(), None);
    let expected = [(StepEffect::Inspect.into(), "quorate task inspect lb"), (StepEffect::Override.into(), OVERRIDE)];
    assert_eq!(commands(&body.advice), expected);
    assert_eq!(body.command.as_deref(), Some(OVERRIDE));
}

#[test]
fn a_guard_advises_a_pending_retry_instead_of_its_override() {
    let body = obstacle_body("lb", &guard(), Some(&retry()));
    let advice = body.advice;
    assert_eq!(advice.cause, Some(ObstacleKind::Failed.into()));
    assert_eq!(advice.command(), Some("quorate task retry lb"));
    assert_eq!(body.command.as_deref(), Some(OVERRIDE));
}

#[test]
fn a_run_that_would_be_refused_is_not_advised() {
    let next = Next::wait_for(&guard());
    let body = obstacle_body("lb", &failed(), Some(&next));
    assert_eq!(body.advice.steps, []);
}

#[test]
fn the_reason_mentions_a_retry_only_if_no_time_does() {
    let with_time = obstacle_body("lb", &failed(), Some(&retry()));
    assert_eq!(with_time.text, failed().full_text());
    assert_ne!(with_time.text, failed().text);
    assert!(with_time.advice.when.is_some());
    assert_eq!(with_time.advice.reason, failed().text);
    assert_eq!(obstacle_body("lb", &failed(), None).advice.reason, failed().full_text());
}
