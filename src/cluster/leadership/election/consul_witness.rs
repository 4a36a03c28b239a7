//! The Consul witness (`witness "consul"`): an external register that records which of two agents may decide without
//! the other.
//!
//! A majority of two voters is both of them. The register lists the voters that have every acknowledged write. A listed
//! voter may *take* the register, that is, change it to list only itself. That voter is then a majority by itself
//! (*alone*), until the other voter has caught up and the register lists both again. This is Vertical Paxos with the
//! register as its configuration master: the register has no data and no lease.
//!
//! # Rules
//!
//! - K1 Every change is a check-and-set on the index of an earlier read. If its outcome is unknown, the register is
//!   read again.
//! - K2 A voter takes the register only if it would promise itself an epoch (R1, R12), or if it is the leader. It
//!   relies only on its own clock. The register never overrides a lease that still forbids a promise.
//! - K3 Only a voter that the register lists, with its data directory, may take it.
//! - K4 [`Node::is_solo`] is set only by a successful check-and-set of the same process, and is never persisted. It is
//!   cleared before the register lists both voters again, and whenever this agent responds to another leader or
//!   claimant. Any in-flight change is then void.
//! - K5 The leader lists both voters once decisions require both again, and the other voter has every register and has
//!   acknowledged a renewal sent after the read whose index the change uses.
//! - K6 If the other voter is silent for half the leader's window, the leader takes the register before the window
//!   ends.
//! - K7 The register is in effect only while a cluster register ([`CONSUL_WITNESS_KEY`]) enables it and records since when.
//!   Without that key, or with a different generation in Consul, no voter decides alone. While the key exists, there
//!   are at most two voters, and only a leader that is alone changes them. Otherwise, a voter set and a lone voter
//!   could decide concurrently (I10).
//! - K8 A record is recreated only for a generation that the same leader committed for it. If two agents use different
//!   registers, because of a wrong path or two datacenters, they therefore never both find a valid one.
//!
//! # Why this is safe
//!
//! While a voter is alone, the register lists only that voter. Only that voter, or a leader elected by both, can change
//! this. In the second case, the voter responded to that leader after the read (K5), so it is no longer alone (K4); and
//! if it has taken the register since, the index differs. So at most one voter is alone. Everything that it
//! acknowledges alone is on another voter's disk before the register lists that voter. A leader elected by both needs
//! both disks. I1 to I5 therefore hold at any clock rate. For I6, a window won with the other voter's grant ends with
//! that grant (R13), before the other voter promises itself anything (K2). A window extended alone is covered by the
//! other voter's grant before the register lists both.
//!
//! # Limitations
//!
//! The driver reads and writes the register. Clusters with more than two voters need no register. A rollback of the
//! register, for example by restoring a Consul snapshot, is not tolerated.

mod state;
pub(crate) mod status;

use quorate_proto::codec;
use quorate_proto::message::{Put, Value, Voters};

pub(crate) use self::state::ConsulWitness;
use self::state::{Failure, LastRead, PendingRequest, Purpose};
use super::{Election, Role};
use crate::Now;
use crate::consul_witness::WitnessContents;
use crate::consul_witness::WitnessResponse;
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::registers::CONSUL_WITNESS_KEY;
use crate::leadership::{Output, Rule};
use crate::output::Event;
use crate::settings::LeadershipMode;

/// The request timeout, in lease durations.
const REQUEST_TIMEOUT_LEASES: u32 = 2;

/// The idle read interval, in lease durations. These reads reveal Consul problems before the witness is needed.
const REFRESH_INTERVAL_LEASES: u32 = 16;

/// Handles the response to request `id`. Returns whether the request was still pending.
pub(crate) fn handle_response(
    node: &mut Node,
    election: &mut Election,
    id: u64,
    response: WitnessResponse,
    now: Now,
) -> bool {
    let Some(PendingRequest { purpose, .. }) =
        election.consul_witness.pending_request.take_if(|pending| pending.id == id)
    else {
        return false;
    };
    match response {
        WitnessResponse::Read { index, contents } => {
            election.consul_witness.last_failure = None;
            verify_solo_quorum(node, election, &contents);
            election.consul_witness.last_read =
                Some(LastRead { index, contents, read_at: now.mono, round: node.outputs.last_round });
        }
        WitnessResponse::Swapped(succeeded) => {
            election.consul_witness.last_failure = None;
            election.consul_witness.invalidate_read();
            match purpose {
                Purpose::ListSelf if succeeded => enter_solo_quorum(node, election, now),
                Purpose::ListSelf => {
                    // One conflict is normal. Repeated conflicts suggest that reads come from a stale cache.
                    let previous_conflict = election.consul_witness.last_conflict_at.replace(now.mono);
                    if previous_conflict.is_some_and(|at| now.mono < at + node.timing.renew * 2) {
                        handle_request_failure(node, election, purpose, "it returns stale reads".to_owned(), now);
                    }
                }
                // Only the leader lists voters, so there is no reason to retry immediately.
                Purpose::ListAllVoters if !succeeded => {
                    handle_request_failure(node, election, purpose, "it was modified concurrently".to_owned(), now);
                }
                Purpose::Read | Purpose::ListAllVoters => {}
            }
        }
        WitnessResponse::Failed(reason) => handle_request_failure(node, election, purpose, reason, now),
    }
    status::update_alarm(node, &mut election.consul_witness, now);
    true
}

fn handle_request_failure(node: &mut Node, election: &mut Election, purpose: Purpose, reason: String, now: Now) {
    if purpose != Purpose::Read {
        election.consul_witness.invalidate_read(); // The change may have been made (K1).
    }
    if purpose == Purpose::ListSelf && !node.enforces(Rule::OutcomeIsKnown) {
        enter_solo_quorum(node, election, now);
    }
    election.consul_witness.last_failure = Some(Failure { failed_at: now.mono, reason });
}

/// Performs all work that is due after an input or a timeout.
pub(crate) fn advance(node: &mut Node, election: &mut Election, now: Now) {
    if node.voting.mode != LeadershipMode::Quorum || !node.is_formed() {
        return;
    }
    replicate_witness_setting(node, election, now);
    if !election.consul_witness.configured {
        return status::report_missing_block(node, election);
    }
    restore_pair_quorum(node, election, now);
    if let Some(PendingRequest { purpose, .. }) =
        election.consul_witness.pending_request.take_if(|pending| now.mono >= pending.deadline)
    {
        handle_request_failure(node, election, purpose, "the request timed out".to_owned(), now);
        status::update_alarm(node, &mut election.consul_witness, now);
    }
    let next_request = election.consul_witness.next_request(node, election, now);
    // An in-flight read must not delay a leader whose lease is about to expire.
    let preempts_read = matches!(next_request, Some((Purpose::ListSelf, _)));
    if election
        .consul_witness
        .pending_request
        .as_ref()
        .is_some_and(|pending| pending.purpose != Purpose::Read || !preempts_read)
    {
        return;
    }
    let Some((purpose, request)) = next_request else { return };
    let id = election.consul_witness.next_id;
    election.consul_witness.next_id += 1;
    election.consul_witness.pending_request =
        Some(PendingRequest { id, purpose, deadline: now.mono + node.timing.grant * REQUEST_TIMEOUT_LEASES });
    node.outputs.push(Output::QueryWitness { id, request });
}

/// As the leader, records whether the witness is in effect and since when, so that both voters agree on it (K7).
fn replicate_witness_setting(node: &mut Node, election: &mut Election, now: Now) {
    let Role::Leading(leader_state) = &election.role else { return };
    let is_in_use = node.uses_consul_witness();
    let should_enable = election.consul_witness.configured && node.voters().len() <= 2;
    let is_unchanged = should_enable == is_in_use && !(should_enable && election.consul_witness.needs_generation(node));
    if !leader_state.writes().has_committed_all() || node.is_solo || is_unchanged {
        return;
    }
    let write_version = leader_state.writes().next_version();
    let Ok(encoded_generation) = codec::encode(&write_version) else { return };
    election.consul_witness.unused_generation = should_enable.then_some(write_version);
    let value = should_enable.then_some(Value::from(encoded_generation));
    let put = Put { key: CONSUL_WITNESS_KEY.to_owned(), value };
    election.with_leader_state(node, now, |leader_state, node, _| leader_state.write(node, vec![put], None, now));
}

/// Restores the two-voter quorum once the other voter has nearly caught up, so that commits do not stall (K4, K5).
fn restore_pair_quorum(node: &mut Node, election: &mut Election, now: Now) {
    let Role::Leading(leader_state) = &mut election.role else { return };
    if !node.is_solo || !leader_state.writes().has_committed_all() {
        return;
    }
    let voters = Voters(node.voters().to_vec());
    let Some(other_voter) = voters.0.iter().find(|voter| voter.id != node.me.id) else { return };
    // Allow a small lag, because the other voter never fully catches up under load. Later commits wait for it.
    let is_ready = leader_state.is_nearly_caught_up(node, other_voter, now)
        && leader_state.voter_selection(node, &election.succession).desired_pair(now).is_none();
    let pair_quorum = Quorum::majority(&voters);
    if leader_state.prepare_quorum_change(node, is_ready.then_some(&pair_quorum), now)
        && node.enforces(Rule::ExitSoloMode)
    {
        leader_state.set_quorum(pair_quorum);
        node.is_solo = false;
        node.outputs.event(Event::SoloModeExited { peer: other_voter.id.clone() });
    }
}

/// Switches to a quorum of one, after this agent has changed the Consul witness key to list only itself.
fn enter_solo_quorum(node: &mut Node, election: &mut Election, now: Now) {
    node.is_solo = true;
    node.outputs.event(Event::SoloModeEntered);
    if !node.enforces(Rule::SoloWaitsForLease) {
        node.acceptor.clear_lease();
    }
    election.with_leader_state(node, now, |leader_state, node, _| leader_state.enter_solo_quorum(node, now));
    match &mut election.role {
        Role::Leading(_) => {}
        Role::PreClaiming(_) => election.claim_if_pregranted(node, now),
        Role::Claiming(claiming) => {
            // According to the witness, this agent has every acknowledged write (K3). The data from the other agent may
            // be incomplete.
            claiming.switch_to_solo(node);
            election.check_won(node, now);
        }
        Role::Follower => election.succession.cancel_backoff(now),
    }
}

/// Returns to the two-voter quorum if the Consul witness key lists another voter, which means that a stale copy of the
/// key was restored. The key is reread immediately.
fn verify_solo_quorum(node: &mut Node, election: &mut Election, contents: &WitnessContents) {
    let WitnessContents::Record(record) = contents else { return };
    let lists_only_self = record.members.iter().all(|voter| voter.id == node.me.id);
    if !node.is_solo || lists_only_self || !node.enforces(Rule::ExitSoloMode) {
        return;
    }
    node.is_solo = false;
    let quorum = node.quorum();
    if let Role::Leading(leader_state) = &mut election.role {
        leader_state.set_quorum(quorum);
    }
}

#[cfg(test)]
mod tests;
