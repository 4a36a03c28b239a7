//! Checks the unit, alerts, dashboard, chart and job in `deploy/`, and their docs, against the real binary.
#![expect(clippy::unwrap_used, reason = "tests")]

mod agent;
mod files;
mod journal;
mod operations;
mod promtool;
mod sandbox;
mod service;
mod unit;
