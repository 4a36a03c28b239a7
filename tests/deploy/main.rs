//! Checks the files in `deploy/` and their pages against the real program: the unit, alerts, dashboard, chart and job.
#![expect(clippy::unwrap_used, reason = "tests")]

mod agent;
mod files;
mod operations;
mod promtool;
mod service;
mod unit;
