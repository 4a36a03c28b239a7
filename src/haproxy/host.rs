//! Everything that a call does to its machine.

pub(crate) mod check;
pub(crate) mod clock;
pub(crate) mod files;
pub(crate) mod loader;
pub(crate) mod master;
pub(crate) mod other_files;
pub(crate) mod readiness;
pub(crate) mod start;
pub(crate) mod store;
pub(crate) mod update;

pub(crate) fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}
