//! Measures the speed and footprint of the real binary: `scripts/bench/failover` and `scripts/bench/kills`.
//!
//! The benchmarks have no assertions. The results depend on the machine and its load, so each JSON line includes the
//! load average, and figures that are compared come from the same run.
//!
//! The benchmarks start the release build with configuration files and use its API. Times come from `CLOCK_MONOTONIC`,
//! which all processes on a machine share. The benchmark records when it injects a fault, and the next leader's run
//! records its own start time ([`support::run_starts`]).
#![expect(clippy::print_stdout, reason = "tables are what a benchmark is for")]
#![expect(clippy::cast_precision_loss, reason = "counters far below 2^52")]
#![expect(clippy::unchecked_time_subtraction, reason = "later times of one clock minus earlier ones")]

use std::process::ExitCode;

use clap::{Parser, Subcommand};

mod curve;
mod failover;
mod failover_arguments;
mod idle;
mod kills;
mod support;

/// Measures the release build of quorate. Run it with scripts/bench/failover or scripts/bench/kills.
#[derive(Debug, Parser)]
#[command(name = "bench")]
struct Arguments {
    #[command(subcommand)]
    what: Benchmark,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    Failover(failover_arguments::Arguments),
    Kills(kills::Arguments),
}

fn main() -> ExitCode {
    // Cargo adds the argument `--bench`.
    let argv: Vec<String> = std::env::args().filter(|word| word != "--bench").collect();
    if argv.get(1).is_some_and(|word| word == "mark") {
        #[expect(clippy::disallowed_methods, reason = "this is the task; the agent tells it the epoch so")]
        let epoch = std::env::var("QUORATE_EPOCH").unwrap_or_default();
        return match support::run_starts::append(&argv[2..], &epoch) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("cannot record the run start: {error}");
                ExitCode::FAILURE
            }
        };
    }
    let arguments = Arguments::parse_from(argv);
    support::wait::install_signal_handlers();
    match arguments.what {
        Benchmark::Failover(arguments) => failover::run(&arguments),
        Benchmark::Kills(arguments) => kills::run(&arguments),
    }
}
