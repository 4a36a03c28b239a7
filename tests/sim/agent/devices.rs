//! A chain of a firewall, a load balancer and a name server that track one service, with a commit after each firewall
//! change.
//!
//! A process applies an arbitrary subset of its instance changes when it starts, and the rest only if it succeeds.
//! Invariants: no device has an instance that its predecessor is missing, runs respect their target's limits, nothing
//! applies outside its window, and a task receives only outputs from a successful apply. A wait for an instance
//! completes only when all devices match Consul for that instance.
//!
//! An address manager tracks the same service outside of the chain. Its command reads only `added` and `removed`, and
//! must leave it with exactly the instances of each successful run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::ScopedRoles;
use quorate_core::coordinator::{ChangeResponse, Request, RunMode};
use quorate_core::definition::ResponseInfo;
use quorate_core::definition::spec::{Condition, ModuleInput};
use quorate_core::definition::{Cron, Data, Instance, TaskSpec};
use quorate_core::delegation::calls::Call;
use quorate_core::registry::Source;
use quorate_core::rollout::wait::{Goal, InstanceName, WaitPoll};
use quorate_core::rollout::{ChangedInstance, Outputs, RolloutBlocks, Target, Window};
use quorate_core::task::{Outcome, RunId, StartAttempt};

use super::checks::CheckFailure;
use super::scenario::{MS, RETRY_LATER, command, module, on_services, services_query};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

const CHAIN: [&str; 3] = ["firewall", "balancer", "name-server"];
const COMMIT: &str = "commit";
const IPAM: &str = "ipam";
/// The target shared by the firewall and commit tasks.
const APPLIANCE: &str = "appliance";
/// The target with a `check`, which `eligibility` uses.
pub(super) const SWITCH: &str = "switch";
const MIN_INTERVAL: SimTime = 300 * MS;
/// The name server's window: the first two of every three seconds.
const WINDOW: &str = "often";

/// Instances as ID and port.
type Servers = BTreeSet<(String, u16)>;

#[derive(Debug, Default)]
pub(super) struct Devices {
    /// The port of each instance in Consul.
    registered: BTreeMap<String, u16>,
    /// The instances on each device in [`CHAIN`].
    servers: [Servers; 3],
    /// The instances on the device of [`IPAM`].
    addresses: Servers,
    /// An index into [`CHAIN`]. A few of the higher values stand for [`IPAM`].
    broken_device: Option<usize>,
    /// The wait for the latest change of each instance.
    waits: BTreeMap<String, String>,
    /// The decision time of each attempt, and of the latest attempt that started a process on the appliance.
    decided_at: BTreeMap<(RunId, u32), SimTime>,
    last_start: Option<SimTime>,
    /// The output of each successful firewall apply, and the most recently committed output.
    outputs: Vec<String>,
    committed: Option<String>,
}

pub(super) fn blocks() -> RolloutBlocks {
    let target = Target { max_parallel: 1, min_interval: Duration::from_micros(MIN_INTERVAL) };
    let cron = Cron::in_zone("*/3 * * * * * *", Some("UTC")).unwrap();
    let window = Window { cron, duration: Duration::from_secs(2) };
    RolloutBlocks {
        targets: [APPLIANCE, SWITCH].map(|name| (name.to_owned(), target)).into(),
        windows: [(WINDOW.to_owned(), window), super::advice::freeze()].into(),
        ..RolloutBlocks::default()
    }
}

pub(super) fn tasks() -> [TaskSpec; 5] {
    let [mut firewall, mut balancer, mut dns] = CHAIN.map(|name| module(name, on_services()));
    let mut commit = command(COMMIT, Condition::None);
    balancer.run.rollout.after.insert(firewall.name.clone());
    dns.run.rollout.after.insert(balancer.name.clone());
    dns.run.rollout.only_in.insert(WINDOW.to_owned());
    commit.run.rollout.after.insert(firewall.name.clone());
    commit.inputs.push(ModuleInput::Outputs([firewall.name.clone()].into()));
    for task in [&mut firewall, &mut commit] {
        task.run.rollout.targets.insert(APPLIANCE.to_owned());
    }
    let mut ipam = command(IPAM, on_services());
    ipam.run.lists_changes = true;
    [firewall, balancer, dns, commit, ipam].map(|mut task| {
        task.run.retry_later = RETRY_LATER;
        // The last instance may leave while no agent leads, and no operator overrides the default guard.
        task.guards.min_instances = Some(0);
        task
    })
}

/// Hides the instances from the name server, so that a wait completes although that device is missing them.
pub(super) fn hide_instances_from_dns(task: &mut TaskSpec) {
    if task.name == CHAIN[2] {
        task.condition = Condition::None;
    }
}

pub(super) fn has_task(task: &str) -> bool {
    task == COMMIT || task == IPAM || CHAIN.contains(&task)
}

impl Devices {
    pub(super) fn data(&self) -> Data {
        let instance = |(id, port)| Instance {
            id,
            port,
            name: "web".to_owned(),
            status: "passing".to_owned(),
            ..Instance::default()
        };
        Data::Services(self.registered.clone().into_iter().map(instance).collect::<Vec<_>>().into())
    }
}

impl World {
    /// Adds, removes or moves an instance. There are few instances, so one often returns while it is being removed.
    pub(super) fn deploy_instances(&mut self) {
        if self.is_calm() {
            self.devices.broken_device = None;
            return;
        }
        self.after_random(900 * MS, Self::deploy_instances);
        let id = self.rng.index(3).to_string();
        match [None, None, Some(80), Some(80), Some(81)][self.rng.index(5)] {
            Some(port) => self.devices.registered.insert(id.clone(), port),
            None => self.devices.registered.remove(&id),
        };
        self.devices.broken_device = Some(self.rng.index(20));
        self.notify_watches();
        let wait = self.number().to_string();
        self.devices.waits.insert(id.clone(), wait.clone());
        self.wait_for_instance(id, wait);
        if let Some(life) = self.leader().filter(|_| self.rng.percent(15)) {
            let (caller, task) = (self.caller(life), CHAIN[0].into());
            self.send_request(life, Request::SetEnabled { caller, task, enabled: true, run: RunMode::Inspect });
            self.speculate(life, CHAIN[0], Source::Files);
        }
    }

    /// Polls the leader until the wait completes, or the instance changes again.
    fn wait_for_instance(&mut self, id: String, wait: String) {
        if self.devices.waits.get(&id) != Some(&wait) {
            return;
        }
        let retry_args = (id.clone(), wait.clone());
        self.after(200 * MS, move |world| world.wait_for_instance(retry_args.0, retry_args.1));
        let Some(life) = self.leader() else { return };
        let name = InstanceName::parse(&id).unwrap();
        let goal = if self.devices.registered.contains_key(&id) { Goal::Added(name) } else { Goal::Removed(name) };
        let patterns = CHAIN.map(str::to_owned).into();
        let poll = WaitPoll { id: wait.clone(), goal, patterns, roles: ScopedRoles::unrestricted(), was_seen: false };
        self.deliver_after(life, 0, move |world| {
            let request = Request::Wait(Box::new(poll));
            world.request(
                life,
                request,
                Box::new(move |world, answer| {
                    let is_done = matches!(answer, Ok(ChangeResponse::Wait(Ok(status))) if status.is_done());
                    if is_done && world.devices.waits.get(&id) == Some(&wait) {
                        world.check_wait(&id);
                    }
                }),
            );
        });
    }

    fn check_wait(&mut self, id: &str) {
        self.devices.waits.remove(id);
        self.stats.count("waits done");
        let agrees = |servers: &Servers| match self.devices.registered.get(id) {
            Some(port) => servers.contains(&(id.to_owned(), *port)),
            None => servers.iter().all(|(other, _)| other != id),
        };
        if !self.devices.servers.iter().all(agrees) {
            self.fail("wait", format!("the wait for {id} is done, and the devices have {:?}", self.devices.servers));
        }
    }

    /// Queries Consul again for waiting callers.
    pub(super) fn refresh_instances(&mut self, life: ProcessId, requested_at: Duration) {
        self.deliver_after(life, 20 * MS, move |world| {
            if world.process(life).is_some_and(|process| process.is_watching) {
                let data = Arc::new(world.devices.data());
                world.with_coordinator(life, |it, time| {
                    it.handle_data([(services_query(), data, ResponseInfo::default())], time);
                });
                world.with_coordinator(life, |it, _| it.handle_refreshed(&services_query(), requested_at));
            }
        });
    }

    /// Records a leader's decision to start an attempt, and checks it against the window.
    pub(super) fn check_window(&mut self, life: ProcessId, start: &StartAttempt) {
        self.devices.decided_at.insert((start.run, start.attempt), self.now);
        if start.task == CHAIN[2] && start.kind.applies() && self.time(life.host).wall.as_second() % 3 == 2 {
            self.fail("window", format!("attempt {} of {} starts outside of its window", start.attempt, start.run));
        }
    }

    /// Updates the device when a process starts.
    pub(super) fn start_device_change(&mut self, start: &StartAttempt) {
        let is_on_appliance = |start: &StartAttempt| start.task == CHAIN[0] || start.task == COMMIT;
        if is_on_appliance(start) {
            if let Some(other) = self.children.values().find(|child| is_on_appliance(&child.start)) {
                return self.fail("target", format!("{} begins while {} lives", start.task, other.start.task));
            }
            // A leader's clock may run slightly fast.
            let decided = self.devices.decided_at[&(start.run, start.attempt)];
            if self.devices.last_start.is_some_and(|last| decided < last + MIN_INTERVAL * 98 / 100) {
                self.fail("interval", format!("{} of {} starts too early", start.run, start.task));
            }
            // The next leader has no record of a finished speculative plan.
            if !start.is_speculative() {
                self.devices.last_start = Some(decided);
            }
        }
        if start.task == COMMIT && !taken(start).is_some_and(|output| self.devices.outputs.contains(&output)) {
            self.fail("outputs", format!("{} gets {:?}, which no apply has made", start.run, taken(start)));
        }
        self.apply_to_device(start, 50);
    }

    /// Updates the device when a process exits, and returns the outcome.
    pub(super) fn finish_device(&mut self, start: &StartAttempt) -> Outcome {
        let is_own = |device| match CHAIN.get(device) {
            Some(task) => start.task == *task,
            None => start.task == IPAM && device < 10,
        };
        if self.devices.broken_device.is_some_and(is_own) {
            return Outcome::Failure("the device does not answer".to_owned());
        }
        self.apply_to_device(start, 100);
        if start.task == IPAM && self.devices.addresses != input_servers(start) {
            self.fail("changes", format!("{:?} is left, and not {:?}", self.devices.addresses, input_servers(start)));
        } else if start.task == COMMIT {
            self.devices.committed = taken(start);
        } else if start.task == CHAIN[0] && start.kind.applies() {
            self.devices.outputs.push(output(start));
        }
        Outcome::Success
    }

    /// Reports outputs as the runner does: an apply that exports outputs succeeds only if the leader receives them.
    pub(super) fn report_outputs(&mut self, life: ProcessId, start: &StartAttempt) {
        let outputs = Outputs { values: [("apply".to_owned(), output(start).into())].into(), ..Outputs::default() };
        let (from, run, outputs) = (self.executor_process(life), start.run, serde_json::to_vec(&outputs).unwrap());
        self.end_attempt_after_call(life, run, Call::Outputs { from, run, outputs }, Outcome::Success);
    }

    pub(super) fn check_devices(&self) -> Result<(), CheckFailure> {
        let Devices { registered, servers, addresses, outputs, committed, .. } = &self.devices;
        let wanted: Servers = registered.clone().into_iter().collect();
        if servers.iter().any(|servers| *servers != wanted) {
            return Err(("newest inputs", format!("the devices have {servers:?}, and Consul has {wanted:?}")));
        }
        if *addresses != wanted {
            return Err(("changes", format!("the address manager has {addresses:?}, and Consul has {wanted:?}")));
        }
        if committed.as_ref() != outputs.last() {
            return Err(("after", format!("{committed:?} is committed, and {:?} is applied", outputs.last())));
        }
        Ok(())
    }

    /// Applies each of an attempt's changes with probability `percent`.
    fn apply_to_device(&mut self, start: &StartAttempt, percent: u32) {
        if start.task == IPAM {
            return self.apply_lists(start, percent);
        }
        let Some(device) = CHAIN.iter().position(|task| start.task == *task && start.kind.applies()) else { return };
        let servers = &mut self.devices.servers[device];
        for server in (&input_servers(start) ^ &*servers).into_iter().filter(|_| self.rng.percent(percent)) {
            if servers.remove(&server) {
                self.stats.count("ordered removals");
            } else {
                servers.insert(server);
            }
        }
        if !self.devices.servers.is_sorted_by(Servers::is_superset) {
            self.fail("order", format!("after {} the devices have {:?}", start.task, self.devices.servers));
        }
    }

    /// Applies each entry of `removed` and `added` with probability `percent`.
    fn apply_lists(&mut self, start: &StartAttempt, percent: u32) {
        let Some(changes) = &start.instance_changes else { return self.fail("changes", "no lists".to_owned()) };
        let server = |it: &ChangedInstance| (it.instance.id.clone(), it.instance.port);
        for removed in changes.removed.iter().filter(|_| self.rng.percent(percent)) {
            self.devices.addresses.remove(&server(removed));
        }
        self.devices.addresses.extend(changes.added.iter().filter(|_| self.rng.percent(percent)).map(server));
        self.stats.add("unlisted instances", u64::from(changes.added.len() < input_servers(start).len()));
    }
}

fn input_servers(start: &StartAttempt) -> Servers {
    let instances = start.inputs.data.values().flat_map(|data| data.instances());
    instances.map(|instance| (instance.id.clone(), instance.port)).collect()
}

fn output(start: &StartAttempt) -> String {
    format!("{}/{}", start.run, start.attempt)
}

/// Returns the firewall output in an attempt's inputs.
fn taken(start: &StartAttempt) -> Option<String> {
    Some(start.inputs.outputs.get(CHAIN[0])?.values.get("apply")?.as_str()?.to_owned())
}
