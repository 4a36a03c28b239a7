//! Failover of real agents: duration, tolerance and idle overhead.

use std::process::ExitCode;

use crate::failover_arguments::{Arguments, Part};
use crate::support::net;
use crate::support::report::{Report, load};
use crate::{curve, idle};

/// Measures and prints.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    if let Some(what) = net::missing_prerequisites() {
        eprintln!("scripts/bench/failover cannot create a network namespace for each agent: {what}");
        return ExitCode::from(2);
    }
    let mut arguments = Arguments { only: arguments.only.clone(), profile: arguments.profile.clone(), ..*arguments };
    if arguments.quick {
        arguments.rounds = 2;
        arguments.seconds = 15.0;
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    println!("{cores} cores, load average {} at the start; profile {}", load(), arguments.profile);
    let mut report = Report::default();
    for part in Part::ALL.into_iter().filter(|part| arguments.only.contains(part)) {
        match part {
            Part::Idle => idle::run(&arguments, &mut report),
            Part::Curve => curve::run(&arguments, &mut report),
        }
    }
    report.print();
    ExitCode::SUCCESS
}
