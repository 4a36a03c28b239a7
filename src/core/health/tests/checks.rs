//! From the results of the checks to both reports, and to readiness.

use super::*;
use crate::health::Dependency::{Consul, Process, StorageKey, Target, Terraform, Vault, WorkingDir};
use crate::health::Eligibility::{Eligible, Ineligible, Unknown, Unneeded};

#[test]
fn an_agent_reports_nothing_until_it_has_checked_the_leaders_tasks() {
    let mut checks = DependencyChecks::new(false);
    checks.require(&[Consul, WorkingDir].into());
    checks.record_tasks(None);
    checks.finish_check(WorkingDir, CheckOutcome::default(), true);
    assert_eq!((checks.eligibility(false), checks.shortfalls()), (Unknown, None));
    checks.record_tasks(Some(TaskScope::default()));
    checks.finish_check(Consul, CheckOutcome::default(), false);
    assert_eq!((checks.eligibility(false), checks.shortfalls()), (Eligible, None), "that check was for other tasks");
    checks.finish_check(Consul, CheckOutcome::default(), true);
    assert_eq!(checks.shortfalls(), Some(Shortfalls::default()));

    checks.require(&[Consul, Vault, WorkingDir].into());
    assert_eq!((checks.eligibility(false), checks.shortfalls()), (Unknown, Some(Shortfalls::default())), "a new task");
}

#[test]
fn readiness_waits_for_an_inconclusive_check_but_not_for_a_download() {
    let mut checks = DependencyChecks::new(false);
    checks.require(&[Target, Terraform].into());
    checks.record_tasks(Some(TaskScope::default()));
    assert!(checks.stop_awaiting(Terraform));
    assert!(!checks.finish_check(Target, CheckOutcome { is_inconclusive: true, ..CheckOutcome::default() }, true));
    assert_eq!(checks.shortfalls(), None);
    checks.finish_check(Target, CheckOutcome::default(), true);
    assert!(checks.shortfalls().is_some());
}

#[test]
fn both_reports_describe_a_failed_check() {
    for (delegates_runs, eligibility, duty) in
        [(false, Ineligible, Duty::Task("t".into())), (true, Eligible, Duty::DelegatedTask("t".into()))]
    {
        let mut checks = passing(&[Consul, Terraform], delegates_runs, TaskScope::default());
        assert!(checks.finish_check(Terraform, failure("t"), true));
        assert!(!checks.finish_check(Terraform, failure("t"), true), "the same result is not published again");
        assert_eq!((checks.eligibility(false), checks.blocked_tasks().as_executor), (eligibility, ["t".into()].into()));
        let cause = "cannot start Terraform".to_owned();
        assert_eq!(checks.shortfalls(), Some(Shortfalls { work: [duty].into(), cause }));
    }
}

#[test]
fn an_unavailable_agent_is_never_eligible_and_a_machine_check_is_no_requirement() {
    let mut checks = passing(&[WorkingDir, Process], false, TaskScope::default());
    assert_eq!([false, true].map(|it| checks.eligibility(it)), [Unneeded, Unknown]);
    assert_eq!(checks.results().collect::<Vec<_>>(), [(WorkingDir, None)]);
    checks.finish_check(Process, failure("t"), true);
    assert_eq!([false, true].map(|it| checks.eligibility(it)), [Ineligible; 2]);
}

#[test]
fn a_check_that_no_task_needs_leaves_nothing_behind() {
    let mut checks = passing(&[Vault, Target, WorkingDir], false, TaskScope::default());
    let targets = || Observations { reached_targets: ["fw".to_owned()].into(), ..Observations::default() };
    assert!(checks.observe_missing_secrets(["t".into()].into()) && checks.observe_targets(targets()));
    assert_eq!(checks.observations().tasks_without_secret.len(), 1);
    checks.finish_check(Vault, failure("t"), true);
    checks.record_unmet_requirements([("t".into(), "no such user".to_owned())].into());
    checks.require(&[].into());
    assert!(!checks.finish_check(Vault, failure("t"), true) && !checks.observe_targets(targets()), "a late result");
    assert_eq!(checks, passing(&[], false, TaskScope::default()));
}

#[test]
fn shortfalls_without_a_failed_check_name_their_cause() {
    let mut checks = passing(&[Terraform], false, TaskScope::default());
    checks.record_preparation(StandbyReport::default(), ["t".into()].into(), true);
    assert!(checks.shortfalls().unwrap().cause.contains("cannot prepare"));
    checks.record_newer_states(vec!["u".to_owned()]);
    let shortfalls = checks.shortfalls().unwrap();
    assert_eq!(Some(&shortfalls.work), report("t u").shortfalls.as_ref().map(|it| &it.work));
    assert!(shortfalls.cause.contains("too old") && checks.eligibility(false) == Eligible);
}

#[test]
fn an_agent_without_the_storage_key_reports_that_before_it_has_read_any_task() {
    let mut checks = DependencyChecks::new(true);
    checks.require(&[StorageKey].into());
    let blocked = BlockedTasks { cannot_decrypt: true, ..BlockedTasks::default() };
    checks.finish_check(StorageKey, CheckOutcome { blocked, ..failure("t") }, true);
    assert_eq!((checks.eligibility(false), checks.shortfalls().unwrap().work), (Ineligible, [Duty::Storage].into()));
}

#[test]
fn readiness_follows_the_definition_that_the_agent_brings() {
    let redefined = |checks: &[Dependency]| TaskScope {
        redefined: [("t".into(), checks.iter().copied().collect())].into(),
        ..TaskScope::default()
    };
    for (scope, is_shortfall, is_ready) in [
        (TaskScope::default(), true, false),
        (TaskScope { unstored: ["t".into()].into(), ..TaskScope::default() }, false, true),
        (redefined(&[]), true, true),
        (redefined(&[Vault]), true, false),
    ] {
        let mut checks = passing(&[Vault], false, scope.clone());
        checks.finish_check(Vault, failure("t"), true);
        let Sample { view, record } = Sample::new(&["", "", ""]);
        let mut verdict = HealthVerdict::new(&view, AgentRole::Agent);
        verdict.set_record(record.into());
        verdict.set_findings(&checks);
        assert!(verdict.update(&view, None) && !verdict.update(&view, None));
        let is_degraded = verdict.health().status == HealthStatus::Degraded;
        assert_eq!((is_degraded, verdict.ineligible_reason().is_none()), (is_shortfall, is_ready), "{scope:?}");
        verdict.mark_ready();
        verdict.update(&view, Some("has a full disk"));
        assert_eq!(verdict.ineligible_reason(), None, "the gate never closes again");
        assert_eq!(verdict.local_report().shortfalls, Some(Shortfalls::of_storage("has a full disk")));
    }
}

/// Returns the checks of an agent that has passed all of them.
fn passing(dependencies: &[Dependency], delegates_runs: bool, scope: TaskScope) -> DependencyChecks {
    let mut checks = DependencyChecks::new(delegates_runs);
    checks.require(&dependencies.iter().copied().collect());
    checks.record_tasks(Some(scope));
    for dependency in dependencies {
        checks.finish_check(*dependency, CheckOutcome::default(), true);
    }
    checks
}

#[test]
fn a_check_hits_a_limit_if_its_client_or_the_system_says_so() {
    use crate::definition::Limit;
    let mut checks = DependencyChecks::new(false);
    checks.require(&[StorageKey, Target, WorkingDir].into());
    let no_files = Some("cannot write: Too many open files (os error 24)".to_owned());
    checks.finish_check(WorkingDir, CheckOutcome { failure: no_files, ..failure("t") }, true);
    checks.finish_check(Target, CheckOutcome { limit: Some(Limit::RequestRate), ..failure("t") }, true);
    checks.finish_check(StorageKey, failure("t"), true);
    let expected = [(Target, Limit::RequestRate), (WorkingDir, Limit::OpenFiles)];
    assert_eq!(checks.limits(), expected.map(|(check, limit)| (check.as_str().to_owned(), limit)).into());
}

fn failure(task: &str) -> CheckOutcome {
    CheckOutcome::blocking_runs("it failed".to_owned(), [task.into()].into())
}

#[test]
fn a_vault_outage_that_only_a_run_noticed_has_an_end() {
    let mut checks = DependencyChecks::new(false);
    checks.require(&[Dependency::Vault].into());
    let (task, none) = (BTreeSet::from(["t".into()]), BTreeSet::new());
    let rounds = [(&none, &task, true), (&none, &none, false), (&task, &task, true), (&none, &task, false)];
    for (failing, failed_runs, is_listed) in rounds {
        checks.observe_vault_outages(failing.clone(), failed_runs);
        assert_eq!(checks.outages().secrets == task, is_listed);
    }
}
