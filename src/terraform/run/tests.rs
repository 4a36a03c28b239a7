use super::super::binary::Kind;
use super::super::version::Version;
use super::*;

const VALID: &str = r#"{"valid": true, "diagnostics": []}"#;

#[test]
fn a_first_run_executes_every_step_and_records_initialization_before_apply() {
    let mut run = run(true);
    for kind in [StepKind::Init, StepKind::WorkspaceNew, StepKind::WorkspaceSelect] {
        pass(&mut run, kind);
    }
    step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
    assert_eq!(run.next(), Action::MarkInitialized);
    pass(&mut run, StepKind::Apply);
    assert_eq!(run.next(), Action::Done(Ok(())));
    run.handle_exit(Exit::Code(1), b"", b"late");
    assert_eq!(run.next(), Action::Done(Ok(())), "the end is the end");
}

#[test]
fn an_initialized_task_runs_only_apply() {
    let mut run = run(false);
    pass(&mut run, StepKind::Apply);
    assert_eq!(run.next(), Action::Done(Ok(())));
}

#[test]
fn an_already_existing_workspace_is_not_an_error() {
    let mut run = run(true);
    pass(&mut run, StepKind::Init);
    step(&mut run, StepKind::WorkspaceNew, Exit::Code(1), "", "Workspace \"edge\" already exists\n");
    pass(&mut run, StepKind::WorkspaceSelect);
}

#[test]
fn init_is_tried_once_more_after_the_missing_workspace_is_made() {
    let missing = "Error: Currently selected\nworkspace \"edge\" does not exist";
    let mut run = run(true);
    step(&mut run, StepKind::Init, Exit::Code(1), "", missing);
    pass(&mut run, StepKind::WorkspaceNew);
    step(&mut run, StepKind::Init, Exit::Code(1), "", missing);
    failed(&mut run, "error tf-init for 'edge': exit status 1\n\nError: Currently selected");
    assert!(run.has_init_failed());
}

#[test]
fn the_failure_of_a_later_step_is_no_init_failure() {
    let mut run = run(false);
    step(&mut run, StepKind::Apply, Exit::Code(1), "", "error tf-init for 'edge', says a provisioner");
    assert!(matches!(run.next(), Action::Done(Err(_))) && !run.has_init_failed());
}

#[test]
fn a_module_that_leaves_its_directory_gets_an_error_with_the_fix() {
    let mut run = run(true);
    let escapes = "Error: Local module path escapes module package\n\nThe given source directory\n";
    step(&mut run, StepKind::Init, Exit::Code(1), "", escapes);
    let Action::Done(Err(StepFailure(text))) = run.next() else { panic!("not failed") };
    assert!(text.contains("source directory\n\nTerraform treats"), "{text}");
    assert!(text.ends_with("module = \"file:///path/to/modules//edge\""), "{text}");
}

#[test]
fn the_init_error_is_reported_if_workspace_creation_fails() {
    let mut run = run(true);
    step(&mut run, StepKind::Init, Exit::Code(1), "", "workspace \"edge\" doesn't exist");
    step(&mut run, StepKind::WorkspaceNew, Exit::Code(1), "", "no backend");
    failed(&mut run, "error tf-init for 'edge': exit status 1\n\nworkspace \"edge\" doesn't exist");
}

#[test]
fn an_inspection_ends_with_its_plan_and_a_backend_without_workspaces_has_no_such_steps() {
    for (code, has_changes) in [(0, false), (2, true)] {
        let mut run = run(true).without_workspaces().plan_only();
        pass(&mut run, StepKind::Init);
        step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
        assert_eq!(run.next(), Action::MarkInitialized);
        step(&mut run, StepKind::Plan, Exit::Code(code), "Plan: 1\n", "");
        assert_eq!(run.next(), Action::Done(Ok(())));
        assert_eq!(run.plan(), Some(&Plan { text: "Plan: 1".to_owned(), has_changes }));
    }
    let mut run = run(false).plan_only();
    step(&mut run, StepKind::Plan, Exit::Code(1), "", "Error: no");
    failed(&mut run, "error tf-plan for 'edge': exit status 1\n\nError: no");
    assert_eq!(self::run(false).init_only().next(), Action::Done(Ok(())));
}

#[test]
fn a_plan_that_go_aborts_is_a_failure() {
    let saving = [run(false).with_review(), run(false).drift_check_only(PlanInputs::AsApplied)];
    for (mut run, kind) in
        saving.map(|run| (run, StepKind::SavePlan)).into_iter().chain([(run(false).plan_only(), StepKind::Plan)])
    {
        step(&mut run, kind, Exit::Code(2), "a.b: Refreshing state...\n", "fatal error: out of memory");
        failed(&mut run, "error tf-plan for 'edge': exit status 2");
    }
}

#[test]
fn a_reviewed_run_stops_at_its_plan() {
    let reviewed = || {
        let mut run = run(false).with_review();
        step(&mut run, StepKind::SavePlan, Exit::Code(2), "Plan: 1\n", "");
        step(&mut run, StepKind::ShowPlan, Exit::Code(0), "{}", "");
        assert_eq!(run.next(), Action::Review);
        assert_eq!(run.plan(), Some(&Plan { text: "Plan: 1".to_owned(), has_changes: true }));
        run
    };
    let mut left = reviewed();
    left.skip_apply();
    assert_eq!(left.next(), Action::Done(Ok(())));
    let mut applied = reviewed();
    applied.apply_plan();
    pass(&mut applied, StepKind::ApplyPlan);
    assert_eq!(applied.next(), Action::Done(Ok(())));
    let mut refused = reviewed();
    refused.apply_plan();
    step(&mut refused, StepKind::ApplyPlan, Exit::Code(1), "", "Error: Saved plan is stale");
    failed(&mut refused, "error tf-apply for 'edge': exit status 1\n\nError: Saved plan is stale");
    let mut nothing = run(false).with_review();
    step(&mut nothing, StepKind::SavePlan, Exit::Code(0), "No changes.", "");
    assert_eq!(nothing.next(), Action::Done(Ok(())));
}

#[test]
fn a_drift_check_detects_drift_from_the_plan_json() {
    let check = |json| {
        let mut run = run(false).drift_check_only(PlanInputs::AsApplied);
        step(&mut run, StepKind::SavePlan, Exit::Code(2), "Plan: 1", "");
        step(&mut run, StepKind::ShowPlan, Exit::Code(0), json, "");
        (run.next() == Action::Done(Ok(())), run.drift().map(|drift| drift.text.clone()))
    };
    assert_eq!(check("{}"), (true, None));
    assert_eq!(check("{"), (false, None));
    let update = r#"{"resource_changes": [{"address": "a.b", "change": {"actions": ["update"]}}]}"#;
    let would = "a run would change something: Plan: 0 to add, 1 to change, 0 to destroy.";
    assert_eq!(check(update), (true, Some(would.to_owned())));
}

#[test]
fn a_stale_approved_plan_is_replanned() {
    let mut run = self::run(false).with_approved_plan();
    let late = "Error: Saved plan is stale\n\nThe given plan file can no longer be applied";
    step(&mut run, StepKind::ApplyPlan, Exit::Code(1), "", late);
    assert_eq!(run.stale_reason(), Some(late));
    step(&mut run, StepKind::SavePlan, Exit::Code(2), "Plan: 1", "");
    step(&mut run, StepKind::ShowPlan, Exit::Code(0), "{}", "");
    assert_eq!(run.next(), Action::Review);
    let mut run = self::run(false).with_approved_plan();
    step(&mut run, StepKind::ApplyPlan, Exit::Code(1), "", "Error: the firewall does not answer");
    failed(&mut run, "error tf-apply for 'edge': exit status 1\n\nError: the firewall does not answer");
    // A run that fails partway is a failure, regardless of the provider's message.
    let mut run = self::run(false).with_approved_plan();
    let begun = r#"{"@message":"x.a: Creating...","type":"apply_start"}"#;
    step(&mut run, StepKind::ApplyPlan, Exit::Code(1), begun, "Error: cannot open the plan file of the firewall");
    failed(&mut run, "error tf-apply for 'edge': exit status 1\n\nError: cannot open the plan file of the firewall");
    // An error about missing initialization does not mean that the plan is stale.
    let mut run = self::run(false).with_approved_plan();
    let lacks = "Error: Inconsistent dependency lock file\n\nrun:\n  terraform init";
    step(&mut run, StepKind::ApplyPlan, Exit::Code(1), "", lacks);
    pass(&mut run, StepKind::Init);
}

#[test]
fn a_saved_plan_is_reviewed_and_applied_unless_terraform_refuses_it() {
    let mut run = self::run(false).save_plan_only();
    step(&mut run, StepKind::SavePlan, Exit::Code(2), "Plan: 1", "");
    assert_eq!(run.next(), Action::Done(Ok(())));
    let mut run = self::run(false).with_saved_plan("shown".to_owned());
    step(&mut run, StepKind::ShowPlan, Exit::Code(0), "{}", "");
    assert_eq!((run.next(), run.plan().unwrap().text.as_str()), (Action::Review, "shown"));
    run.apply_plan();
    step(&mut run, StepKind::ApplyPlan, Exit::Code(1), "", "Error: Saved plan is stale");
    step(&mut run, StepKind::SavePlan, Exit::Code(2), "Plan: 2", "");
    step(&mut run, StepKind::ShowPlan, Exit::Code(0), "{}", "");
    assert_eq!((run.next(), run.plan().unwrap().text.as_str()), (Action::Review, "Plan: 2"));
}

#[test]
fn a_step_blocked_by_the_workspace_creation_lock_is_retried() {
    let taken = "Error: Error acquiring the state lock\n\nError message: Already locked for workspace\ncreation: edge";
    let mut run = run(true);
    pass(&mut run, StepKind::Init);
    for wait in [250, 500] {
        step(&mut run, StepKind::WorkspaceNew, Exit::Code(1), "", taken);
        assert_eq!(run.next(), Action::Wait(Duration::from_millis(wait)));
    }
    for kind in [StepKind::WorkspaceNew, StepKind::WorkspaceSelect] {
        pass(&mut run, kind);
    }
    step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
    assert_eq!(run.next(), Action::MarkInitialized);
    // A run that changed something is not retried, regardless of its output.
    let begun = r#"{"@message":"x.a: Creating...","type":"apply_start"}"#;
    step(&mut run, StepKind::Apply, Exit::Code(1), begun, taken);
    failed(&mut run, "error tf-apply for 'edge': exit status 1\n\nError: Error acquiring the state lock");
}

#[test]
fn a_held_lock_fails_the_run_after_the_retry_limit() {
    let mut run = run(false);
    for _ in 0..LOCK_RETRIES_MAX {
        step(&mut run, StepKind::Apply, Exit::Code(1), "", "Already locked for workspace creation: edge");
        assert!(matches!(run.next(), Action::Wait(_)));
    }
    step(&mut run, StepKind::Apply, Exit::Code(1), "", "Already locked for workspace creation: edge");
    failed(&mut run, "error tf-apply for 'edge': exit status 1");
}

#[test]
fn state_from_the_previous_backend_is_pushed_unless_a_newer_one_exists() {
    let newer = "Failed to write state: cannot import state with serial 1 over newer\nstate with serial 3";
    for (code, text) in [(0, None), (1, Some(newer))] {
        let mut run = run(true).with_previous_state();
        for kind in [StepKind::Init, StepKind::WorkspaceNew, StepKind::WorkspaceSelect] {
            pass(&mut run, kind);
        }
        step(&mut run, StepKind::StatePush, Exit::Code(code), "", text.unwrap_or_default());
        assert_eq!(run.next(), Action::StatePushed(text.map(str::to_owned)));
        step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
    }
    let mut run = run(true).without_workspaces().with_previous_state();
    pass(&mut run, StepKind::Init);
    step(&mut run, StepKind::StatePush, Exit::Code(1), "", "Failed to write state: connection refused");
    failed(&mut run, "error tf-state-push for 'edge': exit status 1\n\nFailed to write state");
}

#[test]
fn two_different_states_need_an_operator() {
    for text in [
        "cannot import state with lineage \"a\" over unrelated\nstate with lineage \"b\"",
        "cannot overwrite existing state with serial 3 with a different state that has the same serial",
    ] {
        let mut run = run(true).without_workspaces().with_previous_state();
        pass(&mut run, StepKind::Init);
        step(&mut run, StepKind::StatePush, Exit::Code(1), "", text);
        let Action::Done(Err(StepFailure(error))) = run.next() else { panic!("must have failed") };
        assert!(error.contains("docs/terraform-state.md"), "{error}");
    }
}

#[test]
fn a_missing_module_is_not_mistaken_for_a_missing_workspace() {
    let mut run = run(true);
    step(
        &mut run,
        StepKind::Init,
        Exit::Code(1),
        "",
        "Error: Unreadable module directory: /m does not exist\nworkspace",
    );
    failed(&mut run, "error tf-init for 'edge': exit status 1\n\nError: Unreadable");
}

#[test]
fn an_apply_that_requires_init_is_retried_once_after_init() {
    let asks = "Error: Module not installed\n\nRun \"terraform\ninit\" to install all modules";
    let mut run = run(false);
    step(&mut run, StepKind::Apply, Exit::Code(1), "", asks);
    for kind in [StepKind::Init, StepKind::WorkspaceNew, StepKind::WorkspaceSelect] {
        pass(&mut run, kind);
    }
    step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
    assert_eq!(run.next(), Action::MarkInitialized);
    step(&mut run, StepKind::Apply, Exit::Code(1), "", asks);
    failed(&mut run, "error tf-apply for 'edge': exit status 1");
}

#[test]
fn a_provider_that_only_the_state_needs_is_installed_by_one_more_init() {
    for error in [
        "Error: Missing required provider\n\nThis state requires provider a/b, but that\nprovider isn't available.",
        "failed to instantiate provider\n\"a/b\" to obtain schema: unavailable\nprovider \"a/b\"..",
    ] {
        let mut run = run(true).without_workspaces().with_previous_state().plan_only();
        pass(&mut run, StepKind::Init);
        pass(&mut run, StepKind::StatePush);
        assert_eq!(run.next(), Action::StatePushed(None));
        for is_first in [true, false] {
            step(&mut run, StepKind::Validate, Exit::Code(0), VALID, "");
            assert_eq!(run.next(), Action::MarkInitialized);
            step(&mut run, StepKind::Plan, Exit::Code(1), "", error);
            if is_first {
                pass(&mut run, StepKind::Init);
            }
        }
        failed(&mut run, "error tf-plan for 'edge'");
    }
}

#[test]
fn a_removed_action_plans_nothing() {
    for (error, is_removed) in [
        ("Error: action does not exist after expansion: action.a.b", true),
        ("Error: invoke target action.a.b not found", true),
        ("Error: invoked target\naction.a.b not found", true),
        ("Error: invoke target action.a.other not found", false),
    ] {
        let mut run = run(false).invoke_only("action.a.b".into());
        step(&mut run, StepKind::SavePlan, Exit::Code(1), "", error);
        assert_eq!(run.next() == Action::Done(Ok(())), is_removed, "{error}");
    }
}

#[test]
fn a_module_without_services_is_reported_in_plain_words() {
    let response = r#"{"valid": false, "diagnostics": [{"severity": "error", "summary": "Unsupported argument",
        "detail": "An argument named \"services\" is not expected here."}]}"#;
    let mut run = at_validate();
    step(&mut run, StepKind::Validate, Exit::Code(1), response, "");
    failed(&mut run, "module for task \"edge\" is missing the \"services\" variable");
}

#[test]
fn validate_without_json_output_fails_with_its_stderr() {
    let mut run = at_validate();
    step(&mut run, StepKind::Validate, Exit::Code(1), "", "Error: broken");
    failed(&mut run, "error tf-validate for 'edge': exit status 1\n\nError: broken");
}

#[test]
fn warnings_are_kept_for_the_log() {
    let response = r#"{"valid": true, "diagnostics": [{"severity": "warning", "summary": "Old", "detail": "It is."}]}"#;
    let mut run = at_validate();
    step(&mut run, StepKind::Validate, Exit::Code(0), response, "");
    assert_eq!(run.take_warnings(), ["Old: It is."]);
    assert!(run.take_warnings().is_empty());
    assert_eq!(run.next(), Action::MarkInitialized);
}

#[test]
fn a_signal_that_go_catches_is_named() {
    let mut run = run(false);
    step(
        &mut run,
        StepKind::Apply,
        Exit::Code(2),
        "",
        "SIGABRT: abort\nPC=0x47c2a1 m=0 sigcode=0\n\ngoroutine 0\ngs     0x0\n",
    );
    failed(&mut run, "error tf-apply for 'edge': terminated by signal SIGABRT");
}

#[test]
fn a_step_ended_by_a_signal_fails_regardless_of_its_output() {
    for kind in [StepKind::Init, StepKind::Apply] {
        let mut run = run(kind == StepKind::Init);
        let text = "workspace does not exist, run terraform init";
        step(&mut run, kind, Exit::Signal(9), "", text);
        failed(&mut run, &format!("error tf-{} for 'edge': terminated by signal 9", kind.as_str()));
    }
    let mut run = at_validate();
    step(&mut run, StepKind::Validate, Exit::Signal(15), VALID, "");
    failed(&mut run, "error tf-validate for 'edge': terminated by signal 15");
}

#[test]
fn a_very_long_error_is_truncated_at_the_start() {
    let mut run = run(false);
    let text = "é first line\n".repeat(10_000) + "Error: the reason";
    step(&mut run, StepKind::Apply, Exit::Code(1), "", &text);
    let Action::Done(Err(StepFailure(error))) = run.next() else { panic!("must fail") };
    assert!(error.len() < ERROR_TEXT_MAX + 200 && error.ends_with("Error: the reason"), "{}", error.len());
    assert!(error.contains("earlier bytes omitted"));
}

fn run(init_needed: bool) -> Run {
    let binary = Binary { path: "/bin/terraform".into(), kind: Kind::Terraform, version: Version::new(1, 11, 4) };
    Run::new(binary, "edge", init_needed)
}

fn at_validate() -> Run {
    let mut run = run(true);
    for kind in [StepKind::Init, StepKind::WorkspaceNew, StepKind::WorkspaceSelect] {
        pass(&mut run, kind);
    }
    run
}

fn pass(run: &mut Run, kind: StepKind) {
    step(run, kind, Exit::Code(0), "", "");
}

fn step(run: &mut Run, kind: StepKind, exit: Exit, stdout: &str, stderr: &str) {
    match run.next() {
        Action::Exec(step) => assert_eq!(step.kind, kind),
        other => panic!("{other:?} instead of {kind:?}"),
    }
    run.handle_exit(exit, stdout.as_bytes(), stderr.as_bytes());
}

fn failed(run: &mut Run, start: &str) {
    let Action::Done(Err(StepFailure(error))) = run.next() else { panic!("must have failed") };
    assert!(error.starts_with(start), "{error}");
}
