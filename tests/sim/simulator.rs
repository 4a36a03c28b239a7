//! Simulates the pure core in virtual time, on a network with loss, delay, duplication and partitions.
//!
//! The simulator never waits or reads a clock, so a run is a function of its seed. A failing leadership seed prints the
//! command that replays it (`scripts/sim --seed N ...`).

#![expect(clippy::print_stdout, reason = "counts, seeds and traces are for the person who runs it")]

mod agent;
mod cluster;
mod event_queue;
mod gossip;
mod history;
mod leadership;
mod many_keys;
mod net;
mod recorded;
mod seeds;
mod selection;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
