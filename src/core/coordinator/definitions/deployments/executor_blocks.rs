//! Reports a provider block that the executors of a planned revision are missing.
//!
//! A member rejects a run whose block it does not have, which is how the leader learns that the block is missing there.

use crate::coordinator::state::State;
use crate::definition::TaskSpec;
use crate::registry::{Providers, RegistryError};

/// Fails if all executors rejected this definition because of a block. `run_name` is the task, or the placeholder name of its
/// speculative plan.
pub(in crate::coordinator) fn check(spec: &TaskSpec, run_name: &str, state: &mut State) -> Result<(), RegistryError> {
    let tasks = state.tasks.view();
    let Some(rejection) = tasks.rejection_by_all(run_name, spec, state.time.moment().mono) else { return Ok(()) };
    let is_cause =
        |id: &String| !tasks.may_run_locally(spec) && rejection.contains(&Providers::missing_block_reason(id));
    let Some(id) = state.registry.needed_blocks(spec).into_iter().find(is_cause) else { return Ok(()) };
    // The task's current revision must not wait for the backoff.
    state.tasks.executors().forget_rejections(run_name);
    Err(RegistryError::MissingExecutorBlock(spec.name.clone(), id))
}
