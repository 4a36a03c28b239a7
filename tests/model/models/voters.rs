//! Models of voter set changes.

use std::time::Duration;

use quorate_proto::message::Body;

use super::{N1, N2, N3, advise, leases, only_data, settled};
use crate::config::{Clocks, Config, Kind};
use crate::input::Input;
use crate::script::ScriptStep;
use crate::world::{CHANGED, CHANGED_TWICE, SUCCESSION};

/// (d) The leader removes up to two voters.
pub(crate) fn removal() -> Config {
    let config = Config::new("removal", "n1 leads 3 voters and removes up to two, one of which may be itself", 3);
    Config {
        clocks: Clocks::Free { each: 2 },
        is_deliverable: only_data,
        max_epoch: 2,
        instant_disk: true,
        later_views: vec![(1, 0b110), (2, 0b100)],
        prefix: vec![settled(0), ScriptStep::Do(0, Input::Propose(9)), settled(N3)],
        sometimes: &[SUCCESSION, CHANGED],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 2)
    .allow(Kind::Remove, 2)
    .allow(Kind::Advise, 1)
}

/// (d) Two learners are promoted while a voter is unreachable.
pub(crate) fn growth() -> Config {
    let config = Config::new("growth", "3 voters grow to 5 while n3 is away; then n2 and n3 claim", 5);
    Config {
        voters: 3,
        clocks: Clocks::Free { each: 1 },
        max_epoch: 2,
        instant_disk: true,
        is_deliverable: leases,
        later_views: vec![(1, 0b11110), (2, 0b11100)],
        prefix: vec![
            ScriptStep::Deliver { from: 0, to: 2 },
            settled(N3),
            ScriptStep::Do(0, Input::Propose(9)),
            settled(N2 | N3),
        ],
        sometimes: &[CHANGED],
        ticks: N1 | N2 | N3,
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 3)
    .allow(Kind::Advise, 1)
}

/// (d) Like `growth`, in real time: windows must not overlap across the change.
pub(crate) fn growth_in_time() -> Config {
    Config {
        name: "growth-in-time",
        description: "as growth, in real time, with renewals",
        clocks: Clocks::Bound { lazy: 0 },
        fast: vec![0, 0b11110],
        grant_steps: 2,
        sometimes: &[CHANGED],
        ..growth()
    }
}

/// (d) One step of a rolling replacement. The voter that is replaced only seems to be down.
pub(crate) fn replacement() -> Config {
    let config = Config::new("replacement", "n1 swaps n3 for n4; n2 and n3 claim between the steps", 4);
    Config {
        voters: 3,
        expect: 3,
        replace_after: Duration::ZERO,
        clocks: Clocks::Free { each: 1 },
        instant_disk: true,
        is_deliverable: leases,
        later_views: vec![(1, 0b1010), (2, 0b1100)],
        prefix: vec![settled(0), ScriptStep::Do(0, Input::Propose(9)), settled(N3), advise(0, 0b1011, 4)],
        sometimes: &[CHANGED_TWICE],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 3)
    .allow(Kind::Advise, 1)
}

/// (d) Voter replacement under a TCP partition: votes and small writes arrive, but no agent can catch up.
pub(crate) fn replacement_without_tcp() -> Config {
    Config {
        name: "replacement-without-tcp",
        description: "as replacement, and no pull is answered",
        is_deliverable: |body| leases(body) && !matches!(body, Body::Pull { .. } | Body::Values { .. }),
        ..replacement()
    }
}

/// (d) The lowest ID joined late and became a voter. The next leader finishes the swap.
pub(crate) fn late_joiner() -> Config {
    Config {
        name: "late-joiner",
        description: "n2 leads n3 and n4 and has added n1; n1 or n3 takes over and removes a voter",
        initial_learners: 1,
        replace_after: Duration::from_hours(1),
        later_views: vec![(2, 0b1100)],
        prefix: vec![settled(0), ScriptStep::Do(1, Input::Propose(9)), settled(N3)],
        sometimes: &[CHANGED, SUCCESSION],
        ..replacement()
    }
}

/// (d) Two of five voters are removed, although they only seem to be down.
pub(crate) fn shrinking() -> Config {
    let config = Config::new("shrinking", "n1 removes n4 and n5 from 5 voters, while n2 or n4 claims", 5);
    Config {
        expect: 3,
        replace_after: Duration::ZERO,
        clocks: Clocks::Free { each: 1 },
        instant_disk: true,
        is_deliverable: leases,
        later_views: vec![(1, 0b11110), (3, 0b11000)],
        prefix: vec![settled(0), ScriptStep::Do(0, Input::Propose(9)), settled(0b11000), advise(0, 0b00111, 5)],
        sometimes: &[CHANGED_TWICE],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 3)
    .allow(Kind::Advise, 1)
}

/// (d) For a mutation only: without renewals the set does not change.
pub(crate) fn window() -> Config {
    Config {
        name: "window",
        description: "3 voters grow to 5 in real time; the learners' renewals are lost",
        clocks: Clocks::Bound { lazy: 0 },
        fast: vec![0],
        grant_steps: 2,
        is_deliverable: only_data,
        prefix: vec![
            settled(N3),
            ScriptStep::LateWrites { from: 0, to: 2 },
            ScriptStep::Settle { but: 0 },
            advise(2, 0b11100, 5),
        ],
        sometimes: &[],
        ..growth()
    }
    .allow(Kind::Tick, 1)
}
