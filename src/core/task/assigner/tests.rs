use super::*;

const NOW: Duration = Duration::from_secs(100);

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn executor(capacity: usize, labels: &[(&str, &str)]) -> Executor {
    let labels = labels.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect();
    Executor { labels, capacity }
}

fn shared(capacity: usize, others: &[&str]) -> Assigner {
    let mut assigner = Assigner::new(id("a1"), executor(capacity, &[]));
    assigner.handle_members(others.iter().map(|other| (id(other), executor(capacity, &[]))).collect());
    assigner
}

fn run(n: u128) -> RunId {
    RunId::from_u128(n)
}

#[test]
fn tasks_are_balanced_and_only_those_of_a_departed_member_move() {
    let mut three = shared(1000, &["a2", "a3"]);
    let tasks: Vec<String> = (0..300).map(|n| format!("task-{n}")).collect();
    let index = |assigner: &mut Assigner, task: &str| assigner.find(task, &RunOn::default(), NOW).unwrap();
    let before: Vec<MemberId> = tasks.iter().map(|task| index(&mut three, task)).collect();
    for member in ["a1", "a2", "a3"] {
        let share = before.iter().filter(|index| **index == id(member)).count();
        assert!((70..=130).contains(&share), "{member} has {share} of 300");
    }
    three.handle_members(BTreeMap::from([(id("a2"), executor(1000, &[]))]));
    for (task, before) in tasks.iter().zip(&before) {
        let after = index(&mut three, task);
        assert!(after == *before || *before == id("a3"), "{task} moved without need");
    }
}

#[test]
fn a_task_stays_on_its_last_executor_unless_that_is_full_or_drained() {
    let mut three = shared(1, &["a2", "a3"]);
    let other = |index: &MemberId| ["a1", "a2", "a3"].map(id).into_iter().find(|member| member != index).unwrap();
    let first = three.find("t", &RunOn::default(), NOW).unwrap();
    let last_executor = other(&first);
    three.assign("t", run(1), last_executor.clone());
    three.release_run(run(1));
    assert_eq!(three.find("t", &RunOn::default(), NOW), Ok(last_executor.clone()), "warm beats the hash");
    three.assign("u", run(2), last_executor.clone());
    assert!(
        matches!(three.find("t", &RunOn::default(), NOW), Err(NoExecutor::AtCapacity(why)) if why.contains("ran it last"))
    );
    assert_eq!(three.poll_timeout(NOW), Some(NOW + AFFINITY_WAIT));
    assert_ne!(three.find("t", &RunOn::default(), NOW + AFFINITY_WAIT), Ok(last_executor.clone()), "full for too long");
    three.release_run(run(2));
    three.drain(&last_executor, true);
    assert_ne!(three.find("t", &RunOn::default(), NOW).unwrap(), last_executor);
    three.drain(&last_executor, false);
    assert_eq!(three.find("t", &RunOn::default(), NOW), Ok(last_executor));
}

#[test]
fn a_new_leader_waits_briefly_for_live_members_to_report() {
    let mut three = shared(8, &["a2", "a3"]);
    let last_executors = BTreeMap::from([("here".into(), id("a1")), ("there".into(), id("a3"))]);
    three.start_term(last_executors, BTreeSet::new(), ["a1", "a2", "a3"].map(id).into(), NOW);
    assert_eq!(three.find("here", &RunOn::default(), NOW), Ok(id("a1")), "its place is here");
    assert!(matches!(three.find("there", &RunOn::default(), NOW), Err(NoExecutor::NotReported(_))));
    assert!(matches!(three.find("new", &RunOn::default(), NOW), Err(NoExecutor::NotReported(_))));
    assert_eq!(three.poll_timeout(NOW), Some(NOW + EXECUTORS_WAIT));
    assert!(three.handle_members(BTreeMap::from([(id("a3"), executor(8, &[]))])));
    assert_eq!(three.find("there", &RunOn::default(), NOW), Ok(id("a3")));
    assert!(three.find("new", &RunOn::default(), NOW).is_err());
    assert!(three.find("new", &RunOn::default(), NOW + EXECUTORS_WAIT).is_ok(), "a2 executes no runs");
    assert_eq!(three.poll_timeout(NOW + EXECUTORS_WAIT), None, "nobody waits for it any more");
}

#[test]
fn an_ineligible_member_is_not_asked_and_the_reason_is_reported() {
    let mut three = shared(1, &[]);
    let others = BTreeMap::from([(id("a2"), executor(1, &[])), (id("a3"), executor(1, &[("site", "fra")]))]);
    three.handle_members(others.clone());
    let fra = RunOn { labels: BTreeMap::from([("site".to_owned(), "fra".to_owned())]), ..RunOn::default() };
    assert_eq!(three.find("t", &fra, NOW), Ok(id("a3")));
    three.drain(&id("a3"), true);
    assert_eq!(three.find("t", &fra, NOW), Err(NoExecutor::Drained("labels site=fra".to_owned())));
    three.handle_members(BTreeMap::new());
    let why = three.find("t", &fra, NOW).unwrap_err();
    assert_eq!(why.to_string(), "waiting for a matching member (labels site=fra): none is available");
    assert!(why.is_permanent());
    three.handle_members(others);
    assert_eq!(
        three.find("t", &fra, NOW),
        Err(NoExecutor::Drained("labels site=fra".to_owned())),
        "it is drained still"
    );
}

#[test]
fn spread_picks_the_least_loaded_member() {
    let mut three = shared(10, &["a2", "a3"]);
    let spread = RunOn { spread: true, ..RunOn::default() };
    let mut counts = BTreeMap::new();
    for n in 0..9 {
        let index = three.find("t", &spread, NOW).unwrap();
        *counts.entry(index.clone()).or_insert(0) += 1;
        three.assign("t", run(n), index);
    }
    assert!(counts.values().all(|count| *count == 3), "{counts:?}");
}

#[test]
fn a_member_that_refuses_a_task_is_skipped_for_a_while() {
    let mut two = shared(4, &["a2"]);
    let first = two.find("t", &RunOn::default(), NOW).unwrap();
    let why = "a9 refuses the run: it has no provider";
    two.record_rejection("t", &first, why.to_owned(), NOW);
    let second = two.find("t", &RunOn::default(), NOW).unwrap();
    assert_ne!(second, first);
    assert_eq!(two.find("u", &RunOn::default(), NOW), shared(4, &["a2"]).find("u", &RunOn::default(), NOW));
    let only = RunOn { ids: [first.to_string()].into(), ..RunOn::default() };
    assert_eq!(two.find("t", &only, NOW), Err(NoExecutor::Rejected(why.to_owned())));
    assert_eq!(two.poll_timeout(NOW), Some(NOW + REJECTION_BACKOFF));
    assert_eq!(two.find("t", &only, NOW + REJECTION_BACKOFF), Ok(first.clone()));
    two.record_rejection("t", &first, why.to_owned(), NOW + REJECTION_BACKOFF);
    assert!(two.find("t", &only, NOW + REJECTION_BACKOFF * 2).is_err(), "longer each time");
    two.assign("t", run(1), first.clone());
    two.clear_rejections("t", run(1));
    assert!(two.rejection("t", &first, NOW).is_none());
}

#[test]
fn a_cluster_at_capacity_accepts_no_more_runs() {
    let mut two = shared(1, &["a2"]);
    for (n, task) in ["t", "u"].into_iter().enumerate() {
        let index = two.find(task, &RunOn::default(), NOW).unwrap();
        two.assign(task, run(n as u128), index);
    }
    assert!(matches!(two.find("v", &RunOn::default(), NOW), Err(NoExecutor::AtCapacity(_))));
    two.release_run(run(0));
    assert!(two.find("v", &RunOn::default(), NOW).is_ok());
}

#[test]
fn waiting_tasks_are_retried_after_a_membership_change() {
    let mut two = shared(1, &["a2"]);
    for (n, task) in ["t", "u"].into_iter().enumerate() {
        let index = two.find(task, &RunOn::default(), NOW).unwrap();
        two.assign(task, run(n as u128), index);
    }
    assert!(two.must_retry_waiting(NOW));
    two.mark_all_tried(NOW);
    assert!(!two.must_retry_waiting(NOW));
    two.drain(&id("a2"), true);
    assert!(two.must_retry_waiting(NOW), "the reason is another one now");
}

#[test]
fn an_idle_member_causes_no_retry_until_a_waiting_task_may_move_to_it() {
    let mut two = shared(1, &["a2"]);
    two.assign("waits", run(0), id("a1"));
    two.release_run(run(0));
    two.assign("busy", run(1), id("a1"));
    assert!(two.find("waits", &RunOn::default(), NOW).is_err());
    two.mark_all_tried(NOW);
    assert!(!two.must_retry_waiting(NOW + AFFINITY_WAIT / 2));
    assert!(two.must_retry_waiting(NOW + AFFINITY_WAIT));
    two.release_run(run(1));
    assert!(two.must_retry_waiting(NOW));
}

#[test]
fn a_task_moves_off_an_ineligible_member_only_to_an_eligible_one() {
    let any = RunOn::default();
    let mut two = shared(4, &["a2"]);
    two.assign("t", run(1), id("a2"));
    two.assign("u", run(2), id("a2"));
    assert!(two.set_ineligible([(id("a2"), ["t".into()].into())].into()));
    assert_eq!(two.find("t", &any, NOW), Ok(id("a1")));
    assert_eq!(two.find("u", &any, NOW), Ok(id("a2")), "its other tasks stay");
    let pinned = RunOn { ids: ["a2".to_owned()].into(), ..RunOn::default() };
    assert_eq!(two.find("t", &pinned, NOW), Ok(id("a2")));
    two.drain(&id("a1"), true);
    assert_eq!(two.find("t", &any, NOW), Ok(id("a2")));
    two.drain(&id("a1"), false);
    two.set_ineligible([(id("a1"), ["t".into()].into())].into());
    assert_eq!(two.find("t", &any, NOW), Ok(id("a2")), "what all lack moves nothing");
}

#[test]
fn a_rejecting_or_ineligible_member_is_not_an_alternative_executor() {
    let mut two = shared(4, &["a2"]);
    let has_substitute = |two: &Assigner, now| two.has_other_executor("t", &RunOn::default(), &id("a1"), now);
    assert!(has_substitute(&two, NOW));
    two.record_rejection("t", &id("a2"), "no program".to_owned(), NOW);
    assert!(!has_substitute(&two, NOW + REPORT_DELAY) && has_substitute(&two, NOW + REPORT_DELAY * 2));
    two.set_ineligible([(id("a2"), ["t".into()].into())].into());
    assert!(!has_substitute(&two, NOW + REPORT_DELAY * 2));
}
