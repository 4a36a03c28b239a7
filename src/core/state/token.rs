//! The fencing token of a run.

use std::fmt;

use quorate_proto::Epoch;
use quorate_proto::bincode_derive::{Decode, Encode};

use crate::ids::RunId;

/// The fencing token of a run. Tokens compare by epoch; two of one epoch are told apart by the run.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Token {
    /// The leadership that started it.
    pub epoch: Epoch,
    /// The id of the run.
    pub run: RunId,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}, {})", self.epoch, quorate_proto::hex(&self.run.into_bytes()[..4]))
    }
}
