//! Reads the log of a run, and resumes it on another agent if the current one is lost.

use std::io;
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::bodies::{ErrorCode, LogMarker};
use quorate_base::clock;

use super::transcript::Transcript;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::task::follow::OUTAGE_MAX;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Streams the log to `write`. An error from `write` is returned as the inner error.
pub(super) fn read(
    client: &Client,
    endpoint: Endpoint,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<io::Result<()>, ClientError> {
    if !client.can_fail_over() {
        return client.stream(endpoint, write);
    }
    let mut transcript = Transcript::default();
    let mut last_received = None;
    loop {
        let outcome = client.stream_events(endpoint.clone().with("offset", transcript.rewind()), |bytes| {
            let write_result = write(transcript.push(bytes).as_bytes());
            last_received = Some(clock::now().mono);
            write_result
        });
        let may_resume = last_received.is_some_and(|at| clock::now().mono < at + OUTAGE_MAX);
        match outcome {
            Ok(Err(error)) => return Ok(Err(error)),
            _ if transcript.is_complete => return Ok(Ok(())),
            // The agent ended the stream early: it is stopping, or has no leader.
            Ok(Ok(())) if may_resume => client.try_another_agent(),
            Ok(Ok(())) => return Ok(write(LogMarker::Truncated("the response is empty").to_string().as_bytes())),
            // A new leader may not know the run yet.
            Err(error) if may_resume && (error.is_transient() || error.has_code(ErrorCode::NotFound)) => {}
            Err(error) => return Err(error),
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}
