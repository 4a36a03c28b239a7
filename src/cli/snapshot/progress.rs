//! A progress bar, shown if standard error is a terminal.

use std::io::{IsTerminal, Write};

use crate::cli::state::format_size;

const WIDTH: u64 = 30;
/// The minimum transfer size for showing a progress bar.
const TOTAL_MIN: u64 = 1 << 20;

/// A progress bar for the transfer of a snapshot. It is erased when it is dropped.
#[derive(Debug)]
pub(super) struct Progress {
    label: &'static str,
    bytes_done: u64,
    /// The percentage on the screen.
    shown_percent: Option<u64>,
    is_terminal: bool,
}

impl Progress {
    pub(super) fn new(label: &'static str) -> Self {
        Self { label, bytes_done: 0, shown_percent: None, is_terminal: std::io::stderr().is_terminal() }
    }

    /// Advances the bar by `bytes`. `total` is the full size, once known.
    pub(super) fn advance(&mut self, bytes: usize, total: Option<u64>) {
        self.bytes_done += bytes as u64;
        let Some(total) = total.filter(|total| self.is_terminal && *total >= TOTAL_MIN) else { return };
        let percent = (self.bytes_done * 100 / total).min(100);
        if self.shown_percent.replace(percent) != Some(percent) {
            let bar: String = (0..WIDTH).map(|column| if column < percent * WIDTH / 100 { '#' } else { '.' }).collect();
            drop(write!(std::io::stderr(), "\r{:<9} [{bar}] {percent:>3}% of {}", self.label, format_size(total)));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown_percent.is_some() {
            drop(write!(std::io::stderr(), "\r{:70}\r", ""));
        }
    }
}
