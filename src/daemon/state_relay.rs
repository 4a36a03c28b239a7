//! `quorate state-relay`: the process that a guardian starts for the runs of its dead or stopped agent
//! (`run::state::relay`).

use std::io::{self, Read};
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::journal::Priority;
use quorate_guardian::core_dumps;
use quorate_proto::codec;
use quorate_run::state::RunCredentials;
use quorate_run::state::relay::{RelaySettings, StateRelay, print_stderr};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio_util::sync::CancellationToken;

/// The agent is considered unresponsive if connections are pending for this many consecutive checks at this interval.
const UNRESPONSIVE_THRESHOLD: (u32, Duration) = (6, Duration::from_millis(50));

/// Serves the runs until standard input is closed. Standard input starts with the length-prefixed settings. Standard
/// output is the agent's listening socket.
pub fn main() -> ExitCode {
    // The settings contain the cluster's encryption keys.
    if let Err(error) = core_dumps::disable(None) {
        print_stderr(Priority::Warning, format_args!("cannot disable core dumps: {error}"));
    }
    let mut input = io::stdin().lock();
    let settings = match read_settings(&mut input) {
        Ok(settings) => settings,
        Err(error) => {
            print_stderr(
                Priority::Error,
                format_args!(
                    "{error} (this is an internal command: a guardian starts it for the runs of an agent that died)"
                ),
            );
            return ExitCode::from(2);
        }
    };
    std::thread::spawn(move || serve(settings));
    // The guardian closes it when no run is left.
    drop(io::copy(&mut input, &mut io::sink()));
    ExitCode::SUCCESS
}

fn serve(settings: RelaySettings) {
    let relay = Arc::new(StateRelay::new(&settings));
    let credentials = RunCredentials::restore(settings.agent, settings.credentials);
    let socket = io::stdout().as_fd().try_clone_to_owned().map(TcpListener::from);
    let result = match socket.ok().filter(|socket| socket.local_addr().is_ok()) {
        Some(socket) => {
            wait_until_agent_unresponsive(&socket);
            quorate_api::serve_runs_on(socket, relay, credentials, CancellationToken::new())
        }
        None => quorate_api::serve_runs(settings.port, relay, credentials, CancellationToken::new()),
    };
    if let Err(error) = result {
        print_stderr(
            Priority::Error,
            format_args!("runs cannot save their Terraform state without their agent: {error}"),
        );
    }
}

/// Waits until the agent stops accepting connections. An agent that only lost its lease still serves its runs. If both
/// served them, each would wait half the grace period for a leader, leaving Terraform no time to write its state to a
/// file.
fn wait_until_agent_unresponsive(socket: &TcpListener) {
    let mut checks = 0;
    while checks < UNRESPONSIVE_THRESHOLD.0 {
        std::thread::sleep(UNRESPONSIVE_THRESHOLD.1);
        let ready_count = poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        checks = if ready_count == Ok(1) { checks + 1 } else { 0 };
    }
}

fn read_settings(input: &mut impl Read) -> io::Result<RelaySettings> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let mut bytes = Vec::new();
    input.take(u32::from_be_bytes(length).into()).read_to_end(&mut bytes)?;
    codec::decode_frame(&bytes).map_err(io::Error::other)
}
