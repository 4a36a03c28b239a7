//! `quorate state-relay`: the process that a guardian starts for the runs of its dead agent (`run::state::relay`).

use std::io::{self, Read};
use std::process::ExitCode;
use std::sync::Arc;

use quorate_proto::codec;
use tokio_util::sync::CancellationToken;

use crate::api;
use crate::guardian::core_dumps;
use crate::run::state::RunCredentials;
use crate::run::state::relay::{RelaySettings, StateRelay, print_stderr};

/// Serves the runs until standard input is closed. Its first bytes are the length of the settings and the settings.
pub fn main() -> ExitCode {
    // The settings contain the keys of the cluster.
    if let Err(error) = core_dumps::forbid(None) {
        print_stderr(format_args!("cannot disable core dumps: {error}"));
    }
    let mut input = io::stdin().lock();
    let settings = match read_settings(&mut input) {
        Ok(settings) => settings,
        Err(error) => {
            print_stderr(format_args!(
                "{error} (this command is not for people: a guardian starts it for runs of its dead agent)"
            ));
            return ExitCode::from(2);
        }
    };
    let relay = Arc::new(StateRelay::new(&settings));
    let credentials = RunCredentials::restore(settings.agent, settings.credentials);
    if let Err(error) = api::serve_runs(settings.port, relay, credentials, CancellationToken::new()) {
        print_stderr(format_args!("runs of the dead agent cannot save their Terraform state: {error}"));
        return ExitCode::FAILURE;
    }
    // The guardian closes it when no run is left.
    drop(io::copy(&mut input, &mut io::sink()));
    ExitCode::SUCCESS
}

fn read_settings(input: &mut impl Read) -> io::Result<RelaySettings> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let mut bytes = Vec::new();
    input.take(u32::from_be_bytes(length).into()).read_to_end(&mut bytes)?;
    codec::decode_frame(&bytes).map_err(io::Error::other)
}
