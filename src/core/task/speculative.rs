//! Placeholder task names for speculative plans.
//!
//! A speculative plan shows what a deployment would do, and is never applied. It runs alongside its task, as a
//! placeholder task with a name such as `web@plan-1`. The journal, delegation, targets and the guardian identify a run
//! by that name, so their rules also apply to such a plan, and it never counts as the task's one run. It uses the
//! task's inputs, revision and Terraform state.

use super::TaskName;

/// Separates the task name from the plan number. No task name contains it.
const SEPARATOR: &str = "@plan-";
/// The maximum number of concurrent speculative plans per task.
const CONCURRENT_PLANS_MAX: u8 = 4;

/// Returns the placeholder task names for a task's speculative plans, such as `web@plan-1`.
pub fn speculative_names(task: &str) -> impl Iterator<Item = TaskName> {
    (1..=CONCURRENT_PLANS_MAX).map(move |number| format!("{task}{SEPARATOR}{number}").into())
}

/// Whether this is a speculative plan's placeholder task name.
pub fn is_speculative_name(name: &str) -> bool {
    name.contains(SEPARATOR)
}

/// Returns the task name without any speculative plan suffix such as `@plan-1`.
pub fn base_task_name(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(task, _)| task)
}
