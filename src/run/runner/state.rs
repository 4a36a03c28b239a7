//! A run's Terraform state: finding it, migrating it to its backend, locking it and saving it.

pub(super) mod access;
mod cts_key;
mod findings;
pub(super) mod location;
pub(super) mod lock;
pub(super) mod lost;
pub(super) mod migration;
mod presence;
pub(super) mod push;
pub(super) mod record;
pub(super) mod rename;
pub(super) mod search;
pub(super) mod unsaved;
