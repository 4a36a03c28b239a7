//! The wire protocol between agents: IDs, messages, encoding and encryption.
//!
//! This crate does no I/O and reads no clock. Its `WIRE.md` is the specification, complete enough for an implementation
//! in another language. `tests/vectors.rs` checks the encoding against golden vectors.
//!
//! The agent's `cluster` module defines the semantics of the messages.

pub mod at_rest;
pub mod autopilot;
pub mod codec;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod hex;
pub mod identity;
pub mod ids;
pub mod message;
mod network;
pub mod noise;
pub mod renewal;
pub mod seal;

pub use hex::{from_hex, hex};
pub use identity::Identity;
pub use ids::{BlobHash, BootNonce, ClusterId, Epoch, Generation, Instance, MemberId, Seq, WriteVersion};
pub use network::network;

/// The encoding's derive macros, for additional types that the agent sends over the control connection.
pub use bincode as bincode_derive;
