//! Runs real agents on five simulated hosts, with every fault that can be injected and a recorder outside the cluster.
//!
//! `scripts/chaos --minutes 30 --seed N` does a long run, and `cargo test --test chaos` a short one. Each agent has its
//! own network namespace and a data directory on its own small file system. Tasks of several kinds report to the
//! [`recorder`]. Clients continuously change tasks ([`clients`]), and an operator rotates the gossip encryption key
//! ([`keys`]). Requests and changes in a real Consul trigger runs ([`workload`]), and the API must match what the
//! recorder saw ([`history`]). Faults are injected one at a time at first, and later several at once. Finally, all
//! faults are repaired and the test checks for overlapping runs, lost acknowledged changes, disagreement on the leader,
//! and leftover processes.
//!
//! A [`deployer`] deploys, rolls back and renames a module during the faults. [`restores`] come last.
//!
//! Needs root, iproute2, nftables and, for clock jumps, libfaketime; Consul; terraform or tofu on the PATH.
#![expect(clippy::disallowed_methods, reason = "it measures on the real clocks")]
#![expect(clippy::print_stdout, reason = "the report is printed")]

mod clients;
mod deployer;
mod faults;
mod history;
mod keys;
mod options;
mod recorder;
mod report;
mod restores;
mod watch;
mod worker;
mod workload;
mod world;

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [first, rest @ ..] = &args[..]
        && first == "work"
    {
        return worker::work(rest);
    }
    if args.iter().any(|arg| arg == "--list") {
        if !args.iter().any(|arg| arg == "--ignored") {
            println!("{}: test", options::NAME);
        }
        return ExitCode::SUCCESS;
    }
    let options = match options::Options::parse(&args) {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured; 1 filtered out");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            println!("{error}");
            return ExitCode::from(2);
        }
    };
    recorder::self_test();
    clients::self_test();
    history::self_test();
    watch::self_test();
    println!(
        "chaos: {} s with seed {}; again: scripts/chaos --minutes {} --seed {} --witnesses {} --shared {}",
        options.length.as_secs(),
        options.seed,
        options.length.as_secs().div_ceil(60),
        options.seed,
        options.witnesses,
        u8::from(options.shared)
    );
    let failures = world::run(&options);
    if failures.is_empty() {
        println!("test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out");
        return ExitCode::SUCCESS;
    }
    for failure in &failures {
        println!("FAILED: {failure}");
    }
    println!("test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out");
    ExitCode::FAILURE
}
