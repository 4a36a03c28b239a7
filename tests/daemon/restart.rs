//! What an agent waits for at startup.

use test_support::programs::stderr;
use test_support::{Sandbox, eventually, free_port, until};

#[test]
fn a_single_agent_does_not_wait_for_the_lease_of_its_last_process() {
    let sandbox = Sandbox::new();
    for is_killed in [false, true, false] {
        let agent = sandbox.start("");
        eventually("it leads", || {
            let status = agent.json("/v1/cluster").to_string();
            assert!(!status.contains("leases granted before the restart"), "{status}");
            agent.leads()
        });
        if is_killed {
            agent.kill();
        } else {
            assert!(agent.stop().success());
            assert!(agent.wait_log("releasing leadership").contains("nobody"));
            assert!(!agent.log().contains("transferring"), "{}", agent.log());
        }
    }
}

#[test]
fn bootstrap_reports_that_it_is_waiting_for_an_unreachable_join_address() {
    let (sandbox, [own, dead]) = (Sandbox::new(), [(); 2].map(|()| format!("127.0.0.1:{}", free_port())));
    let gossip = format!(r#"bind = "{own}" join = ["{own}", "{dead}"] expect = 3"#);
    let agent = sandbox.start(&format!("high_availability {{ cluster {{ gossip {{ {gossip} }} }} }}"));
    let advice = format!("{dead} has not joined yet; a new cluster waits for every address in `join`");
    until("the agent logs its advice", || agent.log().contains(&advice));
    let log = agent.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("bootstrapping:")).collect();
    assert!(matches!(lines[..], [first, _] if first.ends_with("waiting for the initial agents")), "{log}");
    let said = stderr(&sandbox.run(&["ready", "-http-addr", &agent.addr.to_string()]));
    assert!(said.contains("correct `join`"), "{said}");
}
