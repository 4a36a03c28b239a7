//! Carries out runs, here or on another member, and stores what they leave: logs, plans, events and traces.

pub(crate) mod delegation;
pub(crate) mod history;
pub mod logs;
pub mod plans;
pub(crate) mod runner;
pub(crate) mod traces;
