//! Helpers for all benchmarks.

pub(crate) mod agent;
pub(crate) mod net;
pub(crate) mod process;
pub(crate) mod report;
pub(crate) mod run_starts;
pub(crate) mod site;
pub(crate) mod wait;
