//! Task definitions and input data types, shared by `rollout` and the scheduler in `task`.

pub mod address;
mod command_report;
pub mod consul_query;
pub mod cron;
mod data;
mod drift;
pub mod duration;
mod file_template;
pub(crate) mod fingerprint;
mod inherited;
mod limit;
mod pod;
pub mod provider_addresses;
mod query;
mod query_result;
pub(crate) mod retry_later;
pub mod review;
mod rollout;
pub mod run_data;
pub mod run_on;
mod run_options;
pub mod spec;
pub(crate) mod ssh;

pub use command_report::{CommandReport, FailedServices, ReportedReasons, UnreadyInstances};
pub use cron::{Cron, CronError};
pub use data::{Attribute, Data, Instance, Presence, ResponseInfo};
pub use file_template::{FileTemplate, SharedDestination, UnboundTemplates};
pub use fingerprint::{Fingerprint, MODULE_HASH_LEN};
pub use limit::Limit;
pub use pod::{PodEndpoint, PodEndpoints};
pub use query::{InventoryQuery, Query, QueryFault, Selector, Site, SourceId};
pub use query_result::hashed_name;
pub(crate) use query_result::{QueryResult, common_ends};
pub use rollout::Rollout;
pub use spec::TaskSpec;
