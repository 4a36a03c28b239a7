//! The names of tasks and the ids of runs.

mod task_name;

pub use quorate_cluster::RunId;
pub use task_name::TaskName;
