//! Reads plans that are awaiting approval from the replicated store.

pub use quorate_core::records::plans::{ApprovalDecision, PlanDetail, PlanRecord, PlanView};
use quorate_core::records::{APPROVAL, PLAN};
use quorate_peer::at_rest::UnreadableValue;
use quorate_peer::replica::Replica;

/// Returns a task's pending plan and its approval decision. A plan in an unknown format is treated as missing.
pub async fn read(
    replica: &Replica,
    task: &str,
) -> Result<Option<(PlanRecord, Option<ApprovalDecision>)>, UnreadableValue> {
    let record = replica.get(&PLAN.register.key(task)).await?.and_then(|value| PLAN.decode(&value));
    let Some(record) = record else { return Ok(None) };
    let decision = replica.get(&APPROVAL.register.key(task)).await?.and_then(|value| APPROVAL.decode(&value));
    Ok(Some((record, decision)))
}
