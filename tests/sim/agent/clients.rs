//! Simulated API clients, and users who change Consul.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::access::Caller;
use quorate_core::coordinator::{ChangeError, ChangeResponse as Served, Request, RunMode};
use quorate_core::definition::TaskSpec;
use quorate_core::task::{RunId, RunKind, StartAttempt};
use quorate_proto::MemberId;

use super::scenario::{self, API_TASKS, MANUAL, MS};
use super::world::{ProcessId, World};
use crate::history::{Answer, Call, Object, Op};

/// The maximum number of calls per history, which keeps the check fast.
const CALLS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Clients {
    /// The calls for each API-created task. `None` is a call that had no effect and gives no information.
    pub(super) histories: BTreeMap<&'static str, Vec<Option<Call>>>,
    /// Whether the first member was drained, with no drain request sent since.
    is_drained: bool,
    drains: u64,
    /// The runs whose task was deleted while their process was running.
    pub(super) runs_of_deleted_tasks: BTreeSet<RunId>,
}

impl World {
    pub(super) fn change_consul(&mut self) {
        if self.is_calm() {
            return;
        }
        self.consul += 1;
        self.notify_watches();
        self.after_random(1_600 * MS, Self::change_consul);
    }

    pub(super) fn notify_watches(&mut self) {
        for life in (0..self.hosts.len()).filter_map(|host| self.life_of(host)).collect::<Vec<_>>() {
            self.notify_watch(life);
        }
    }

    pub(super) fn caller(&self, life: ProcessId) -> Caller {
        Caller::member(&self.hosts[life.host].id)
    }

    /// Sends a request and ignores the response.
    pub(super) fn send_request(&mut self, life: ProcessId, request: Request) {
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(|_, _| {})));
    }

    /// Sends the next request, usually to the leader.
    pub(super) fn send_next_request(&mut self) {
        if self.is_calm() {
            return;
        }
        self.after_random(130 * MS, Self::send_next_request);
        let random_host = self.rng.index(self.hosts.len());
        let Some(life) = self.leader().filter(|_| self.rng.percent(90)).or(self.life_of(random_host)) else { return };
        let task = API_TASKS[self.rng.index(API_TASKS.len())];
        if self.clients.histories.entry(task).or_default().len() < CALLS_MAX {
            self.deliver_after(life, 0, move |world| world.send_random_request(life, task));
        }
    }

    fn send_random_request(&mut self, life: ProcessId, name: &'static str) {
        let (caller, task) = (Caller::member(&self.hosts[life.host].id), name.to_owned());
        let run = [RunMode::Later, RunMode::Now][self.rng.index(2)];
        let (request, op) = match self.rng.index(40) {
            0..=11 => return self.read_task(life, name),
            12..=22 => {
                let (spec, id) = self.random_task(name, run);
                (Request::Create { caller, spec: Box::new(spec), run }, Some(Op::Create(id)))
            }
            23..=28 => (Request::Delete { caller, task: task.into() }, Some(Op::Delete)),
            29..=31 => {
                let enabled = self.rng.percent(50);
                self.checks.exempt_from_sync(name);
                (Request::SetEnabled { caller, task: task.into(), enabled, run }, Some(Op::Enable(enabled)))
            }
            32..=34 => (Request::Run { caller, task: task.into() }, None),
            35 => {
                self.checks.exempt_from_sync(name);
                (Request::Cancel { caller, task: task.into(), run: None, force: false }, None)
            }
            36 => (Request::SetEnabled { caller, task: task.into(), enabled: true, run: RunMode::Inspect }, None),
            37 => return self.drain(life, caller),
            _ => return self.request_run(life, caller, false),
        };
        self.trace(|| format!("a client asks n{} about {name}: {op:?} {run:?}", life.host + 1));
        let calls = self.clients.histories.entry(name).or_default();
        let call_index = calls.len();
        calls.push(op.map(|op| Call { op, requested_at: self.now, response: None }));
        self.request(life, request, Box::new(move |world, result| world.record_response(name, call_index, &result)));
    }

    fn drain(&mut self, life: ProcessId, caller: Caller) {
        let drained = self.rng.percent(30);
        self.clients.drains += 1;
        self.clients.is_drained &= drained;
        let number = self.clients.drains;
        let then = move |world: &mut Self, result: Result<Served, ChangeError>| {
            world.clients.is_drained |= drained && result.is_ok() && world.clients.drains == number;
        };
        self.request(life, Request::Drain { caller, member: self.hosts[0].id.clone(), drained }, Box::new(then));
    }

    /// Checks that the current leader assigns no attempt to a drained member. Runs that only serve a caller stay on the
    /// leader.
    pub(super) fn check_drain(&mut self, start: &StartAttempt, member: &MemberId) {
        if self.clients.is_drained
            && *member == self.hosts[0].id
            && matches!(start.kind, RunKind::Apply | RunKind::FirstApply | RunKind::DriftCheck)
        {
            self.fail("drain", format!("{} of {} goes to the drained member", start.run, start.task));
        }
    }

    /// Generates a task definition with its number as the description.
    fn random_task(&mut self, name: &str, run: RunMode) -> (TaskSpec, u64) {
        let spec = match self.rng.index(5) {
            0 => scenario::command(name, scenario::on_schedule("* * * * * * *")),
            1 => scenario::module(name, scenario::on_consul()),
            _ => scenario::command(name, scenario::on_consul()),
        };
        let id = self.number();
        let spec = TaskSpec { description: id.to_string(), ..spec };
        self.checks.note_created(&spec, self.wall(), run == RunMode::Now);
        self.stats.add("first runs", u64::from(run == RunMode::Now));
        (spec, id)
    }

    fn record_response(&mut self, name: &str, call_index: usize, result: &Result<Served, ChangeError>) {
        let slot = &mut self.clients.histories.get_mut(name).unwrap()[call_index];
        let Some(call) = slot else { return };
        match (call.op, result) {
            (op, Ok(_)) => {
                (call.op, call.response) =
                    (if op == Op::Delete { Op::Remove } else { op }, Some((self.now, Answer::Done)));
                self.stats.count("changes acknowledged");
            }
            (_, Err(ChangeError::Unknown(_))) => call.response = Some((self.now, Answer::Missing)),
            // The task was enabled, and an obstacle then blocked its run.
            (Op::Enable(_), Err(ChangeError::Conflict(reason))) if reason.contains("the run is waiting") => {
                call.response = Some((self.now, Answer::Done));
            }
            // The task may have been enabled for a run that failed.
            (_, Err(ChangeError::LeadershipLost)) | (Op::Enable(_), Err(ChangeError::Failed(_))) => {
                self.stats.count("outcomes unknown");
            }
            // `Exists` is also returned while a deleted task's last run is stopping.
            _ => *slot = None,
        }
    }

    /// Reads from the published tasks while the lease is valid, as the API does. A single agent needs no lease.
    pub(super) fn read_task(&mut self, life: ProcessId, name: &'static str) {
        let is_current = self.hosts.len() == 1 || self.leader() == Some(life);
        let Some(snapshot) = self.process(life).and_then(|process| process.snapshot.clone()).filter(|_| is_current)
        else {
            return;
        };
        let exists = snapshot.tasks.iter().any(|task| task.name == name && !task.deleted);
        let object =
            snapshot.specs.iter().find(|spec| exists && spec.name == name).map_or_else(Object::default, |spec| {
                Object { exists, value: spec.description.parse().unwrap(), enabled: spec.enabled, ..Object::default() }
            });
        self.stats.count("reads");
        let call = Call { op: Op::Read, requested_at: self.now, response: Some((self.now, Answer::Is(object))) };
        self.clients.histories.entry(name).or_default().push(Some(call));
    }

    pub(super) fn request_run(&mut self, life: ProcessId, caller: Caller, force: bool) {
        let requested_at = self.now;
        let then = move |world: &mut Self, result: Result<Served, ChangeError>| {
            if result.is_ok() {
                world.checks.requested_at = world.checks.requested_at.max(Some(requested_at));
            }
        };
        let request = Request::Run { caller, task: MANUAL.into() };
        self.request(life, if force { Request::Forced(Box::new(request)) } else { request }, Box::new(then));
    }
}

#[test]
fn a_task_counts_as_enabled_although_a_pause_blocks_its_requested_run() {
    let mut world = World::new(scenario::Scenario::STORIES, quorate_core::rules::Rules::default(), 1, false);
    (0..3).for_each(|host| world.start(host));
    world.wait_until_stable().unwrap();
    let (leader, name) = (world.leader().unwrap(), API_TASKS[0]);
    // No source responds in this scenario, so the run has not started when the pause begins.
    let spec = TaskSpec { enabled: false, ..scenario::command(name, scenario::on_services()) };
    world
        .send_request(leader, Request::Create { caller: world.caller(leader), spec: spec.into(), run: RunMode::Later });
    world.wait_until_stable().unwrap();
    let call = Call { op: Op::Enable(true), requested_at: world.now, response: None };
    world.clients.histories.insert(name, vec![Some(call)]);
    let enable =
        Request::SetEnabled { caller: world.caller(leader), task: name.into(), enabled: true, run: RunMode::Now };
    let then = move |world: &mut World, result: Result<Served, ChangeError>| {
        assert!(matches!(result, Err(ChangeError::Conflict(_))), "{result:?}");
        world.record_response(name, 0, &result);
    };
    world.request(leader, enable, Box::new(then));
    world.send_request(leader, Request::Pause { caller: world.caller(leader), reason: String::new(), duration: None });
    world.wait_until_stable().unwrap();
    assert!(matches!(world.clients.histories[name][0], Some(Call { response: Some((_, Answer::Done)), .. })));
    assert!(world.stored_registry(leader).task(name).unwrap().enabled);
}
