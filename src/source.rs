//! The inputs of tasks: the members of the cluster and data from Consul. Also reads secrets from Vault.

pub mod consul;
mod http;
pub mod members;
pub mod regexp;
pub mod vault;
