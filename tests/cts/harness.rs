//! The parts of a scenario: a directory with modules, and an agent that reads a configuration of CTS.

mod agent;
mod modules;

pub(crate) use agent::{CtsAgent, CtsSandbox};

/// The directory of a package of conda-forge.
pub(crate) fn conda(package: &str) -> std::path::PathBuf {
    test_support::programs::fetch("conda", &[package])
}

/// A `task` block with a module of [`modules`]; `rest` is its condition and what else it has.
pub(crate) fn task(name: &str, module: &str, rest: &str) -> String {
    format!("task {{\n name = \"{name}\"\n module = \"./modules/{module}\"\n {rest}\n}}\n")
}
