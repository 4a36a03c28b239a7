//! Checks the files in `deploy/` and their pages against the real program: the unit, alerts, dashboard, chart and job.
#![expect(clippy::unwrap_used, reason = "tests")]
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

mod agent;
mod files;
mod operations;
#[path = "../polling/mod.rs"]
mod polling;
#[path = "../ports/mod.rs"]
mod ports;
mod promtool;
mod service;
mod unit;
