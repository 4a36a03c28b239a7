//! Checks the unit, alerts, dashboard, chart and job in `deploy/`, and their docs, against the real binary.

mod agent;
mod files;
mod journal;
mod operations;
mod promtool;
mod sandbox;
mod service;
mod unit;
