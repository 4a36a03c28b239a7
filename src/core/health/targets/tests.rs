//! When devices are checked, and whose fault a failure is.

use super::*;

/// `+` is a connection, `x` a failure while another agent connects, and `-` a failure while none does.
fn after(results: &str) -> DeviceChecks {
    let mut checks = DeviceChecks::default();
    for result in results.chars() {
        if result == '+' { checks.record_success() } else { checks.record_failure(result == 'x') }
    }
    checks
}

#[test]
fn only_three_failures_beside_an_agent_that_connects_are_a_shortfall() {
    for results in ["xxx", "+xxxx", "---xxx"] {
        assert!(after(results).is_shortfall(), "{results}");
    }
    for results in ["", "+xx", "xx+x", "+xx---", "----xx", "xx-xx", "xxx-", "xxx+"] {
        assert!(!after(results).is_shortfall(), "{results}");
    }
}

#[test]
fn a_starting_agent_has_no_verdict_while_it_may_have_a_shortfall() {
    assert_eq!(["", "xx", "--", "-xx"].map(|it| after(it).is_conclusive()), [false; 4]);
    assert_eq!(["+", "+x", "xxx", "---", "---x"].map(|it| after(it).is_conclusive()), [true; 5]);
}

#[test]
fn one_failure_withdraws_the_evidence_for_other_agents() {
    assert_eq!(["", "+", "+x", "+x--"].map(|it| after(it).is_reachable()), [None, Some(true), None, Some(false)]);
}

/// An agent that checks one device, which two targets name.
struct Checker {
    checks: TargetChecks,
    failed_runs: FailedRuns,
    reports: UnreachableReports,
    peers: Observations,
    error: Option<&'static str>,
    epoch: Epoch,
    now: u64,
}

impl Checker {
    fn new(address: &str) -> Self {
        let mut checks = TargetChecks::default();
        checks.require(&["sw", "alias"].map(|name| (name.to_owned(), address.to_owned())).iter().collect());
        let (failed_runs, reports, peers) = Default::default();
        Self { checks, failed_runs, reports, peers, error: None, epoch: Epoch(1), now: 0 }
    }

    /// Runs a round every five seconds, and returns the times of the connections.
    fn pass(&mut self, seconds: u64) -> Vec<u64> {
        let mut connections = Vec::new();
        for now in (self.now..self.now + seconds).step_by(5) {
            let failed_runs = self.failed_runs.take_new(&self.checks.outages());
            for address in self.checks.begin_round(&failed_runs, &self.reports, Duration::from_secs(now)) {
                self.checks.record(&address, self.error, &self.peers);
                connections.push(now);
            }
        }
        self.now += seconds;
        connections
    }

    fn run(&mut self, has_failed: bool) {
        self.failed_runs.record(&["sw".to_owned()].into(), self.epoch, has_failed);
    }

    fn receive_report(&mut self, member: &str) {
        self.reports.insert(("sw".to_owned(), MemberId::new(member).unwrap()));
    }

    fn is_evidence(&self) -> bool {
        self.checks.observations().reached_targets.contains("sw")
    }
}

#[test]
fn an_address_is_checked_once_per_round_unless_it_is_an_ssh_server() {
    for (address, connections) in [("sw:443", 4), ("sw:2222", 4), ("sw:22", 1), ("[::1]:830", 1)] {
        let mut agent = Checker::new(address);
        assert_eq!(agent.pass(20).len(), connections, "{address}");
        agent.checks.record_ssh_greeting(address);
        assert_eq!(agent.pass(600), [0_u64; 0], "{address}");
    }
}

#[test]
fn an_ssh_server_is_checked_after_the_first_failed_run_and_until_it_connects() {
    let mut agent = Checker::new("sw:22");
    agent.pass(100);
    for expected in [&[100][..], &[]] {
        agent.run(true);
        assert_eq!(agent.pass(100), expected);
    }
    agent.run(false);
    agent.run(true);
    agent.error = Some("refused");
    assert_eq!(agent.pass(20), [300, 315]);
    agent.receive_report("a2");
    assert_eq!((agent.pass(20), agent.checks.outages().len()), (vec![330], 2));
    agent.error = None;
    assert_eq!((agent.pass(600), agent.checks.outages().len()), (vec![345], 0));
}

#[test]
fn a_failure_is_a_first_one_after_an_outage_and_under_a_new_leader() {
    let mut agent = Checker::new("sw:22");
    agent.pass(100);
    agent.run(true);
    agent.error = Some("no route to host");
    agent.pass(10);
    agent.error = None;
    assert_eq!(agent.pass(90), [115]);
    for (epoch, expected) in [(1, &[200][..]), (1, &[]), (2, &[400])] {
        agent.epoch = Epoch(epoch);
        agent.run(true);
        assert_eq!(agent.pass(100), expected);
    }
}

#[test]
fn only_a_connection_after_each_report_is_evidence_about_an_ssh_server() {
    let mut agent = Checker::new("sw:22");
    agent.pass(100);
    assert!(!agent.is_evidence());
    agent.receive_report("a2");
    assert_eq!((agent.pass(100), agent.is_evidence()), (vec![100], true));
    agent.receive_report("a3");
    agent.error = Some("refused");
    assert_eq!((agent.pass(5), agent.is_evidence()), (vec![200], false));
    agent.error = None;
    agent.reports.clear();
    assert_eq!((agent.pass(100), agent.is_evidence()), (vec![215], false));
}

#[test]
fn an_agent_reports_an_ssh_server_before_any_failure_counts_against_it() {
    let mut agent = Checker::new("sw:22");
    agent.error = Some("no route to host");
    agent.peers.reached_targets.insert("sw".to_owned());
    for (seconds, is_at_fault) in [(5, false), (25, false), (5, true)] {
        agent.pass(seconds);
        let observations = agent.checks.observations();
        assert!(observations.unreachable_targets.contains("sw"));
        assert_eq!(observations.broken_routes.contains("sw"), is_at_fault, "after {} s", agent.now);
    }
}
