//! A cluster of real agents for tests and benchmarks: [`Site`] is the cluster, [`Agent`] one of its processes.
//!
//! Other test programs include it by its path, together with `tests/polling`.

pub(crate) mod agent;
#[path = "../../client/mod.rs"]
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod http;
pub(crate) mod net;
#[path = "../../ports/mod.rs"]
pub(crate) mod ports;
pub(crate) mod processes;
pub(crate) mod resource;
pub(crate) mod site;
pub(crate) mod wait;

pub(crate) use config::{Mode, Shape, Task};
pub(crate) use resource::now;
pub(crate) use site::{Site, new_key};
pub(crate) use wait::{eventually, within};
