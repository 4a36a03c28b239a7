//! A task whose kind, condition and timeout differ from edition to edition of the files. Agents get the editions at
//! different times, so each leader may have another one.
//!
//! `checks` judges its runs and ticks. In the end all agents have one edition, which must apply the newest inputs.

use std::time::Duration;

use quorate_core::coordinator::Request;
use quorate_core::hold::{Change, Reason};
use quorate_core::task::TaskSpec;
use quorate_core::task::spec::ModuleInput;

use super::scenario::{EDITED, EVEN_SECONDS, SECOND, command, key, module, on_consul, on_schedule};
use super::world::World;

const EDITIONS: usize = 7;

pub(super) fn task(edition: usize) -> TaskSpec {
    let (timeout, each_second) = (Some(Duration::from_millis(1_500)), on_schedule("* * * * * * *"));
    match edition {
        0 => module(EDITED, on_consul()),
        1 => TaskSpec { inputs: vec![ModuleInput::ConsulKv(key())], ..module(EDITED, each_second) },
        2 => command(EDITED, on_consul()),
        3 => TaskSpec { timeout, ..task(0) },
        4 => TaskSpec { timeout, ..command(EDITED, each_second) },
        5 => command(EDITED, on_schedule(EVEN_SECONDS)),
        _ => TaskSpec { enabled: false, ..task(0) },
    }
}

impl World {
    /// Gives this agent another edition.
    pub(super) fn edit(&mut self, host: usize) {
        self.hosts[host].edition = self.rng.index(EDITIONS);
        self.reload(host);
    }

    /// Gives all agents an edition that follows Consul and has no timeout.
    pub(super) fn agree_on_edition(&mut self) {
        let edition = self.rng.index(3);
        for host in 0..self.hosts.len() {
            self.hosts[host].edition = edition;
            self.reload(host);
        }
        self.checks.follow(&task(edition));
        self.dismiss_outdated();
    }

    /// That edition may be one that a leader has replaced.
    fn dismiss_outdated(&mut self) {
        self.after(SECOND, Self::dismiss_outdated);
        let Some(life) = self.leader() else { return };
        let shown = self.process(life).unwrap().shown.clone().unwrap_or_default();
        if shown.tasks.iter().flat_map(|task| &task.holds).any(|hold| hold.reason == Reason::OutdatedFiles) {
            self.stats.count("outdated files");
            self.send_request(life, Request::ChangeHolds { task: EDITED.into(), changes: vec![Change::Dismiss] });
        }
    }
}
