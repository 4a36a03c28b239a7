//! Real agents on five hosts of their own, every fault that can be caused here, and a recorder outside the cluster.
//!
//! `scripts/chaos --minutes 30 --seed N` runs it for long; `cargo test --test chaos` for a short time. Each agent has a
//! network namespace and a data directory on a small file system of its own. Tasks of several kinds report to the
//! [`recorder`]. Clients change tasks all the time ([`clients`]), and an operator rotates the key of the traffic
//! ([`keys`]). Changes in a real Consul and requests make tasks run ([`workload`]), and the API must show what the recorder
//! has seen ([`history`]). At first there is one fault at a time, later several. At the end all faults are repaired and everything
//! must be well: no overlap, no acknowledged change lost, one leader for all, no process left.
//!
//! A [`deployer`] deploys, rolls back and renames a module during the faults. [`restores`] come last.
//!
//! Needs root, iproute2, nftables and, for clock jumps, libfaketime; Consul; terraform or tofu on the PATH.
#![expect(clippy::disallowed_methods, reason = "it measures on the real clocks and draws a seed when none is given")]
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
        Err(why) => {
            println!("{why}");
            return ExitCode::from(2);
        }
    };
    recorder::prove();
    clients::prove();
    history::prove();
    watch::prove();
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
