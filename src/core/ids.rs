//! Task names and run IDs.

mod resource;
mod task_name;

pub use quorate_cluster::RunId;
pub use resource::ResourceId;
pub use task_name::TaskName;
