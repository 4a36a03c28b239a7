//! Membership alone on the simulated network: one test for each rule of its driver.

mod chaos;
mod faults;
mod joining;
mod leaving;
mod loss;
mod mutations;
mod names;
mod size;
mod world;
