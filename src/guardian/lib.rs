//! The guardian: a small process that terminates each run when its lease expires.
//!
//! Every command and Terraform step is a child of the *guardian*, never of the agent. The agent starts the guardian
//! once ([`Guardian::start`]) and talks to it over a socket pair. The guardian (`quorate-guardian`, falling back to
//! `quorate guardian`; [`main`]) starts the requested runs, forwards their output, and terminates them on its own when
//! the lease expires. The agent cannot guarantee that, because it may be suspended, hung or killed
//! (docs/internals/protocol.md, "Runs and fencing").
//!
//! # When a run is stopped
//!
//! | event | detected by | [`ExitCause`] |
//! |---|---|---|
//! | the agent requests it | [`Guardian::stop`], [`Guardian::stop_all`] | `Stop` |
//! | lease expired: agent suspended, hung or partitioned | `CLOCK_BOOTTIME` or `CLOCK_MONOTONIC_RAW` | `Deadline` |
//! | the agent died | the socket closes, or the agent's pidfd fires | `AgentGone` |
//!
//! # How a run is stopped
//!
//! 1. The run's process group gets a single SIGINT, as from a terminal (Terraform treats a second one as "abort").
//!    Other groups get none, because a wrapper that moved its child to a new group forwards the signal itself.
//! 2. Once that group is empty, the run's other processes get SIGTERM and half a second to exit.
//! 3. After the grace period, or that half second, every process gets SIGKILL repeatedly until none remains.
//!
//! If the main process exits on its own, the run goes straight to step 2, which then includes its own group. A run is
//! only reported as exited once its whole process tree is gone.
//!
//! # Which processes belong to a run
//!
//! The guardian is a child subreaper, so every process that a run forks remains its descendant. Where possible, each
//! run has a cgroup (v2). No process can leave it by forking, and `cgroup.kill` kills them all atomically. Without a
//! cgroup, `tree` attributes a process to a run by its parent, by earlier scans, and by `QUORATE_RUN_ID` in its
//! environment. An unattributed process is treated as part of *every* run and is killed with the first run that exits.
//!
//! # The guardian process
//!
//! The guardian has its own session, so it receives neither ^C from the agent's terminal nor signals sent to the
//! agent's process group, and runs have no terminal to prompt on. It installs a no-op handler for SIGINT, SIGTERM,
//! SIGHUP and SIGQUIT. Runs would inherit ignored or masked signals, whereas handlers are reset (even if the agent was
//! started with SIGINT ignored, as shells do for background jobs).
//!
//! Only SIGKILL terminates the guardian early. The agent then gets [`GuardianEvent::Lost`]. The agent is also a
//! subreaper, so it inherits the runs, and [`Guardian::sweep_orphans`] kills them. By then the kernel has sent SIGINT
//! to each run's main process. If the agent dies too, the [`reaper`] kills the runs immediately, and the next agent
//! checks again ([`kill_leftovers`]).
//!
//! A guardian that is itself suspended (SIGSTOP) or starved cannot terminate runs in time. Epochs and fencing protect
//! against that.
//!
//! Run semantics, retries and timeouts are handled by `task`, and the journal by `journal`. The contents of [`OnDeath`]
//! are opaque to the guardian.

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
pub use leftovers::kill_leftovers;
pub use message::{
    Datagram, Exit, ExitCause, LaunchOptions, OnDeath, OnSuccess, ResourceLimits, RunKey, SpawnRejection, Stream,
    TerminatedProcess, User,
};
pub use server::main;
pub use spawn_request::Spawn;
