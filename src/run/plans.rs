//! Reads waiting plans from the registers.

use crate::peer::at_rest::Unreadable;
use crate::peer::replica::Replica;
pub use crate::records::plans::{Decision, PlanDetail, PlanView, Record};
use crate::records::{APPROVAL, PLAN};

/// The plan of a task with the decision about it. A plan in an unknown format counts as missing.
pub(crate) async fn read(replica: &Replica, task: &str) -> Result<Option<(Record, Option<Decision>)>, Unreadable> {
    let record = replica.get(&PLAN.register.key(task)).await?.and_then(|value| PLAN.decode(&value));
    let Some(record) = record else { return Ok(None) };
    let decision = replica.get(&APPROVAL.register.key(task)).await?.and_then(|value| APPROVAL.decode(&value));
    Ok(Some((record, decision)))
}
