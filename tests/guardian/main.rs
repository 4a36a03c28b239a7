//! The guardian with real processes: runs that succeed, runs that ignore signals, and agents that die.

mod agents;
mod runs;
mod slow_start;
mod stops;
mod support;
