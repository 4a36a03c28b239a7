//! Checks the provider aliases that a deployment adds, against the agents that may run the task.
//!
//! Without an alias's block, the leader would apply to the provider's default target. Any other member rejects the run
//! instead, which is how the leader learns that the block is missing there.

use crate::coordinator::state::State;
use crate::registry::{Providers, RegistryError, Submission};

/// Fails if the leader may run the task and is missing a new alias, or if the executors rejected the plan because of
/// one. `run_name` is the task, or the placeholder name of its speculative plan.
pub(in crate::coordinator) fn check(
    submission: &Submission,
    run_name: &str,
    state: &mut State,
) -> Result<(), RegistryError> {
    let (spec, tasks) = (&submission.spec, state.tasks.view());
    // A rollback restores a revision that may be older than the block.
    let blocks = &state.registry.local_config().machine().providers.blocks;
    for id in submission.new_unknown_aliases().filter(|id| !blocks.contains(*id)) {
        if tasks.may_run_locally(spec) {
            return Err(RegistryError::UndefinedAlias(spec.name.clone(), id.clone()));
        }
        let rejection = tasks.rejection_by_all(run_name, spec, state.time.moment().mono);
        if rejection.is_some_and(|reason| reason.contains(&Providers::missing_block_reason(id))) {
            // The task's current revision must not wait for the backoff.
            state.tasks.executors().forget_rejections(run_name);
            return Err(RegistryError::UndefinedExecutorAlias(spec.name.clone(), id.clone()));
        }
    }
    Ok(())
}
