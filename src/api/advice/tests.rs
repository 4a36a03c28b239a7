use jiff::Timestamp;
use quorate_core::task::{FailureNotes, retry_command};
use serde_json::json;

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
    assert_eq!(commands(&body.advice(None)), expected);
    assert_eq!(body.command.as_deref(), Some(OVERRIDE));
}

#[test]
fn a_guard_advises_a_pending_retry_instead_of_its_override() {
    let body = obstacle_body("lb", &guard(), Some(&retry()));
    let advice = body.advice(None);
    assert_eq!(advice.cause, Some(ObstacleKind::Failed.into()));
    assert_eq!(advice.command(), Some("quorate task retry lb"));
    assert_eq!(body.command.as_deref(), Some(OVERRIDE));
}

#[test]
fn a_run_that_would_be_refused_is_not_advised() {
    let next = Next::wait_for(&guard());
    let body = obstacle_body("lb", &failed(), Some(&next));
    assert_eq!(body.advice(None).steps, []);
    assert_eq!(ObstacleBody { advice: None, ..body }.advice(Some(&next_body(&next))).steps, []);
}

#[test]
fn the_reason_mentions_a_retry_only_if_no_time_does() {
    let with_time = obstacle_body("lb", &failed(), Some(&retry()));
    assert_eq!(with_time.text, failed().full_text());
    assert_ne!(with_time.text, failed().text);
    assert!(with_time.advice(None).when.is_some());
    assert_eq!(with_time.advice(None).reason, failed().text);
    assert_eq!(obstacle_body("lb", &failed(), None).advice(None).reason, failed().full_text());
}

#[test]
fn a_guard_of_the_previous_release_is_shown_with_its_text_and_a_command_that_overrides_it() {
    let command = "quorate task run lb";
    let body = json!({"name": "guard", "text": "too few", "ends": "by-person", "command": command, "chosen": false});
    let advice = serde_json::from_value::<ObstacleBody>(body).unwrap().advice(None);
    assert_eq!(advice.reason, "too few");
    assert_eq!(commands(&advice), [(StepEffect::Override.into(), OVERRIDE)]);
}
