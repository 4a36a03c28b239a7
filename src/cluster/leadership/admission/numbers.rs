//! Detects impossible numbers in messages, caused by disk corruption, an incorrect restore or a bug
//! (docs/internals/protocol.md, R5).
//!
//! Such a message is dropped without affecting any epoch, register, lease or timer. It is counted by the kind of
//! number, and an alarm reports the member and the fix.
//!
//! Safety does not depend on this check: an attacker with the key would send plausible numbers.
//!
//! `membership::identity_renewals` checks gossip generations and bumps. `leading::followers` compares remote clocks,
//! which are never trusted.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Header, RejectReason, Round};
use quorate_proto::{Epoch, Seq, WriteVersion};

use crate::Now;
use crate::leadership::Rule;
use crate::leadership::node::Node;
use crate::leadership::node::acceptor::{Acceptor, Rejection};
use crate::output::Event;

/// The maximum number of batches per epoch and transactions per disk. Reaching it takes nine years at a million per
/// second.
const COUNT_MAX: u64 = 1 << 48;

/// The maximum lease duration.
const LEASE_MAX: Duration = Duration::from_hours(1);

/// Returns the counter label of the first impossible number in a message. A leader also passes the last batch that it
/// wrote, which no follower can have exceeded.
fn implausible_number(
    acceptor: &Acceptor,
    header: &Header,
    body: &Body,
    last_batch: Option<(Epoch, Seq)>,
) -> Option<&'static str> {
    let is_valid_epoch = |epoch: Epoch| acceptor.is_plausible(epoch);
    let is_valid_seq = |seq: Seq| seq.0 < COUNT_MAX;
    let is_valid_version =
        |write_version: WriteVersion| is_valid_epoch(write_version.epoch) && is_valid_seq(write_version.seq);
    if !is_valid_version(header.voters) {
        return Some("voters");
    }
    if header.commits.current < header.commits.at_startup || header.commits.current >= COUNT_MAX {
        return Some("commits");
    }
    let check_epoch = |epoch| (!is_valid_epoch(epoch)).then_some("epoch");
    let check_batch = |epoch, seq| check_epoch(epoch).or_else(|| (!is_valid_seq(seq)).then_some("batch"));
    match body {
        Body::PreClaim { epoch, .. }
        | Body::PreGrant { epoch, .. }
        | Body::Claim { epoch, .. }
        | Body::Release { epoch, .. }
        | Body::LeaseEnded { epoch, .. }
        | Body::Relay { epoch, .. }
        | Body::Pull { epoch, .. } => check_epoch(*epoch),
        Body::Grant { epoch, lease_ms, .. } => check_epoch(*epoch).or_else(|| check_lease_duration(*lease_ms)),
        Body::Refuse { epoch, promised, .. } => check_epoch(*epoch).or_else(|| check_epoch(*promised)),
        Body::Renew { epoch, committed, .. } | Body::RelayedRenew { epoch, committed, .. } => {
            check_batch(*epoch, *committed)
        }
        Body::Write { epoch, seq, .. } | Body::RelayedWrite { epoch, seq, .. } | Body::Ack { epoch, seq } => {
            check_batch(*epoch, *seq)
        }
        Body::Renewed { epoch, lease_ms, applied, .. } => {
            let is_ahead_of_leader =
                last_batch.is_some_and(|(leader_epoch, last_seq)| leader_epoch == *epoch && *applied > last_seq);
            check_batch(*epoch, *applied)
                .or_else(|| is_ahead_of_leader.then_some("batch"))
                .or_else(|| check_lease_duration(*lease_ms))
        }
        // No voter stores a register with a higher epoch than the one that it has promised (R3).
        Body::Values { epoch, registers, .. } => check_epoch(*epoch).or_else(|| {
            let has_invalid_version =
                registers.iter().any(|r| r.version.epoch > *epoch || !is_valid_seq(r.version.seq));
            has_invalid_version.then_some("stamp")
        }),
        Body::Found { .. }
        | Body::Formed { .. }
        | Body::Conflict { .. }
        | Body::OldCopy { .. }
        | Body::Replaced { .. }
        | Body::RunsEnded { .. }
        | Body::Autopilot(_)
        | Body::RunSucceeded { .. } => None,
    }
}

fn check_lease_duration(lease_ms: u32) -> Option<&'static str> {
    (Duration::from_millis(u64::from(lease_ms)) > LEASE_MAX).then_some("lease")
}

/// Whether every number in a message is plausible. Counts and reports violations.
pub(crate) fn are_plausible(
    node: &mut Node,
    last_batch: Option<(Epoch, Seq)>,
    addr: SocketAddr,
    header: &Header,
    body: &Body,
    now: Now,
) -> bool {
    let Some(number_kind) = implausible_number(&node.acceptor, header, body, last_batch) else { return true };
    if !node.enforces(Rule::RejectImplausibleNumbers) {
        return true;
    }
    // A correct claimant must learn why it gets no grants.
    if let Body::PreClaim { epoch, round } | Body::Claim { epoch, round, .. } = *body {
        reject_epoch_jump(node, addr, epoch, round);
    }
    let from = header.from.id.clone();
    let text = node.processes.record_implausible_number(&from, now.mono).then(|| {
        format!(
            "{from} ({addr}) sent an impossible number ({number_kind}): the message is ignored and does no harm. If \
                 this continues, that agent's data directory is damaged or belongs to another cluster: stop the agent, \
                 move the directory away and start it with an empty one"
        )
    });
    node.outputs.event(Event::ImplausibleNumber { from, number: number_kind, text });
    false
}

fn reject_epoch_jump(node: &mut Node, addr: SocketAddr, epoch: Epoch, round: Round) {
    node.send_rejection(addr, epoch, round, Rejection { reason: RejectReason::Jump, remaining: Duration::ZERO });
}

#[cfg(test)]
mod tests {
    use quorate_proto::message::{Commits, Process, Register};
    use quorate_proto::{BootNonce, Instance, MemberId};

    use super::*;
    use crate::durable::{Durable, Promise};
    use crate::leadership::Rules;

    fn process(name: &str) -> Process {
        Process { id: MemberId::new(name).unwrap(), instance: Instance([1; 16]), boot: BootNonce([1; 16]) }
    }

    fn refused_field(change: impl Fn(&mut Header), body: &Body) -> Option<&'static str> {
        let mut durable = Durable::fresh(MemberId::new("me").unwrap(), Instance([9; 16]));
        durable.promised = Some(Promise { epoch: Epoch(9), holder: process("a"), lease: Duration::ZERO });
        let acceptor = Acceptor::new(durable, Duration::from_secs(1), Rules::default(), Duration::ZERO);
        let commits = Commits { at_startup: 3, current: 4 };
        let mut header = Header { cluster: None, from: process("a"), voters: WriteVersion::default(), commits };
        change(&mut header);
        implausible_number(&acceptor, &header, body, Some((Epoch(9), Seq(5))))
    }

    const FAR: u64 = u64::MAX - 1;

    #[test]
    fn implausibly_large_numbers_are_rejected_with_the_field_name() {
        let (round, far, nine) = (Round(FAR), Epoch(FAR), Epoch(9));
        let renewed = |epoch, applied, lease_ms| Body::Renewed { epoch, round, lease_ms, clock_ms: FAR, applied };
        let register = |epoch, seq| {
            let write_version = WriteVersion { epoch, seq };
            let registers = vec![Register { key: "k".to_owned(), version: write_version, value: None }];
            Body::Values { epoch: nine, round, registers, complete: true }
        };
        let refuse = Body::Refuse {
            epoch: nine,
            round,
            promised: far,
            holder: None,
            remaining_ms: u32::MAX,
            reason: RejectReason::Promised,
        };
        let cases = [
            (Body::PreClaim { epoch: far, round }, "epoch"),
            (Body::Claim { epoch: far, lease_ms: 1, round }, "epoch"),
            (Body::Grant { epoch: far, round, lease_ms: 1, index_hash: [0; 16] }, "epoch"),
            (Body::Grant { epoch: nine, round, lease_ms: u32::MAX, index_hash: [0; 16] }, "lease"),
            (refuse, "epoch"),
            (Body::Renew { epoch: nine, round, committed: Seq(FAR) }, "batch"),
            (renewed(nine, Seq(6), 1), "batch"),
            (renewed(nine, Seq(5), u32::MAX), "lease"),
            (Body::Write { epoch: nine, seq: Seq(FAR), entries: Vec::new() }, "batch"),
            (Body::Ack { epoch: far, seq: Seq(1) }, "epoch"),
            (Body::Pull { epoch: far, round, bucket_hashes: Vec::new() }, "epoch"),
            (register(Epoch(10), Seq(1)), "stamp"),
            (register(nine, Seq(FAR)), "stamp"),
        ];
        for (body, number_kind) in cases {
            assert_eq!(refused_field(|_| {}, &body), Some(number_kind), "{body:?}");
        }
        for is_valid_epoch in
            [renewed(nine, Seq(5), 1_000), register(nine, Seq(3)), Body::PreClaim { epoch: Epoch(10), round }]
        {
            assert_eq!(refused_field(|_| {}, &is_valid_epoch), None, "{is_valid_epoch:?}");
        }
    }

    #[test]
    fn implausible_numbers_in_a_header_are_rejected() {
        let body = Body::PreClaim { epoch: Epoch(10), round: Round(1) };
        assert_eq!(refused_field(|header| header.voters.epoch = Epoch(FAR), &body), Some("voters"));
        assert_eq!(refused_field(|header| header.voters.seq = Seq(FAR), &body), Some("voters"));
        assert_eq!(refused_field(|header| header.commits.current = FAR, &body), Some("commits"));
        assert_eq!(refused_field(|header| header.commits.current = 2, &body), Some("commits"));
    }
}
