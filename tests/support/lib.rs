//! Shared helpers for tests and benchmarks that use real processes. They treat the agent as a black box.
//!
//! [`Agent`] is one agent process, and [`ApiClient`] calls its API. Three types set up the agents' files:
//!
//! - [`Sandbox`]: a directory for standalone agents, one at a time.
//! - [`Site`]: a cluster whose tasks write to a [`resource`], which shows whether two runs ever overlapped.
//! - [`ApiSite`]: agents that share a configuration from the test, and are called with tokens.
//!
//! Every process is a [`Running`], so it is killed when its test finishes. [`server`] has the mock HTTP servers.
#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]
#![expect(missing_docs, reason = "only tests use these items; those whose name says everything have no comment")]

pub mod agent;
pub mod api_site;
pub mod bodies;
pub mod certificates;
pub mod client;
pub mod config;
pub mod consul;
pub mod files;
pub mod generated;
pub mod http;
pub mod net;
pub mod ports;
pub mod processes;
pub mod programs;
pub mod request;
pub mod resource;
pub mod running;
pub mod sandbox;
pub mod server;
pub mod site;
pub mod wait;

pub use agent::Agent;
pub use api_site::ApiSite;
pub use config::{Mode, SiteConfig, Task};
pub use consul::Consul;
pub use http::ApiClient;
pub use ports::free_port;
pub use programs::{binary, new_key, quorate, stderr, stdout};
pub use running::Running;
pub use sandbox::Sandbox;
pub use site::Site;
pub use wait::{eventually, poll, until, wait_for, within};
