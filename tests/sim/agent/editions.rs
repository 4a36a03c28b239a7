//! A task whose kind, condition and timeout vary between editions (versions) of the configuration files. Agents receive
//! editions at different times, so the leader's files may differ from the revision.
//!
//! `checks` verifies the task's runs and schedule. Eventually all agents have the same edition, which must apply the
//! latest inputs.

use std::time::Duration;

use quorate_core::coordinator::{ChangeResponse, DeployOptions, Request};
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::ModuleInput;
use quorate_core::registry::Source;

use super::scenario::{EDITED, EVEN_SECONDS, MS, command, key, module, on_consul, on_schedule};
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
    pub(super) fn change_edition(&mut self, host: usize) {
        self.hosts[host].edition = self.rng.index(EDITIONS);
        self.reload(host);
    }

    /// Gives all agents an edition that watches Consul and has no timeout.
    pub(super) fn agree_on_edition(&mut self) {
        let edition = self.rng.index(3);
        for host in 0..self.hosts.len() {
            self.hosts[host].edition = edition;
            self.reload(host);
        }
        self.checks.require_sync(&task(edition));
        self.after(2_000 * MS, Self::deploy_edition);
    }

    /// Deploys the edition explicitly. It does not otherwise take effect if no agent was up to date, or none changed
    /// its configuration files.
    fn deploy_edition(&mut self) {
        self.after(1_100 * MS, Self::deploy_edition);
        let Some(life) = self.leader() else { return };
        let snapshot = self.process(life).unwrap().snapshot.clone().unwrap_or_default();
        if snapshot.config_differences.contains_key(EDITED) {
            let then = move |world: &mut Self, result| {
                if let Ok(ChangeResponse::Deployment(it)) = result {
                    world.send_request(
                        life,
                        Request::SubmitRevision { caller: world.caller(life), task: EDITED.into(), plan_id: it.id },
                    );
                }
            };
            let request = Request::PlanRevision {
                caller: self.caller(life),
                task: EDITED.into(),
                source: Source::Files,
                options: DeployOptions::default(),
            };
            self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
        }
    }
}
