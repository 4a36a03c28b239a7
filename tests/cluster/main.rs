//! End-to-end cluster tests: real agents are configured with files, queried over HTTP, killed, paused and partitioned.
//! The tests check what their tasks wrote to an external file.
//!
//! Two runs of one task must never write to that file concurrently. Runs append a line when they start, every few
//! milliseconds while they run, and when they finish. The line order is the order of effects, so overlaps and
//! decreasing epochs are detected without trusting any clock ([`test_support::resource`]).
//!
//! Each test has its own directory, ports (or network namespaces), key and agents. It waits for conditions, never for
//! time to pass, and a failure prints the end of each agent's log. Printed timings
//! (`cargo test --test cluster -- --nocapture`) are informational and not asserted.
//!
//! Needs bash, strace, terraform or tofu on the PATH and, for the partitions, root with iproute2 and nftables.
#![expect(clippy::disallowed_methods, reason = "tests measure on the real clocks")]
#![expect(clippy::print_stdout, reason = "times are printed for reading")]

mod actions;
mod addresses;
mod apply_faults;
mod approval;
mod auto_reload;
mod autopilot;
mod cancel;
mod cli_cut_off;
mod cli_failover;
mod contacts;
mod delegation;
mod deploy;
mod device;
mod disk;
mod drift;
mod failover;
mod formation;
mod health;
mod holds;
mod identity;
mod images;
mod interrupted;
mod late_success;
mod leftovers;
mod losses;
mod lost_resources;
mod manual;
mod module;
mod notify;
mod outages;
mod overwritten;
mod partition;
mod pause;
mod placement;
mod reload;
mod rename;
mod replication;
mod requests;
mod revisions;
mod rollout;
mod sick;
mod silent_servers;
mod snapshot;
mod standby;
mod state;
mod survival;
mod traces;
mod unknown_senders;
mod version;
mod voters;
mod witness;
