//! Programs that hang at startup, as on an unresponsive network file system.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate::clock;
use quorate::guardian::{Exit, ExitCause, Spawn};
use test_support::eventually;
use test_support::wait::LIMIT;

use crate::support::{BOTH, GuardianClient, alive, lease, long_lease, marker, shell};

/// A program that cannot be executed until this value is dropped. The kernel blocks every attempt until the file lease
/// is released, for at most 45 s.
struct Held {
    program: PathBuf,
    holder: Child,
    _dir: tempfile::TempDir,
}

impl Held {
    fn new() -> Self {
        /// `F_SETLEASE` and `F_WRLCK`. The kernel requests the lease back with SIGIO.
        const HOLD: &str = r#"$SIG{IO} = "IGNORE"; $| = 1; open(F, "<", $ARGV[0]) or die; fcntl(F, 1024, 1) or die "$!";
            print "held\n"; sleep 100"#;
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join(marker());
        // Another test's child could inherit the open file from this process, and the kernel would then deny the lease.
        let write = r#"printf '#!/bin/sh\necho ran\n' > "$0" && chmod 755 "$0""#;
        assert!(Command::new("sh").args(["-c", write]).arg(&program).status().unwrap().success());
        let mut command = Command::new("perl");
        let mut holder = command.args(["-e", HOLD]).arg(&program).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "held\n");
        Self { program, holder, _dir: dir }
    }

    fn spawn(&self) -> Spawn {
        let mut spawn = shell("");
        spawn.argv = vec![self.program.clone().into()];
        spawn
    }

    fn release(&mut self) {
        drop(self.holder.kill());
        drop(self.holder.wait());
    }

    /// The processes that wait to execute the program.
    fn waiting(&self) -> Vec<u32> {
        let mut pids = alive(self.program.to_str().unwrap());
        pids.retain(|pid| *pid != self.holder.id());
        pids
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.release();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_exec_does_not_delay_lease_expiry() {
    for containment in BOTH {
        let mut agent = GuardianClient::start(containment);
        let held = Held::new();
        let marker = marker();
        let other = shell(&format!("echo up; sleep {marker}"));
        agent.ready().await;
        let short = lease(1, Duration::from_secs(2));
        agent.spawn(other.clone(), &short).await.unwrap();
        agent.up().await;
        let stuck = held.spawn();
        let guardian = agent.guardian.clone();
        let (run, asked) = (stuck.run.clone(), clock::now());
        let begun = tokio::spawn(async move { guardian.spawn(stuck, &short, Duration::ZERO, asked).await });
        eventually("it is on its way", || !held.waiting().is_empty());
        assert!(agent.guardian.running().contains(&run), "a run that has not begun counts as running");
        // The runs may exit in any order. Each must be dead when its exit is reported.
        let mut left = vec![other.run.clone(), run.clone()];
        while !left.is_empty() {
            let (ended, by) = agent.next_end().await;
            assert_eq!(by, ExitCause::Deadline, "{ended}");
            let of = if ended == run { held.waiting() } else { alive(&marker) };
            assert_eq!(of, [0_u32; 0], "{containment:?} {ended}");
            left.retain(|one| *one != ended);
        }
        tokio::time::timeout(LIMIT, begun).await.expect("an answer").unwrap().expect("it was under way");
        assert!(agent.guardian.running().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_with_a_slow_exec_runs_normally() {
    let mut agent = GuardianClient::start(quorate::guardian::Containment::BestAvailable);
    let mut held = Held::new();
    let late = held.spawn();
    let run = late.run.clone();
    let guardian = agent.guardian.clone();
    let begun = tokio::spawn(async move { guardian.spawn(late, &long_lease(), Duration::ZERO, clock::now()).await });
    eventually("it is on its way", || !held.waiting().is_empty());
    assert_eq!(agent.run(shell("echo meanwhile")).await.stdout, "meanwhile\n", "the guardian does not wait for it");
    assert!(!begun.is_finished(), "it has not begun");
    held.release();
    tokio::time::timeout(LIMIT, begun).await.expect("it begins").unwrap().unwrap();
    let ended = agent.ended(&run).await;
    assert_eq!((ended.stdout.as_str(), ended.exit), ("ran\n", Exit::Code(0)));
}
