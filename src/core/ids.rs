//! The names of tasks and the ids of runs.

mod run_id;
mod task_name;

pub use run_id::RunId;
pub use task_name::TaskName;
