//! Two agents and an external register: which agent may continue alone, and when both are required again. n1 is the
//! initial leader.

use super::{N1, N2, advise, leases, settled};
use crate::config::{Clocks, Config, Kind};
use crate::input::Input;
use crate::script::ScriptStep;
use crate::world::{ALONE, SUCCESSION, WRITE};

/// The register lists both agents. Clocks run at their drift bound.
pub(crate) fn pair() -> Config {
    let config = Config::new("pair", "2 agents and a register outside, which names both; n1 leads, n2 may claim", 2);
    Config {
        clocks: Clocks::Bound { lazy: 0 },
        fast: vec![0b10, 0b01],
        grant_steps: 3,
        instant_disk: true,
        is_deliverable: leases,
        retries: true,
        consul_witness: true,
        max_epoch: 2,
        prefix: vec![settled(0), ScriptStep::Pass, settled(0), advise(1, N2, 2)],
        sometimes: &[ALONE, SUCCESSION],
        ..config
    }
    .without_pre_claims()
    .allow(Kind::Tick, 4)
    .allow(Kind::Propose, 1)
}

/// Like `pair`, with unbounded clocks: no write is lost, and no epoch has two leaders (I12).
pub(crate) fn pair_free() -> Config {
    Config {
        name: "pair-free",
        description: "the same, clocks without bound; a crash",
        clocks: Clocks::Free { each: u8::MAX },
        fast: vec![0],
        prefix: both_listed(),
        sometimes: &[ALONE, WRITE],
        ..pair()
    }
    .allow(Kind::Tick, 5)
    .allow(Kind::Crash, 1)
}

/// n1 has data that n2 is missing, and the register lists only n1.
pub(crate) fn pair_back() -> Config {
    Config {
        name: "pair-back",
        description: "n1 has gone on alone and written; n2 is back, and may claim",
        prefix: n1_alone(),
        sometimes: &[WRITE],
        ..pair_free()
    }
}

/// n2 considers n1 dead.
pub(crate) fn pair_lost() -> Config {
    Config {
        name: "pair-lost",
        description: "n1 has gone on alone and written; n2 hears nobody, and asks the register",
        prefix: [n1_alone(), n2_queries_register()].concat(),
        ..pair_back()
    }
}

/// The register lists both agents again.
pub(crate) fn pair_again() -> Config {
    let both = vec![tick(0), settled(0), tick(0), settled(0), ScriptStep::Do(0, Input::Propose(10)), settled(N2)];
    Config {
        name: "pair-again",
        description: "n1 was alone, and both are named again; a write of n1 has not reached n2, which asks the register",
        prefix: [n1_alone(), both, n2_queries_register()].concat(),
        ..pair_back()
    }
}

/// n2 responds to a renewal before it has copied the missing data.
pub(crate) fn pair_hasty() -> Config {
    let answers = vec![
        tick(0),
        ScriptStep::Deliver { from: 0, to: 1 },
        ScriptStep::Deliver { from: 1, to: 0 },
        ScriptStep::Consul,
    ];
    Config {
        name: "pair-hasty",
        description: "n1 has gone on alone; n2 has answered a renewal and copied nothing; then it asks the register",
        prefix: [n1_alone(), answers, n2_queries_register()].concat(),
        ..pair_back()
    }
}

/// n2 acquired the register after its last response to n1, which receives that response late.
pub(crate) fn pair_late() -> Config {
    let late = [tick(0), ScriptStep::Deliver { from: 0, to: 1 }].to_vec();
    let reads = [ScriptStep::Consul, tick(0), ScriptStep::Consul].to_vec();
    Config {
        name: "pair-late",
        description: "n2 leads alone; an earlier answer of it is under way to n1, which takes itself for the leader",
        prefix: [both_listed(), late, n2_queries_register(), reads].concat(),
        sometimes: &[],
        ..pair_free()
    }
}

/// n1 tries to acquire the register, and gets no response.
pub(crate) fn pair_unheard() -> Config {
    Config {
        name: "pair-unheard",
        description: "n1 hears neither n2 nor the register, which it has asked to name it alone",
        prefix: [both_listed(), vec![tick(0); 4]].concat(),
        sometimes: &[],
        ..pair_free()
    }
}

/// Each agent listed both agents in a different register, and then they lose contact.
pub(crate) fn pair_split() -> Config {
    let round = [tick(1), tick(0), settled(0)];
    let n2_leads = [ScriptStep::Do(0, Input::StepDown), ScriptStep::Do(0, Input::RunsStopped), settled(0)];
    let cut = [tick(1), settled(N1 | N2), tick(1), settled(N1 | N2), advise(0, N1, 2)];
    let first = vec![settled(0), tick(0), tick(1), settled(0)];
    let prefix =
        [first, n2_leads.to_vec(), [round.clone(), round.clone(), round].concat(), cut.to_vec(), vec![tick(0); 4]];
    Config {
        name: "pair-split",
        description: "each agent asks a Consul of its own; n1 led, n2 leads and goes on alone, n1 asks its register",
        split: true,
        max_epoch: 3,
        prefix: prefix.concat(),
        sometimes: &[ALONE],
        ..pair_free()
    }
}

fn tick(agent: usize) -> ScriptStep {
    ScriptStep::Do(agent, Input::Pass { wakes: true })
}

fn both_listed() -> Vec<ScriptStep> {
    vec![settled(0), tick(0), tick(1), settled(0), advise(1, N2, 2)]
}

/// n1 receives nothing for two of the grant's three steps, acquires the register, and writes.
fn n1_alone() -> Vec<ScriptStep> {
    let alone = [tick(0), settled(N2), tick(0), settled(N2), ScriptStep::Do(0, Input::Propose(9)), settled(N2)];
    [both_listed(), alone.to_vec()].concat()
}

/// The lease that n2 granted expires. n2 claims, gets no response, and queries the register.
fn n2_queries_register() -> Vec<ScriptStep> {
    vec![tick(1); 4]
}
