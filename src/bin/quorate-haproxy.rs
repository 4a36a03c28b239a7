//! The program that updates HAProxy on a balancer. It has no code of the agent.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_haproxy::main()
}
