//! `-watch`: reprints a report whenever it changes, until interrupted.
//!
//! On a terminal, the screen is updated in place. Otherwise each change is appended, so that a pipe receives the
//! history. If the agent does not respond, the command prints the error and retries.

use std::time::Duration;

use super::client_error::ClientError;
use super::output::{Failure, print_stdout, print_with_control, stdout_is_terminal};

/// The retry interval while the agent is not responding.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Moves the cursor to the top left corner and clears the screen from there.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// A rendered report and the index for the next long poll.
pub(super) struct RenderedReport {
    pub(super) text: String,
    /// The report without relative times, used to detect changes.
    pub(super) key: String,
    pub(super) index: u64,
}

/// Calls `fetch` in a loop with the previous report's index. With `in_place`, redraws the screen on a terminal.
pub(super) fn watch(
    in_place: bool,
    mut fetch: impl FnMut(Option<u64>) -> Result<RenderedReport, ClientError>,
) -> Result<(), Failure> {
    let in_place = in_place && stdout_is_terminal();
    let mut index = None;
    let mut last_key = String::new();
    if in_place {
        print_with_control("\x1b[2J", "")?;
    }
    loop {
        let (text, key, should_pause) = match fetch(index) {
            Ok(report) => {
                index = Some(report.index);
                (report.text, report.key, false)
            }
            Err(error) => {
                index = None;
                (format!("{error}\ntrying again every second\n"), error.to_string(), true)
            }
        };
        // On a terminal, redraw even without changes to update relative times.
        if in_place {
            print_with_control(CLEAR_SCREEN, &text)?;
        } else if key != last_key {
            print_stdout(&text)?;
            last_key = key;
        }
        if should_pause {
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}
