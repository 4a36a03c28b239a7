//! Translates the messages of cluster version 13 and below, which have some causes only in their wording.
//!
//! No other code reads a sentence that an agent sent. The phrases here are those of release 0.9.0, and stay as they are
//! when a message is reworded. Delete this module, its callers' fallbacks and the variants named `*Version13` once no
//! agent runs below version 14.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::cluster::collections::Collect as _;
use crate::cluster::no_leader::Clause;
use crate::cluster::version::{ClusterVersion, Feature};
use crate::definition::{CommandReport, Limit};
use crate::delegation::calls::{Call, RunEnd, WireOutcome};
use crate::state::{StateCall, StateRequest};
use crate::task::CancelReason;

const PREEMPTED: &str = "another run is due";

/// Returns a call as an agent at this cluster version can read it.
pub fn write_call<'a>(call: &'a Call, version: &ClusterVersion) -> Cow<'a, Call> {
    match call {
        _ if version.allows(Feature::TypedCauses) => Cow::Borrowed(call),
        Call::Cancel { run, reason, grace } => {
            let words = if *reason == CancelReason::Preempted { PREEMPTED } else { reason.message() };
            Cow::Owned(Call::CancelVersion13 { run: *run, cancelled_by: words.to_owned(), grace: *grace })
        }
        Call::Ended { from, run, attempt, end }
            if let WireOutcome::Failure(error)
            | WireOutcome::InitFailure(error)
            | WireOutcome::ConnectFailure(error) = &end.outcome =>
        {
            let end = RunEnd { outcome: WireOutcome::FailureVersion13(error.clone()), ..*end };
            Cow::Owned(Call::Ended { from: from.clone(), run: *run, attempt: *attempt, end })
        }
        Call::Ended { from, run, attempt, end } if let WireOutcome::UnreadyInstances(_, failed) = &end.outcome => {
            let outcome = WireOutcome::success(CommandReport { failed: failed.clone(), unready: None });
            Cow::Owned(Call::Ended {
                from: from.clone(),
                run: *run,
                attempt: *attempt,
                end: RunEnd { outcome, ..*end },
            })
        }
        _ => Cow::Borrowed(call),
    }
}

/// Returns a received call in its current form.
pub fn read_call(mut call: Call) -> Call {
    if let Call::CancelVersion13 { run, cancelled_by, grace } = call {
        let reason =
            if cancelled_by == PREEMPTED { CancelReason::Preempted } else { CancelReason::Requested(cancelled_by) };
        return Call::Cancel { run, reason, grace };
    }
    if let Call::Ended { end, .. } = &mut call
        && let WireOutcome::FailureVersion13(error) = &end.outcome
    {
        let kind = if error.contains("error tf-init for ") { WireOutcome::InitFailure } else { WireOutcome::Failure };
        end.outcome = kind(error.clone());
    }
    call
}

/// Returns a state call as an agent at this cluster version can read it.
pub fn write_state_call(call: StateCall, version: &ClusterVersion) -> StateCall {
    match call.request {
        StateRequest::Hold(hold, _) if !version.allows(Feature::TypedCauses) => {
            StateCall { request: StateRequest::HoldVersion13(hold), ..call }
        }
        _ => call,
    }
}

/// Returns a received state call in its current form.
pub fn read_state_call(call: StateCall) -> StateCall {
    let StateRequest::HoldVersion13(hold) = call.request else { return call };
    let hold = hold.with_push_status_from_text();
    let push_status = hold.push_status().cloned();
    StateCall { request: StateRequest::Hold(hold, push_status), ..call }
}

/// Whether an API error says that the agent is stopping.
pub fn is_stopping(message: &str) -> bool {
    message == "this agent is stopping; nothing was done"
}

/// Whether an API error says that the agent cannot write its required audit trail.
pub fn is_audit_rejection(message: &str) -> bool {
    message.starts_with("nothing was done: this agent must")
}

/// Splits the reason for having no leader.
pub fn reason_clauses(reason: &str) -> impl Iterator<Item = Clause> {
    reason.trim_start_matches("no quorum: ").split_terminator("; ").map(|text| {
        let members = text.strip_prefix("missing: ").or_else(|| Some(text.split_once(" no response from ")?.1));
        let name = |member: &str| member.split_once(" at ").map_or(member, |(id, _)| id).to_owned();
        Clause { text: text.to_owned(), absent: members.map_or_default(|list| list.split(", ").map(name).collect()) }
    })
}

/// Returns the limits that the errors of a member's checks point to, by check name.
pub fn limits(errors: &BTreeMap<String, String>) -> BTreeMap<String, Limit> {
    errors.iter().filter_map(|(check, error)| Some((check.clone(), limit(error)?))).collect_map()
}

/// Returns the limit that the error of a check or query points to.
pub fn limit(error: &str) -> Option<Limit> {
    let is_nomad = error.contains("Nomad at ");
    let is_closed = || Limit::of_connection_error(error).filter(|_| is_nomad || error.contains("Consul at "));
    match is_closed().or_else(|| Limit::of_output(error)) {
        Some(Limit::RequestRate) if is_nomad => Some(Limit::Connections),
        limit => limit.or(error.contains("Vault answered 429").then_some(Limit::RequestRate)),
    }
}

#[cfg(test)]
mod tests;
