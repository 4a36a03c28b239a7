//! Membership counters (rule G13). Suspicions are an early warning, before a member is declared down.

use std::collections::BTreeMap;
use std::time::Duration;

/// Counters since startup, and a few gauges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stats {
    /// SWIM datagrams received.
    pub packets_in: u64,
    /// SWIM datagrams sent.
    pub packets_out: u64,
    /// SWIM bytes received, excluding the envelope.
    pub bytes_in: u64,
    /// SWIM bytes sent, excluding the envelope.
    pub bytes_out: u64,
    /// Probes of this agent that failed: each starts a suspicion or confirms one.
    pub suspicions: u64,
    /// Suspicions of others about this agent that it refuted.
    pub refutations: u64,
    /// Suspicions that were refuted before they timed out, so that their timer was dropped (G6).
    pub stale_timers: u64,
    /// How many times this agent renewed its identity, because peers considered it down.
    pub renewals: u64,
    /// Times this agent adopted a newer generation that peers remembered (G8).
    pub adoptions: u64,
    /// Times probing had stopped and was started again (G12).
    pub rebuilds: u64,
    /// Announces to seeds and missing members.
    pub announces: u64,
    /// Errors by kind. None of them stops membership.
    pub errors: BTreeMap<&'static str, u64>,
    /// Updates waiting to be gossiped.
    pub backlog: usize,
    /// Members by state, this agent included: alive, suspect, down, left.
    pub members: [usize; 4],
    /// The state of this agent in the cluster: alone, declared down, active, leaving, left.
    pub phase: &'static str,
    /// The local health score, from 0 (healthy) to 8. Probe timers are multiplied by the score plus one.
    pub health: u8,
    /// How late the last timer was handled.
    pub last_timer_delay: Duration,
    /// The maximum timer delay.
    pub max_timer_delay: Duration,
}

impl Stats {
    pub(super) fn count_error(&mut self, error: &'static str) {
        *self.errors.entry(error).or_default() += 1;
    }

    pub(super) fn count_foca_error(&mut self, error: &foca::Error) {
        self.count_error(match error {
            foca::Error::DataTooBig => "too_big",
            foca::Error::NotUndead | foca::Error::SameIdentity | foca::Error::InvalidConfig => "misuse",
            foca::Error::NotConnected => "not_connected",
            foca::Error::IncompleteProbeCycle => "incomplete_probe",
            foca::Error::DataFromOurselves => "from_ourselves",
            foca::Error::IndirectForOurselves => "indirect_for_ourselves",
            foca::Error::MalformedPacket => "malformed",
            foca::Error::Encode(_) => "encode",
            foca::Error::Decode(_) => "decode",
            foca::Error::CustomBroadcast(_) => "broadcast",
        });
    }
}
