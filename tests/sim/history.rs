//! Histories of client requests and responses, and whether they are linearizable.
//!
//! There is one history per object. An operation takes effect at one moment between its call and its response. Without
//! a response, it may take effect at any later moment, or never. [`check`] searches for such an order, and [`object`]
//! defines each operation's effect.

mod check;
pub(crate) mod object;
#[cfg(test)]
mod tests;

pub(crate) use check::{LONGEST, check};
pub(crate) use object::{Answer, Object, Op};

/// One operation as its client saw it. Times are in microseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) op: Op,
    pub(crate) requested_at: u64,
    /// The response and its time, or `None` if the outcome is unknown.
    pub(crate) response: Option<(u64, Answer)>,
}
