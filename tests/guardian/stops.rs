//! Stopping runs that resist signals, and their leftover processes.

use std::time::Duration;

use quorate::clock;
use quorate::cluster::Now;
use quorate::guardian::{Containment, Exit, ExitCause, GuardianError, SpawnRejection};
use quorate_proto::Epoch;
use rustix::process::{Signal, kill_process};
use test_support::eventually;
use test_support::wait::LIMIT;

use crate::support::{BOTH, GuardianClient, alive, exists, lease, long_lease, marker, pid_of, shell, signal, sleeping};

const NOBODY: [u32; 0] = [];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_run_can_clean_up_within_its_grace_period() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let mut spawn = shell("trap 'sleep 0.3; echo tidy; exit 7' INT; echo up; while :; do sleep 0.05; done");
        spawn.grace = LIMIT;
        let key = spawn.run.clone();
        agent.spawn(spawn, &long_lease()).await.unwrap();
        agent.up().await;
        agent.guardian.stop(&key, "told to", None);
        let ended = agent.ended(&key).await;
        assert_eq!((ended.exit, ended.by, ended.swept), (Exit::Code(7), ExitCause::Stop("told to".into()), 0));
        assert_eq!(ended.stdout, "tidy\n");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_interrupted_once_only() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    let mut spawn = shell("trap 'echo again' INT; echo up; while :; do sleep 0.05; done");
    spawn.grace = Duration::from_secs(1);
    let key = spawn.run.clone();
    agent.spawn(spawn, &long_lease()).await.unwrap();
    agent.up().await;
    for _ in 0..5 {
        agent.guardian.stop(&key, "told to", None);
        agent.guardian.stop_all(Epoch(1), "told to", None);
    }
    let ended = agent.ended(&key).await;
    assert_eq!(ended.stdout, "again\n");
    assert_eq!(ended.exit, Exit::Signal(Signal::KILL.as_raw()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_ignores_sigint_is_killed_after_its_grace_period() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let marker = marker();
        let spawn = shell(&format!("trap '' INT TERM; echo up; sleep {marker}; sleep {marker}"));
        let key = spawn.run.clone();
        agent.spawn(spawn, &long_lease()).await.unwrap();
        agent.up().await;
        let asked = clock::now();
        agent.guardian.stop(&key, "told to", None);
        let ended = agent.ended(&key).await;
        assert_eq!(ended.exit, Exit::Signal(Signal::KILL.as_raw()));
        assert_eq!(alive(&marker), NOBODY, "all of it was gone when it was reported");
        assert!(clock::now().since(asked) >= Duration::from_millis(300), "it had its grace");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_process_also_receives_sigint() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    let mut spawn = shell("trap 'exit 7' INT; echo up; kill -STOP $$; while :; do sleep 0.05; done");
    spawn.grace = LIMIT;
    let key = spawn.run.clone();
    let pid = agent.spawn(spawn, &long_lease()).await.unwrap();
    agent.up().await;
    eventually("it is stopped", || test_support::processes::state(pid) == Some('T'));
    agent.guardian.stop(&key, "told to", None);
    assert_eq!(agent.ended(&key).await.exit, Exit::Code(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_child_processes_are_killed_with_their_run() {
    for containment in BOTH {
        for hide in [
            // In a session of its own, ignoring signals.
            "setsid sh -c 'trap \"\" INT TERM HUP; sleep MARK; sleep MARK' &",
            // Forked twice, with an empty environment, in a session of its own: nothing in the process shows where it
            // came from.
            "(setsid env -i PATH=$PATH sh -c 'trap \"\" INT TERM; sleep MARK; sleep MARK' &) &",
            // Many processes.
            "for n in 1 2 3 4 5 6 7 8; do setsid sh -c 'trap \"\" TERM; sleep MARK & sleep MARK; sleep 1' & done;",
        ] {
            for end in ["echo up; exit 0", "trap '' INT; echo up; sleep MARK; sleep MARK"] {
                let mut agent = GuardianClient::start(containment);
                let marker = marker();
                let script = format!("{hide} sleep 0.2; {end}").replace("MARK", &marker);
                let spawn = shell(&script);
                let key = spawn.run.clone();
                agent.spawn(spawn, &long_lease()).await.unwrap();
                agent.up().await;
                if !end.ends_with("exit 0") {
                    eventually("something hides", || alive(&marker).len() > 2);
                    agent.guardian.stop(&key, "told to", None);
                }
                let ended = agent.ended(&key).await;
                assert_eq!(alive(&marker), NOBODY, "{containment:?} {script} {ended:?}");
                assert!(ended.swept > 0, "{containment:?} {script} {ended:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_exits_beside_another_is_reported_only_after_its_orphans_exit() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let (other, orphan) = (marker(), marker());
        agent.spawn(shell(&format!("echo up; sleep {other}")), &long_lease()).await.unwrap();
        agent.up().await;
        eventually("the other run sleeps", || sleeping(&other) == 1);
        for (script, orphans) in [("true".to_owned(), 0), (format!("trap '' TERM; sleep {orphan} &"), 1)] {
            let spawn = shell(&script);
            agent.spawn(spawn.clone(), &long_lease()).await.unwrap();
            let ended = agent.ended(&spawn.run).await;
            assert_eq!((ended.exit, ended.swept), (Exit::Code(0), orphans), "{containment:?} {script}");
            assert_eq!(alive(&orphan), NOBODY, "{containment:?}");
            assert_eq!(sleeping(&other), 1, "{containment:?}");
        }
    }
}

/// At 10 ms or more each, the generations outlive a passing test and stop soon after a failing one.
const GENERATIONS: u32 = 3_000;

/// Kills all processes with this marker, even if the test fails.
struct EndsAll(String);

impl Drop for EndsAll {
    fn drop(&mut self) {
        for _ in 0..1_000 {
            let left = alive(&self.0);
            if left.is_empty() {
                return;
            }
            for pid in left {
                // The process may have exited already.
                kill_process(pid_of(pid), Signal::KILL).ok();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_continuously_forking_run_is_terminated() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let marker = marker();
        let _rest = EndsAll(marker.clone());
        // Each generation starts the next in a new session and exits. The last starts none.
        let hop = "trap \"\" INT TERM; [ $1 = 0 ] || (setsid sh -c \"$HOP\" MARK $(($1 - 1)) &); sleep 0.01"
            .replace("MARK", &marker);
        let mut spawn = shell(&format!(
            "for n in 1 2 3 4 5; do setsid sh -c \"$HOP\" {marker} {GENERATIONS} & done; echo up; sleep 1000"
        ));
        spawn.env.push(("HOP".into(), hop.into()));
        let key = spawn.run.clone();
        agent.spawn(spawn, &long_lease()).await.unwrap();
        agent.up().await;
        eventually("it hops", || !alive(&marker).is_empty());
        agent.guardian.stop(&key, "told to", None);
        agent.ended(&key).await;
        assert_eq!(alive(&marker), NOBODY, "{containment:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_cleanup_does_not_affect_other_runs() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let (stays, goes) = (marker(), marker());
        let daemon = |marker: &str| shell(&format!("(setsid sleep {marker} &) ; sleep 0.1; echo up; sleep {marker}"));
        let (first, second) = (daemon(&stays), daemon(&goes));
        agent.spawn(first, &long_lease()).await.unwrap();
        agent.up().await;
        agent.spawn(second.clone(), &long_lease()).await.unwrap();
        agent.up().await;
        let is_up = |marker: &str| sleeping(marker) == 2 && alive(marker).len() == 3;
        eventually("both trees are up", || is_up(&stays) && is_up(&goes));
        agent.guardian.stop(&second.run, "told to", None);
        agent.ended(&second.run).await;
        assert_eq!(alive(&goes), NOBODY);
        eventually(&format!("shell, sleep and daemon: {containment:?}"), || alive(&stays).len() == 3);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_terminated_at_lease_expiry_unless_the_lease_is_extended() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    let marker = marker();
    let spawn = shell(&format!("echo up; sleep {marker}; sleep {marker}"));
    let key = spawn.run.clone();
    agent.ready().await;
    let first = lease(4, Duration::from_secs(2));
    agent.spawn(spawn, &first).await.unwrap();
    agent.up().await;
    let extended = lease(4, Duration::from_secs(4));
    agent.guardian.extend_deadline(&extended);
    eventually("the first lease is over", || !first.is_live(Duration::ZERO, clock::now()));
    assert!(!alive(&marker).is_empty(), "the extension counts");
    let ended = agent.ended(&key).await;
    assert_eq!(ended.by, ExitCause::Deadline);
    assert!(!extended.is_live(Duration::ZERO, clock::now()), "not a moment before its end");
    assert_eq!(alive(&marker), NOBODY);
    // The lease of the same epoch is extended late, as by a healthy agent after a pause.
    let again = shell("true");
    agent.spawn(again.clone(), &lease(4, LIMIT)).await.unwrap();
    assert_eq!(agent.ended(&again.run).await.exit, Exit::Code(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_runs_are_rejected_for_a_stopped_epoch() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    let spawn = shell("echo up; sleep 1000");
    agent.spawn(spawn.clone(), &lease(4, LIMIT)).await.unwrap();
    agent.up().await;
    agent.guardian.stop_all(Epoch(4), "lease lost", None);
    let late = agent.spawn(shell("true"), &lease(4, LIMIT)).await;
    assert_eq!(late, Err(GuardianError::Rejected(SpawnRejection::LeaseExpired(Epoch(4)))));
    assert_eq!(agent.ended(&spawn.run).await.by, ExitCause::Stop("lease lost".into()));
    agent.spawn(shell("true"), &lease(5, LIMIT)).await.unwrap();
}

/// A lease lent by another agent covers one run. No other run starts or continues under it, even in the same epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delegated_lease_covers_only_its_own_run() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    agent.ready().await;
    let own = lease(4, Duration::from_secs(2));
    let lent = shell("echo up; sleep 1000");
    agent.spawn(lent.clone(), &own).await.unwrap();
    agent.up().await;
    agent.guardian.extend_delegated(&lent.run, &lease(4, LIMIT * 20));
    let local = shell("echo up; sleep 1000");
    agent.spawn(local.clone(), &own).await.unwrap();
    assert_eq!(agent.ended(&local.run).await.by, ExitCause::Deadline);
    let late = agent.guardian.spawn(shell("true"), &own, Duration::ZERO, Now::default()).await;
    assert_eq!(late, Err(GuardianError::Rejected(SpawnRejection::LeaseExpired(Epoch(4)))), "the guardian looks itself");
    assert_eq!(agent.guardian.running(), std::slice::from_ref(&lent.run), "the delegated run goes on");
    // Now a newer epoch lends the lease. The end of the old epoch must not block the newer one.
    agent.guardian.extend_delegated(&lent.run, &lease(5, LIMIT * 20));
    agent.guardian.stop_all_except(vec![lent.run.clone()], Epoch(4), "lease lost", None);
    agent.spawn(shell("true"), &lease(5, LIMIT * 20)).await.unwrap();
    agent.guardian.stop(&lent.run, "told to", None);
    agent.ended(&lent.run).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guardian_ignores_signals_but_its_runs_do_not() {
    let mut agent = GuardianClient::start(Containment::BestAvailable);
    let pid = agent.guardian.pid();
    agent.run(shell("true")).await;
    for kind in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1] {
        signal(pid, kind);
    }
    assert_eq!(agent.run(shell("echo alive")).await.stdout, "alive\n");
    // The runs did not inherit the ignored signals.
    let spawn = shell("echo up; exec sleep 1000");
    let run = agent.spawn(spawn.clone(), &long_lease()).await.unwrap();
    agent.up().await;
    signal(run, Signal::TERM);
    assert_eq!(agent.ended(&spawn.run).await.exit, Exit::Signal(Signal::TERM.as_raw()));
    assert!(exists(pid));
}
