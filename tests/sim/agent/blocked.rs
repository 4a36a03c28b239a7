//! The last task of a chain, whose blocking guard trips while new instances pass through the earlier task and leaders
//! change.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `guard bypass` | the task removes nothing while the listed instances trip its guard and nobody has overridden it |
//! | `healing` | after an override, both tasks are in sync, and the last one has only the live instances |

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::coordinator::Request;
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::{Condition, NamedService, Services};
use quorate_core::task::{ObstacleKind, StartAttempt};

use super::scenario::{MS, RETRY_LATER, SECOND, command};
use super::sites::{SITES, Server, service};
use super::world::World;
use crate::leadership::facts::Violation;

const FIREWALL: &str = "allowlist";
const BALANCER: &str = "frontend";
/// The site that loses all its instances, and gets replacements. The chain retains its last instances meanwhile.
const EMPTIED: &str = SITES[0];
/// The site that then loses a few.
const REDUCED: &str = SITES[1];

#[derive(Debug, Default)]
pub(super) struct Blocked {
    /// The instances that the balancer must keep. Empty unless its guard trips.
    protected: BTreeSet<Server>,
    /// The instances of the balancer's latest run.
    given: BTreeSet<Server>,
}

pub(super) fn tasks() -> Vec<TaskSpec> {
    let block = |site: &str| Condition::Services {
        services: Services::Names(vec![NamedService { query: service(site), meta: BTreeMap::new() }]),
        use_as_module_input: true,
    };
    let [mut firewall, mut balancer] =
        [FIREWALL, BALANCER].map(|name| command(name, Condition::Multiple([EMPTIED, REDUCED].map(block).into())));
    firewall.run.retry_later = RETRY_LATER;
    balancer.run.retry_later = RETRY_LATER;
    balancer.run.rollout.after.insert(FIREWALL.into());
    balancer.guards.max_change_percent = Some(50);
    vec![firewall, balancer]
}

impl World {
    pub(super) fn run_blocked(&mut self) -> Result<(), Violation> {
        self.sites.registered =
            [[EMPTIED; 6].as_slice(), &[REDUCED; 4]].concat().into_iter().map(|site| self.new_server(site)).collect();
        self.notify_watches();
        self.await_chain()?;

        self.blocked.protected.clone_from(&self.sites.registered);
        self.sites.registered.retain(|server| server.site != EMPTIED);
        self.notify_watches();
        let is_tripped = self.becomes(10 * SECOND, Self::has_tripped_guard)?;
        self.expect("guard bypass", is_tripped, || "the guard does not trip".to_owned())?;
        self.sites.registered.pop_first();
        self.pools.faults_enabled = true;
        self.after_random(SECOND, Self::inject_fault);
        for _ in 0..12 {
            if self.rng.percent(40) {
                self.sites.registered.retain(|server| server.site != EMPTIED);
            }
            let server = self.new_server(EMPTIED);
            self.sites.registered.insert(server);
            self.notify_watches();
            let wait = self.rng.range(20 * MS, 1_200 * MS);
            self.run_until(self.now + wait)?;
        }
        self.pools.faults_enabled = false;
        self.blocked.protected.clear();
        self.await_chain()
    }

    /// Overrides the guard whenever it trips, until both tasks are in sync.
    fn await_chain(&mut self) -> Result<(), Violation> {
        let deadline = self.now + 60 * SECOND;
        let is_in_sync =
            |world: &Self, task| world.task_report(task).is_some_and(|report| report.out_of_sync.is_none());
        while self.blocked.given != self.sites.registered || !is_in_sync(self, FIREWALL) || !is_in_sync(self, BALANCER)
        {
            self.expect("healing", self.now < deadline, || {
                let status = self.task_report(BALANCER).map(|report| &report.out_of_sync);
                format!("{BALANCER} has {:?}, and the leader says {status:?}", self.blocked.given)
            })?;
            if let Some(life) = self.leader().filter(|_| self.has_tripped_guard()) {
                self.stats.count("guards overridden");
                self.send_request(
                    life,
                    Request::OverrideGuard { caller: self.caller(life), task: BALANCER.into(), removal: None },
                );
            }
            self.run_until(self.now + 500 * MS)?;
        }
        Ok(())
    }

    fn has_tripped_guard(&self) -> bool {
        let mut obstacles = self.task_report(BALANCER).into_iter().flat_map(|report| &report.obstacles);
        obstacles.any(|obstacle| obstacle.kind == ObstacleKind::Guard && obstacle.command().is_some())
    }

    /// Checks the inputs of a process that starts.
    pub(super) fn start_blocked_run(&mut self, start: &StartAttempt) {
        if !self.scenario.has_blocked_chain() {
            return;
        }
        let given: BTreeSet<Server> =
            start.inputs.data.values().flat_map(|data| data.instances()).map(Server::from_instance).collect();
        if start.task == FIREWALL {
            let is_blocked = !self.blocked.protected.is_empty();
            self.stats
                .add("replacements behind a guard", u64::from(is_blocked && !given.is_subset(&self.blocked.protected)));
        } else if let Some(removed) = self.blocked.protected.difference(&given).next() {
            self.fail("guard bypass", format!("{BALANCER} runs without {removed:?}: {given:?}"));
        } else {
            self.blocked.given = given;
        }
    }
}
