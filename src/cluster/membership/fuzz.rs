//! Entry points for fuzzers: arbitrary bytes for the decoder and for a live member.

use std::time::Duration;

use quorate_proto::identity::{AgentRole, Versions};
use quorate_proto::{Generation, Identity, Instance, MemberId};

use super::bytes::Reader;
use super::codec::Codec;
use super::packet_filter::ParsedPacket;
use super::peer::Peer;
use super::{Membership, Output};
use crate::clock::Now;
use crate::settings::Profile;

/// Feeds bytes to the decoder and to one of two members, then lets the timers run. Never panics.
///
/// The bytes are used twice: whole, as one datagram, and as a list of datagrams, each preceded by its length in one
/// byte. An accepted packet must encode to the same bytes. Returns whether the whole input was a valid packet.
pub fn fuzz_datagram(bytes: &[u8]) -> bool {
    let (Some(mut local), Some(mut remote)) = (agent(1), agent(2)) else { return false };
    let mut now = Now::default();
    let addr = |agent: &Membership| agent.identity().map(|identity| identity.gossip_addr);
    let (Some(local_addr), Some(remote_addr)) = (addr(&local), addr(&remote)) else { return false };
    local.handle_seeds(vec![remote_addr], now);
    for _ in 0..20 {
        exchange(&mut local, &mut remote, now);
        now.mono += Duration::from_millis(50);
    }
    let accepted = check_canonical(&local.swim.codec, bytes);
    local.handle_datagram(remote_addr, bytes, now);
    let mut reader = Reader::new(bytes);
    while let Ok(length) = reader.byte() {
        let Ok(datagram) = reader.slice(usize::from(length)) else { break };
        local.handle_datagram(remote_addr, datagram, now);
        now.mono += Duration::from_millis(30);
        exchange(&mut local, &mut remote, now);
    }
    for _ in 0..20 {
        now.mono += Duration::from_millis(200);
        exchange(&mut local, &mut remote, now);
    }
    local.leave(now);
    local.handle_datagram(local_addr, bytes, now);
    exchange(&mut local, &mut remote, now);
    accepted
}

fn agent(number: u8) -> Option<Membership> {
    let addr = std::net::SocketAddr::from(([10, 0, 0, number], 8559));
    let identity = Identity {
        id: MemberId::new(format!("fuzz-{number}")).ok()?,
        instance: Instance([number; 16]),
        generation: Generation(1_000),
        bump: 0,
        gossip_addr: addr,
        api_addr: addr,
        address: String::new(),
        versions: Versions::SUPPORTED,
        software: (0, 1, 0),
        role: AgentRole::Agent,
    };
    Some(Membership::new(identity, &Profile::Lan.timing().gossip, [number; 32], Now::default()))
}

/// Fires the due timers and delivers packets between the two. Packets to other addresses are lost.
fn exchange(local: &mut Membership, remote: &mut Membership, now: Now) {
    for _ in 0..8 {
        local.handle_timeout(now);
        remote.handle_timeout(now);
        for is_outbound in [true, false] {
            let (sender, receiver) =
                if is_outbound { (&mut *local, &mut *remote) } else { (&mut *remote, &mut *local) };
            let Some(source) = sender.identity().map(|identity| identity.gossip_addr) else { return };
            let target = receiver.identity().map(|identity| identity.gossip_addr);
            while let Some(output) = sender.poll_output() {
                match output {
                    Output::Transmit { to, payload } if Some(to) == target => {
                        receiver.handle_datagram(source, &payload, now);
                    }
                    Output::AdoptGeneration(generation) => sender.handle_generation(generation, now),
                    Output::Transmit { .. } | Output::Event(_) | Output::Left => {}
                }
            }
        }
    }
}

fn check_canonical(codec: &Codec, bytes: &[u8]) -> bool {
    let Ok(parsed) = ParsedPacket::read(codec, bytes) else { return false };
    for record in &parsed.records {
        let mut reencoded = Vec::new();
        let result = Codec::put_member(&record.member, &mut reencoded);
        assert!(
            result.is_ok() && bytes.windows(reencoded.len()).any(|window| window == reencoded),
            "a record has one encoding"
        );
    }
    if !matches!(parsed.header.dst, Peer::OtherReceiver) && parsed.header.message != foca::Message::Announce {
        let mut reencoded = Vec::new();
        let result = Codec::put_header(&parsed.header, &mut reencoded);
        assert!(result.is_ok() && bytes.starts_with(&reencoded), "a header has one encoding");
    }
    true
}
