//! The core protocol with unbounded clocks: promises, data, leadership transfer and restarts.

use super::{N1, N2, N3, advise, claims, no_renewals, only_data, settled};
use crate::config::{Clocks, Config, Kind};
use crate::input::Input;
use crate::script::ScriptStep;
use crate::world::{LEADER, PROMISED, SUCCESSION, TRANSFER, WRITE};

/// (a) The unmodified core protocol, with pre-claims, rejections and slow disks.
pub(crate) fn core() -> Config {
    let config = Config::new("core", "3 voters, 2 claimants, 2 epochs, slow disks, clocks without bound", 3);
    Config {
        clocks: Clocks::Free { each: 1 },
        is_deliverable: no_renewals,
        sometimes: &[PROMISED],
        ..config.claimants(&[0, 1])
    }
    .allow(Kind::Tick, 2)
    .allow(Kind::Crash, 1)
    .allow(Kind::Propose, 1)
}

/// (a) A deeper search without pre-claims (see `Config::without_pre_claims`).
pub(crate) fn network() -> Config {
    Config {
        name: "network",
        description: "the same without pre-claims, crashes and disk delays: the network alone",
        instant_disk: true,
        is_deliverable: only_data,
        sometimes: &[LEADER, WRITE],
        ..core()
    }
    .without_pre_claims()
    .allow(Kind::Crash, 0)
}

/// (a) Disks and crashes, without pre-claims.
pub(crate) fn disks() -> Config {
    Config {
        name: "disks",
        description: "without pre-claims; slow disks and crashes",
        is_deliverable: only_data,
        ..core()
    }
    .without_pre_claims()
    .allow(Kind::Crash, 1)
}

/// (a) Failover from n1 to n2 while one write is in flight.
pub(crate) fn succession() -> Config {
    let config = Config::new("succession", "n1 leads epoch 1, a write of it is under way; n2 claims; slow disks", 3);
    Config {
        clocks: Clocks::Free { each: 1 },
        is_deliverable: only_data,
        later_views: vec![(1, 0b110)],
        prefix: vec![settled(0), ScriptStep::Do(0, Input::Propose(9))],
        crashes: N3,
        sometimes: &[WRITE, SUCCESSION],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 2)
    .allow(Kind::Crash, 1)
    .allow(Kind::Advise, 1)
}

/// Like `succession`, without disk delays and with more possible events.
pub(crate) fn stale() -> Config {
    Config {
        name: "stale",
        description: "as succession, without crashes and disk delays; any clock may jump; another write",
        instant_disk: true,
        ..succession()
    }
    .allow(Kind::Crash, 0)
    .allow(Kind::Tick, 3)
    .allow(Kind::Propose, 1)
}

/// A write that n2, the next leader, has not seen.
pub(crate) fn unseen() -> Config {
    Config {
        name: "unseen",
        description: "n1 led; its write is agreed without n2, which claims; slow disks, a crash",
        prefix: vec![settled(0), ScriptStep::Do(0, Input::Propose(9)), settled(N2)],
        sometimes: &[SUCCESSION],
        crashes: u8::MAX,
        ..succession()
    }
}

/// n3 is a witness, and only n3 has the writes that were acknowledged with its vote. Any agent may see all the others
/// as down.
pub(crate) fn witness() -> Config {
    Config {
        name: "witness",
        description: "n1 led; its write is agreed by n1 and the witness n3; n2 claims, n3 would be next; slow disks, a crash",
        witnesses: N3,
        later_views: vec![(1, 0b110), (2, 0b100)],
        sometimes: &[SUCCESSION],
        ..unseen()
    }
    .allow(Kind::Advise, 2)
}

/// One disk has an uncommitted value, which n2 is about to find.
pub(crate) fn minority() -> Config {
    let prefix = vec![
        settled(0),
        ScriptStep::Do(0, Input::Propose(9)),
        settled(N2 | N3),
        ScriptStep::Do(0, Input::Pass { wakes: true }),
        ScriptStep::Do(1, Input::Pass { wakes: true }),
        ScriptStep::Do(2, Input::Pass { wakes: true }),
        advise(1, 0b110, 3),
        ScriptStep::Do(1, Input::Persisted),
        ScriptStep::Deliver { from: 1, to: 2 },
        ScriptStep::Do(2, Input::Persisted),
        ScriptStep::Deliver { from: 1, to: 0 },
        ScriptStep::Do(0, Input::Persisted),
    ];
    Config {
        name: "minority",
        description: "n1 led and wrote to its own disk only; n2 wins epoch 2, n3 may claim epoch 3; slow disks, a crash",
        clocks: Clocks::Free { each: 2 },
        prefix,
        max_epoch: 3,
        crashes: N2,
        ticks: N2 | N3,
        later_views: vec![(2, 0b100)],
        sometimes: &[SUCCESSION],
        ..succession()
    }
}

/// Only n1 has a two-key batch. The recovery on n2 misses it, has several parts, and may stop after any part.
pub(crate) fn broken_recovery() -> Config {
    let prefix = vec![
        settled(0),
        ScriptStep::Do(0, Input::Propose(8)),
        settled(0),
        ScriptStep::Do(0, Input::Propose(9)),
        settled(N2 | N3),
        ScriptStep::Do(1, Input::Pass { wakes: true }),
        ScriptStep::Do(2, Input::Pass { wakes: true }),
        advise(1, 0b110, 3),
        ScriptStep::Deliver { from: 1, to: 2 },
        ScriptStep::Deliver { from: 2, to: 1 },
    ];
    let config = minority();
    Config {
        name: "broken-recovery",
        description: "n1 wrote two keys to its own disk only; n2 dies in a recovery of several parts; n1 or n3 claims",
        prefix,
        rules: config.rules.with_small_limits(),
        instant_disk: true,
        dead: N2,
        ticks: N1 | N3,
        ..config
    }
    .allow(Kind::Crash, 0)
}

/// (a) A leader transfers leadership. Releases and rejections may be lost.
pub(crate) fn leadership_transfer() -> Config {
    Config {
        name: "hand-over",
        description: "n1 leads and hands over; releases and refusals; 3 epochs",
        is_deliverable: no_renewals,
        instant_disk: true,
        sometimes: &[TRANSFER, SUCCESSION],
        state_limit_factor: 3,
        max_epoch: 3,
        later_views: vec![(1, 0b110), (2, 0b100)],
        prefix: vec![settled(0)],
        ..succession()
    }
    .allow(Kind::Propose, 1)
    .allow(Kind::StepDown, 1)
    .allow(Kind::Crash, 0)
}

/// Abandoning a claim: n1 and n2 claim the same epoch, n2 abandons its claim, and n1 claims the next epoch.
pub(crate) fn contention() -> Config {
    let config =
        Config::new("contention", "n1 and n2 claim one epoch: refusals, releases, act windows; no renewals", 3);
    Config {
        clocks: Clocks::Bound { lazy: 0 },
        instant_disk: true,
        is_deliverable: claims,
        sometimes: &[LEADER],
        ..config.claimants(&[0, 1])
    }
    .without_pre_claims()
}

/// Abandoning a claim: n3 granted n2's claim, and n2 then received n1's.
pub(crate) fn given_up() -> Config {
    Config {
        name: "given-up",
        description: "as contention; n3 has granted the claim that n2 gave up, and the grant arrives late",
        prefix: vec![ScriptStep::Deliver { from: 1, to: 2 }, ScriptStep::Deliver { from: 0, to: 1 }],
        sometimes: &[LEADER],
        ..contention()
    }
}

/// (e) Restarts: pre-claims, boot nonces, quiet periods.
pub(crate) fn restarts() -> Config {
    let config = Config::new("restarts", "pre-claims and boot nonces: one claimant, two crashes, 2 epochs", 3);
    Config {
        clocks: Clocks::Free { each: 1 },
        instant_disk: true,
        crashes: N1 | N2,
        sometimes: &[LEADER],
        ..config.claimants(&[0])
    }
    .allow(Kind::Tick, 1)
    .allow(Kind::Crash, 2)
}
