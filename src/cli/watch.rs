//! `-watch`: prints a report again each time it changes, until interrupted.
//!
//! On a terminal it updates the screen in place. Elsewhere it appends each change, so that a pipe gets the history. If
//! the agent does not answer, it says so and keeps trying.

use std::time::Duration;

use super::client_error::ClientError;
use super::output::{Failure, on_terminal, print_stdout};

/// Pause between requests while the agent does not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Moves the cursor to the top left corner and clears the screen from there.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// A report, and the index with which the next request waits for a change.
pub(super) struct RenderedReport {
    pub(super) text: String,
    /// The report without ages, which change all the time. If the key is the same, nothing has changed.
    pub(super) key: String,
    pub(super) index: u64,
}

/// Calls `fetch` for ever with the index of the last report, if there is one. `in_place`: for people on a terminal.
pub(super) fn watch(
    in_place: bool,
    mut fetch: impl FnMut(Option<u64>) -> Result<RenderedReport, ClientError>,
) -> Result<(), Failure> {
    let in_place = in_place && on_terminal();
    let mut index = None;
    let mut last = String::new();
    if in_place {
        print_stdout("\x1b[2J")?;
    }
    loop {
        let (text, key, pause) = match fetch(index) {
            Ok(shown) => {
                index = Some(shown.index);
                (shown.text, shown.key, false)
            }
            Err(error) => {
                index = None;
                (format!("{error}\ntrying again every second\n"), error.to_string(), true)
            }
        };
        // On a terminal, print it even without changes, because the ages in it grow.
        if in_place {
            print_stdout(&format!("{CLEAR_SCREEN}{text}"))?;
        } else if key != last {
            print_stdout(&text)?;
            last = key;
        }
        if pause {
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}
