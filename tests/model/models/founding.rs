//! Bootstrap models: N + 1 and 2N agents, and lost disks.

use quorate_proto::message::Body;

use super::N1;
use crate::config::{Clocks, Config, Kind};
use crate::script::ScriptStep;
use crate::world::{ACCEPTED, BOOTSTRAPPED};

fn only_bootstrap(body: &Body) -> bool {
    matches!(body, Body::Found { .. } | Body::Formed { .. })
}

/// (c) N + 1 agents that expect N.
pub(crate) fn bootstrap() -> Config {
    let config = Config::new("founding", "4 fresh agents that expect 3, one seed", 4);
    Config {
        voters: 0,
        expect: 3,
        seeds: 1,
        clocks: Clocks::Free { each: 1 },
        instant_disk: true,
        is_deliverable: only_bootstrap,
        sometimes: &[ACCEPTED],
        ..config
    }
    .allow(Kind::Tick, 1)
}

/// (c) Two of three initial voters have accepted. The third and fourth agents have received nothing yet.
pub(crate) fn founding_split() -> Config {
    Config {
        name: "founding-split",
        description: "as founding, after n1 and n2 have accepted n1, n2 and n3",
        prefix: vec![
            ScriptStep::Deliver { from: 2, to: 0 },
            ScriptStep::Deliver { from: 1, to: 0 },
            ScriptStep::Deliver { from: 0, to: 1 },
            ScriptStep::Deliver { from: 2, to: 1 },
        ],
        sometimes: &[BOOTSTRAPPED],
        ..bootstrap()
    }
    .allow(Kind::Tick, 0)
}

/// (c) 2N agents that expect N.
pub(crate) fn founding_twice() -> Config {
    Config {
        name: "founding-2n",
        description: "4 agents that expect 2, both seeds have accepted each other",
        expect: 2,
        seeds: 2,
        prefix: vec![
            ScriptStep::Deliver { from: 0, to: 1 },
            ScriptStep::Deliver { from: 1, to: 0 },
            ScriptStep::Deliver { from: 0, to: 1 },
        ],
        sometimes: &[BOOTSTRAPPED],
        ..bootstrap()
    }
    .allow(Kind::Tick, 2)
}

/// (c) An initial voter loses its disk.
pub(crate) fn bootstrap_disk_loss() -> Config {
    Config {
        name: "founding-loss",
        description: "4 fresh agents that expect 3, two seeds; a disk is lost, an agent restarts; slow disks",
        seeds: 2,
        instant_disk: false,
        crashes: N1,
        ..bootstrap()
    }
    .allow(Kind::LoseDisk, 1)
    .allow(Kind::Tick, 1)
}
