//! Small, named models. Each one documents what it omits, and `checker.rs` documents what all of them omit.

mod consul_witness;
mod core;
mod founding;
mod lease;
mod runs;
mod voters;

use quorate_proto::message::Body;

pub(crate) use self::consul_witness::{
    pair, pair_again, pair_back, pair_free, pair_hasty, pair_late, pair_lost, pair_split, pair_unheard,
};
pub(crate) use self::core::{
    broken_recovery, contention, core, disks, given_up, leadership_transfer, minority, network, restarts, stale,
    succession, unseen, witness,
};
pub(crate) use self::founding::{bootstrap, bootstrap_disk_loss, founding_split, founding_twice};
pub(crate) use self::lease::{lease, pauses, renewed, slow_election, take_over};
pub(crate) use self::runs::{
    competing_claims, runs, runs_death_reported, runs_handed_over, runs_late, runs_orphaned, runs_paused, runs_start,
};
pub(crate) use self::voters::{
    growth, growth_in_time, late_joiner, removal, replacement, replacement_without_tcp, shrinking, window,
};
use crate::config::Config;
use crate::input::Input;
use crate::script::ScriptStep;

/// Excludes renewals, which only add states when clocks are unbounded.
fn no_renewals(body: &Body) -> bool {
    !matches!(body, Body::Renew { .. } | Body::Renewed { .. })
}

/// Selects messages that carry promises or data. Rejections, releases and renewals are always lost.
fn only_data(body: &Body) -> bool {
    use Body::{Ack, Claim, Grant, Pull, Values, Write};
    matches!(body, Claim { .. } | Grant { .. } | Pull { .. } | Values { .. } | Write { .. } | Ack { .. })
}

fn claims(body: &Body) -> bool {
    only_data(body) || matches!(body, Body::Refuse { .. } | Body::Release { .. })
}

fn leases(body: &Body) -> bool {
    only_data(body) || matches!(body, Body::Renew { .. } | Body::Renewed { .. })
}

const N1: u8 = 1;
const N2: u8 = 2;
const N3: u8 = 4;

/// Delivers all pending messages, except to and from the agents in `but`.
fn settled(but: u8) -> ScriptStep {
    ScriptStep::Settle { but }
}

fn advise(agent: usize, sees: u8, agents: usize) -> ScriptStep {
    ScriptStep::Do(agent, Input::Advise { sees, instances: vec![0; agents] })
}

pub(crate) fn all() -> Vec<Config> {
    vec![
        core(),
        contention(),
        given_up(),
        network(),
        disks(),
        succession(),
        stale(),
        unseen(),
        witness(),
        minority(),
        broken_recovery(),
        leadership_transfer(),
        lease(),
        take_over(),
        slow_election(),
        renewed(),
        pauses(),
        bootstrap(),
        founding_split(),
        founding_twice(),
        bootstrap_disk_loss(),
        removal(),
        growth(),
        growth_in_time(),
        replacement(),
        replacement_without_tcp(),
        late_joiner(),
        shrinking(),
        restarts(),
        runs(),
        runs_orphaned(),
        runs_death_reported(),
        runs_start(),
        runs_handed_over(),
        runs_paused(),
        runs_late(),
        competing_claims(),
        pair(),
        pair_free(),
        pair_back(),
        pair_lost(),
        pair_again(),
        pair_hasty(),
        pair_late(),
        pair_split(),
    ]
}
