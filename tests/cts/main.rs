//! CTS's acceptance scenarios with the real binary, Consul and Terraform. `tests/cts/README.md` maps tests to
//! scenarios.
//!
//! Needs `terraform` or `tofu` on the PATH and Consul (`scripts/fetch-consul`; `CONSUL` overrides the binary). Without
//! them these tests fail, unless scripts/test skips them (tests/needs.txt). All traffic stays on loopback, and no
//! module downloads anything.
//!
//! To show that a change triggers no run, a test makes later changes that do, and counts the events in between.

#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

mod harness;

mod ability;
mod api;
mod catalog;
mod consul_backend;
mod default_consul;
mod encryption;
mod failover;
mod getting_started;
mod guards;
mod hidden_services;
mod incremental;
mod key_names;
mod kv;
mod limits;
mod manual;
mod moving;
mod needs;
mod one_state;
mod operations;
mod process;
mod providers;
mod proxy;
mod recovery;
mod registration;
mod retention;
mod rotation;
mod schedule;
mod secured;
mod services;
mod state;
mod sync;
mod unattended;
mod unreadable_secrets;
mod vault;
mod waiting;
