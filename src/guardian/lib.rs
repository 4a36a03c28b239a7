//! The guardian: a small process that ends each run when its authority ends.
//!
//! Every command and every Terraform step is a child of the *guardian*, never of the agent. The agent starts the
//! guardian once ([`Guardian::start`]) and talks to it over a socket pair. The guardian (`quorate-guardian`, or else
//! `quorate guardian`; [`main`]) starts the runs that the agent requests, passes their output on, and ends them by
//! itself when the authority ends. The agent cannot do that: a process that is stopped, hung or killed ends nothing
//! (docs/protocol.md, "Runs and fencing").
//!
//! # When a run is stopped
//!
//! | what happened | how the guardian knows | [`Cause`] |
//! |---|---|---|
//! | the agent asks | [`Guardian::stop`], [`Guardian::stop_all`] | `Stop` |
//! | lease not extended: agent stopped, hung, cut off | ended on `CLOCK_BOOTTIME` or `CLOCK_MONOTONIC_RAW` | `Deadline` |
//! | the agent died | the socket is closed, or the agent's pidfd fires | `AgentGone` |
//!
//! # How a run is stopped
//!
//! 1. SIGINT once to the process group of the run, as a terminal would send it (Terraform takes a second one as
//!    "abort"). Other groups get none: a wrapper that moved its child to a group of its own passes the signal on
//!    itself.
//! 2. When that group is empty, the run's other processes get SIGTERM and half a second.
//! 3. After the grace, or that half second: SIGKILL to everything, again and again until nothing is left.
//!
//! A run whose main process ends by itself goes to step 2 at once, its own group included. A run is reported as exited
//! when its whole tree is gone, not before.
//!
//! # Which processes belong to a run
//!
//! The guardian is a child subreaper, so every process that a run forks remains a descendant of the guardian. Where
//! possible, each run has a cgroup (v2). No process leaves it by forking, and `cgroup.kill` kills all of them at once.
//! Without a cgroup, `tree` finds the run of a process by its parent, by earlier checks, and by `QUORATE_RUN_ID` in its
//! environment. A process whose run is not found counts as part of *every* run and is killed with the first that ends.
//!
//! # The guardian itself
//!
//! It has its own session. So it gets no ^C from the agent's terminal and no signals to the agent's group, and runs
//! have no terminal to ask questions on. It replaces SIGINT, SIGTERM, SIGHUP and SIGQUIT by a handler that does
//! nothing. Runs would inherit ignored or masked signals, but handlers are reset for them (also when the agent itself
//! was started with SIGINT ignored, as shells do for background jobs).
//!
//! Only SIGKILL ends it early. Then the agent gets [`GuardianEvent::Lost`]. It is a subreaper too, so it inherits the runs,
//! and [`Guardian::sweep_orphans`] kills them. The kernel has interrupted the first process of each run by then. If the
//! agent dies too, the [`reaper`] kills the runs at once, and the next agent checks that again ([`end_leftovers`]).
//!
//! # Not here
//!
//! The meaning of a run, its retries and its time limit (`task`). The journal (`journal`). The contents of [`OnDeath`]:
//! the guardian sends those bytes without reading them. A guardian that is itself stopped (SIGSTOP) or starved does not
//! end runs in time; the epoch and fencing protect against that.

mod cgroup;
mod client;
pub mod core_dumps;
mod environment;
mod frames;
mod launch;
mod leftovers;
mod limits;
mod message;
mod orphans;
mod program;
pub mod reaper;
mod server;
mod signals;
mod spawn_request;
mod stderr;
pub mod successes;
mod tree;

pub use client::{Containment, Guardian, GuardianError, GuardianEvent};
pub use environment::{RUN_ID, run_env};
pub use leftovers::end_leftovers;
pub use message::{Bounds, Cause, Datagram, Exit, Launch, OnDeath, OnSuccess, Refusal, RunKey, Stream, User};
pub use server::main;
pub use spawn_request::Spawn;
