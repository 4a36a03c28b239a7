//! The texts about the witness in Consul: in `status`, as an alarm, and as the reason why nobody leads.

use quorate_proto::MemberId;

use super::state::may_take;
use super::{REQUEST_TIMEOUT_GRANTS, Tiebreaker};
use crate::Now;
use crate::leadership::election::{Election, Role};
use crate::leadership::node::Node;
use crate::tiebreaker::Found;
use crate::view::TiebreakerView;

/// Key of the alarm.
const ALARM: &str = "tiebreaker";

/// Tells the operator how the agents repair a register that does not count, and what to check if they fail.
const RECOVERY_HINT: &str = "a leader that both agents elect creates it again; if this continues, check that both \
                    agents use the same key in the same Consul";

/// The contents of the register, as far as this agent knows.
pub(crate) fn view(node: &Node, election: &Election) -> Option<TiebreakerView> {
    let Tiebreaker { configured, known, failed, .. } = &election.tiebreaker;
    let names: Vec<MemberId> = match known.as_ref().map(|known| &known.found) {
        Some(Found::Record(record)) => record.members.iter().map(|voter| voter.id.clone()).collect(),
        Some(Found::Nothing | Found::Unreadable(_)) | None => Vec::new(),
    };
    let last_error = failed.as_ref().map(|failed| failed.why.clone());
    let leader_needs_me = election.tiebreaker.leader_needs_me(node, election);
    configured.then_some(TiebreakerView { names, alone: node.is_alone, leader_needs_me, last_error })
}

/// The reason why this agent cannot lead without the other one.
pub(crate) fn explain(node: &Node, tiebreaker: &Tiebreaker) -> String {
    let Tiebreaker { configured, known, failed, .. } = tiebreaker;
    if !configured {
        return String::new();
    }
    if let Some(failed) = failed {
        return format!("; the witness in Consul does not answer: {}", failed.why);
    }
    match known.as_ref().map(|known| &known.found) {
        _ if !node.is_tiebreaker_in_use() => "; the witness in Consul does not count yet".to_owned(),
        None => "; the witness in Consul is asked".to_owned(),
        Some(Found::Record(record)) if !may_take(node, &Found::Record(record.clone())) => {
            let names: Vec<&str> = record.members.iter().map(|voter| voter.id.as_str()).collect();
            format!("; the witness in Consul names {}, which may have newer data than this agent", names.join(", "))
        }
        Some(Found::Record(_)) => "; the witness in Consul is asked for its vote".to_owned(),
        Some(Found::Nothing) => "; the witness in Consul is missing".to_owned(),
        Some(Found::Unreadable(why)) => format!("; the witness in Consul cannot be read: {why}"),
    }
}

/// Raises an alarm while the register would not let one agent continue after the loss of the other.
pub(crate) fn report(node: &mut Node, tiebreaker: &mut Tiebreaker, now: Now) {
    let wrong = match (&tiebreaker.failed, tiebreaker.known.as_ref().map(|known| &known.found)) {
        (Some(failed), _) => Some(format!("does not answer ({})", failed.why)),
        (None, Some(Found::Unreadable(why))) => {
            Some(format!("holds something else ({why}): name another path, or delete it"))
        }
        (None, Some(Found::Record(record))) if Some(record.cluster) != node.acceptor.durable.cluster => {
            Some(format!("belongs to the cluster {}: name another path, or delete it", record.cluster))
        }
        (None, Some(Found::Nothing)) if node.is_tiebreaker_in_use() => Some(format!("is missing: {RECOVERY_HINT}")),
        (None, Some(Found::Record(record)))
            if node.acceptor.tiebreaker_generation().is_some_and(|ours| ours != record.generation) =>
        {
            Some(format!("is out of date: {RECOVERY_HINT}"))
        }
        (None, Some(Found::Nothing | Found::Record(_)) | None) => None,
    };
    let Some(wrong) = wrong else {
        tiebreaker.odd_since = None;
        return node.outputs.clear_alarm(ALARM);
    };
    // Short problems are not reported: the leader may be about to write the register.
    let since = *tiebreaker.odd_since.get_or_insert(now.mono);
    if now.mono >= since + node.timing.grant * REQUEST_TIMEOUT_GRANTS {
        let text = format!("the witness in Consul {wrong}; until then the loss of one agent stops all tasks");
        node.outputs.alarm(ALARM, text);
    }
}

/// The other agent uses the register, but this one is not configured for it.
pub(crate) fn report_missing_block(node: &mut Node, election: &Election) {
    let follows = matches!(election.role, Role::Follower) && election.leader.id.is_some() && node.is_voter();
    if !node.is_tiebreaker_in_use() {
        node.outputs.clear_alarm(ALARM);
    } else if follows {
        let text = "the other agent has a witness in Consul and this one has none: this one cannot lead without \
                        the other agent; give both the same block `witness`";
        node.outputs.alarm(ALARM, text.to_owned());
    }
}
