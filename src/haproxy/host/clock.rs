//! The time that a call has left.
#![expect(clippy::disallowed_methods, reason = "this module wraps the system clocks")]

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crate::error::Error;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// The end of a call with this `--timeout`. 0 means none.
    pub(crate) fn after(seconds: u32) -> Self {
        Self::within(Duration::from_secs(if seconds == 0 { u32::MAX } else { seconds }.into()))
    }

    pub(crate) fn within(duration: Duration) -> Self {
        Self(Instant::now() + duration)
    }

    /// Returns the time that is left, which is never zero.
    pub(crate) fn remaining(self) -> Result<Duration, Error> {
        // A socket takes less than a microsecond for no timeout at all.
        self.0.checked_duration_since(Instant::now()).filter(|left| left.as_micros() > 0).ok_or(Error::TimedOut)
    }

    pub(crate) fn has_passed(self) -> bool {
        self.remaining().is_err()
    }

    /// Returns the moment at which half of the remaining time is over.
    pub(crate) fn halfway(self) -> Self {
        Self::within(self.remaining().unwrap_or_default() / 2)
    }

    /// Returns this deadline, or an earlier one if more than `duration` is left.
    pub(crate) fn at_most(self, duration: Duration) -> Self {
        Self(self.0.min(Self::within(duration).0))
    }

    pub(crate) fn sleep(self, duration: Duration) -> Result<(), Error> {
        thread::sleep(duration.min(self.remaining()?));
        Ok(())
    }

    /// Waits for a system call that has no timeout of its own. At the deadline, its thread is left behind.
    pub(crate) fn wait_for<T: Send + 'static>(self, call: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let (sender, receiver) = mpsc::channel();
        let thread = thread::spawn(move || sender.send(call()).is_ok());
        let result = receiver.recv_timeout(self.remaining()?).or(Err(Error::TimedOut))?;
        drop(thread.join());
        Ok(result)
    }
}

pub(crate) fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
