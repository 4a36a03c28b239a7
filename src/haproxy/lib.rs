//! `quorate-haproxy` makes the service instances on standard input the servers of HAProxy backends.
//!
//! It saves the servers in a backend's file first, and then updates the running HAProxy through its master socket. A
//! restart or a reload therefore never loses a change.
//!
//! | module | job |
//! |---|---|
//! | `options` | the arguments, and the SSH command |
//! | `plan` | all decisions, as pure code |
//! | `host` | the clock, the files, the master socket and `haproxy -c` |
//! | `one_backend`, `all_backends` | the two kinds of call, which carry out the decisions |

mod all_backends;
mod error;
mod host;
mod one_backend;
mod options;
mod plan;

use std::io::{self, Read as _, Write as _};
use std::process::ExitCode;

use clap::Parser as _;

use self::error::Error;
use self::host::clock::Deadline;
use self::options::{Arguments, Options, Target};
use self::plan::input::Input;

/// What a call prints. It is printed last, so that a caller that stops reading neither holds the lock nor interrupts the
/// update.
#[derive(Debug, Default)]
struct Output {
    /// The changes and the reports, for standard output.
    lines: Vec<String>,
    warnings: Vec<String>,
}

/// Runs one call with the arguments and the standard streams of this process.
pub fn main() -> ExitCode {
    let mut output = Output::default();
    let result = call(Arguments::parse(), &mut output);
    let warnings = output.warnings.iter().map(|warning| format!("warning: {warning}\n"));
    let errors: String =
        warnings.chain(result.as_ref().err().map(|error| format!("quorate-haproxy: {error}\n"))).collect();
    let lines: String = output.lines.iter().flat_map(|line| [line, "\n"]).collect();
    let printed = io::stdout().write_all(lines.as_bytes()).and(io::stderr().write_all(errors.as_bytes()));
    if result.is_ok() && printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn call(arguments: Arguments, output: &mut Output) -> Result<(), String> {
    let deadline = Deadline::after(arguments.timeout);
    let ssh_command = std::env::var_os("SSH_ORIGINAL_COMMAND").unwrap_or_default();
    let options = Options::resolve(arguments, &ssh_command.to_string_lossy())?;
    // The input is read first, so that a caller that hangs does not hold the lock.
    let read = || {
        let mut bytes = Vec::new();
        io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = match deadline.wait_for(read) {
        Ok(bytes) => bytes.map_err(|error| format!("cannot read standard input: {error}"))?,
        Err(_) => return Err(Error::timeout(&options, "reading standard input. Check the caller and its connection")),
    };
    let mut input = Input::parse(&bytes)?;
    input.has_weights |= options.has_weights;
    match &options.target {
        Target::All => all_backends::call(&options, &input, deadline, output),
        Target::Backend(name) => one_backend::call(name, &options, &input, deadline, output),
    }
}
