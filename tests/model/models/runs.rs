//! Models of one task's runs: the journal, the guardian, releases, and waiting for unfinished runs.

use quorate_proto::message::Body;

use super::{N1, N2, advise, only_data, settled};
use crate::config::{Clocks, Config, Kind};
use crate::input::Input;
use crate::script::ScriptStep;
use crate::world::{RUN, SUCCESSION};

fn data_and_releases(body: &Body) -> bool {
    only_data(body) || matches!(body, Body::Release { .. } | Body::Refuse { .. })
}

fn data_and_ends(body: &Body) -> bool {
    data_and_releases(body) || matches!(body, Body::LeaseEnded { .. })
}

/// (f) A failover during an active run, covering the journal, the guardian and the wait for the unfinished run.
pub(crate) fn runs() -> Config {
    let config = Config::new("runs", "a run of n1 lives, n2 takes over: journal, guardian, release, W; a crash", 3);
    Config {
        clocks: Clocks::Bound { lazy: 0 },
        fast: vec![0b110],
        grant_steps: 3,
        instant_disk: true,
        is_deliverable: data_and_releases,
        max_epoch: 2,
        prefix: vec![settled(0), ScriptStep::Do(0, Input::StartRun), settled(N2), advise(1, 0b110, 3)],
        runs: true,
        crashes: N1,
        sometimes: &[RUN, SUCCESSION],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 6)
    .allow(Kind::Crash, 1)
    .allow(Kind::Run, 1)
}

/// (f) n1's process has died, but its run is still active.
pub(crate) fn runs_orphaned() -> Config {
    Config {
        name: "runs-orphan",
        description: "as runs, n1's process has died and restarted: its run lives, its guardian has its last words",
        prefix: vec![
            settled(0),
            ScriptStep::Do(0, Input::StartRun),
            settled(N2),
            advise(1, 0b110, 3),
            ScriptStep::Pass,
            ScriptStep::Pass,
            ScriptStep::Do(0, Input::Crash),
            settled(N1),
        ],
        state_limit_factor: 4,
        ..runs()
    }
    .allow(Kind::Crash, 0)
    .allow(Kind::Tick, 4)
}

/// (f) The guardian reports that the agent is dead while its run is still active.
pub(crate) fn runs_death_reported() -> Config {
    Config {
        name: "runs-told",
        description: "as runs-orphan, and the guardian tells of the death at once: the lease is over, the run is not",
        is_deliverable: data_and_ends,
        sometimes: &[SUCCESSION],
        ..runs_orphaned()
    }
}

/// (f) No run has started yet.
pub(crate) fn runs_start() -> Config {
    Config {
        name: "runs-start",
        description: "as runs, before the first run; n1 and n2 each may start one",
        prefix: vec![settled(0), advise(1, 0b110, 3)],
        ..runs()
    }
    .allow(Kind::Run, 2)
}

/// (f) The leader transfers leadership while its run is active.
pub(crate) fn runs_handed_over() -> Config {
    Config {
        name: "runs-handover",
        description: "as runs, n1 hands over; no crash",
        is_deliverable: data_and_ends,
        ..runs()
    }
    .allow(Kind::Crash, 0)
    .allow(Kind::StepDown, 1)
    .allow(Kind::Tick, 3)
}

/// (f) The leader is paused, but its guardian is not.
pub(crate) fn runs_paused() -> Config {
    Config {
        name: "runs-paused",
        description: "as runs, timers fire late: n1 is paused, its guardian is not; no crash",
        clocks: Clocks::Bound { lazy: N1 },
        prefix: vec![
            settled(0),
            ScriptStep::Do(0, Input::StartRun),
            settled(N2),
            advise(1, 0b110, 3),
            ScriptStep::Pass,
            ScriptStep::Pass,
            ScriptStep::Pass,
            settled(N1),
        ],
        ..runs()
    }
    .allow(Kind::Crash, 0)
    .allow(Kind::Tick, 4)
}

/// (f) The journal entry is acknowledged late.
pub(crate) fn runs_late() -> Config {
    Config {
        name: "runs-late",
        description: "as runs-paused; the acknowledgement of n1's journal entry is on its way, nothing runs",
        prefix: vec![
            settled(0),
            advise(1, 0b110, 3),
            ScriptStep::Do(0, Input::StartRun),
            ScriptStep::Deliver { from: 0, to: 2 },
            ScriptStep::Pass,
            ScriptStep::Pass,
            ScriptStep::Pass,
            settled(N1),
        ],
        keeps_prefix_messages: true,
        state_limit_factor: 2,
        ..runs_paused()
    }
}

/// (f) Two agents claim the same epoch. The loser releases its claim while the winner's runs are active.
pub(crate) fn competing_claims() -> Config {
    Config {
        name: "competing-claims",
        description: "n2 claimed the epoch that n1 won, in vain, and released its claim; n1's run lives",
        prefix: vec![
            ScriptStep::Deliver { from: 0, to: 2 },
            ScriptStep::Deliver { from: 1, to: 2 },
            ScriptStep::Deliver { from: 1, to: 0 },
            ScriptStep::Deliver { from: 0, to: 1 },
            ScriptStep::Deliver { from: 2, to: 1 },
            settled(N2),
            ScriptStep::Do(0, Input::StartRun),
            settled(N2),
            ScriptStep::Pass,
            ScriptStep::Pass,
        ],
        ..runs().claimants(&[0, 1])
    }
    .allow(Kind::Tick, 4)
}
