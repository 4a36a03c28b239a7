//! Messages between agents: their ids, encoding and encryption.
//!
//! This crate does no I/O and reads no clock. `WIRE.md` beside it is the specification, complete enough for an
//! implementation in another language. `tests/vectors.rs` compares the encoding with recorded bytes.
//!
//! # Not here
//!
//! The meaning of the messages: the agent's module `cluster` defines it.

pub mod at_rest;
pub mod autopilot;
pub mod codec;
pub mod fuzzing;
mod hex;
pub mod identity;
pub mod ids;
pub mod message;
mod network;
pub mod noise;
pub mod renewal;
pub mod seal;

pub use hex::hex;
pub use identity::Identity;
pub use ids::{BlobHash, BootNonce, ClusterId, Epoch, Generation, Instance, MemberId, Seq, Stamp};
pub use network::network;

/// The derives of the encoding, for types that the agent adds on the control connection.
pub use bincode as bincode_derive;
