//! A member that sends huge numbers because of a corrupt disk, a bad restore or a defect.

use quorate_proto::message::{Body, Message};
use quorate_proto::{Epoch, Seq};

use super::rng::Rng;

/// Puts one huge number into a message.
pub(crate) fn inject_huge_number(message: &mut Message, rng: &mut Rng) {
    let huge = [u64::MAX, u64::MAX - 1, 1 << 63, 1 << 62, 1 << 50][rng.index(5)];
    let header = &mut message.header;
    match rng.index(5) {
        0 => header.voters.epoch = Epoch(huge),
        1 => header.voters.seq = Seq(huge),
        2 => header.commits.current = huge,
        _ => inject_into_body(&mut message.body, huge, rng),
    }
}

fn inject_into_body(body: &mut Body, huge: u64, rng: &mut Rng) {
    let first = rng.percent(50);
    match body {
        Body::PreClaim { epoch, .. }
        | Body::PreGrant { epoch, .. }
        | Body::Claim { epoch, .. }
        | Body::Release { epoch, .. }
        | Body::LeaseEnded { epoch, .. }
        | Body::Relay { epoch, .. }
        | Body::Pull { epoch, .. } => *epoch = Epoch(huge),
        Body::Grant { epoch, lease_ms, .. } => {
            if first {
                *epoch = Epoch(huge);
            } else {
                *lease_ms = u32::MAX;
            }
        }
        Body::Refuse { promised, remaining_ms, .. } => {
            *remaining_ms = u32::MAX;
            if first {
                *promised = Epoch(huge);
            }
        }
        Body::Renew { epoch, committed: seq, .. }
        | Body::RelayedRenew { epoch, committed: seq, .. }
        | Body::RelayedWrite { epoch, seq, .. }
        | Body::Write { epoch, seq, .. }
        | Body::Ack { epoch, seq } => {
            if first {
                *epoch = Epoch(huge);
            } else {
                *seq = Seq(huge);
            }
        }
        Body::Renewed { applied, clock_ms, lease_ms, .. } => {
            *clock_ms = huge;
            match rng.index(3) {
                0 => *applied = Seq(huge),
                1 => *lease_ms = u32::MAX,
                _ => {}
            }
        }
        Body::Values { registers, .. } => {
            for register in registers {
                if first {
                    register.version.epoch = Epoch(huge);
                } else {
                    register.version.seq = Seq(huge);
                }
            }
        }
        Body::Found { .. }
        | Body::Formed { .. }
        | Body::Conflict { .. }
        | Body::OldCopy { .. }
        | Body::Replaced { .. }
        | Body::RunsEnded { .. }
        | Body::Autopilot(_)
        | Body::RunSucceeded { .. } => {}
    }
}
