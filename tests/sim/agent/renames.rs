//! The module is renamed in the configuration files, and an operator moves its Terraform state when the task is held.
//!
//! `terraform` checks the invariant: no apply starts without the existing resources.

use std::collections::BTreeSet;

use quorate_core::coordinator::{Request, StateReadResult};
use quorate_core::hold::Reason;
use quorate_core::state::{StateCall, StateCaller, StateRequest, StateResponse, rename};
use quorate_core::task::TaskName;
use quorate_proto::Epoch;

use super::host::Callback;
use super::scenario::{MODULE, MS, RENAMED, UNRELATED};
use super::world::{ProcessId, World};

impl World {
    /// Renames the module on all agents simultaneously.
    pub(super) fn rename(&mut self) {
        self.module = RENAMED;
        for host in 0..self.hosts.len() {
            self.reload(host);
        }
        self.move_state();
    }

    /// Simulates `quorate state move`, retrying while the task is held.
    fn move_state(&mut self) {
        self.after_random(1_500 * MS, Self::move_state);
        let Some(life) = self.leader() else { return };
        let snapshot = self.process(life).unwrap().snapshot.clone().unwrap_or_default();
        if snapshot
            .tasks
            .iter()
            .any(|task| task.name == UNRELATED && task.holds.iter().any(|it| it.reason == Reason::Renamed))
        {
            return self.fail("rename", format!("{UNRELATED} is held, although it continues no task"));
        }
        if !snapshot.tasks.iter().flat_map(|task| &task.holds).any(|hold| hold.reason == Reason::Renamed) {
            return;
        }
        let then = move |world: &mut Self, response| {
            let StateResponse::Shown(old) = response else { return };
            let newest = old.versions.first().map_or(0, |it| it.version);
            if old.current.is_some() { world.copy_state(life, newest) } else { world.remove_state(life, newest) }
        };
        self.deliver_after(life, 0, move |world| world.request_state(life, MODULE, StateRequest::Show, Box::new(then)));
    }

    fn copy_state(&mut self, life: ProcessId, version: u64) {
        let on_pushed = move |world: &mut Self, response| {
            if response == StateResponse::Done {
                world.remove_state(life, version);
            }
        };
        let then = move |world: &mut Self, response| {
            if let StateResponse::Content { content, .. } = response {
                let content = rename::for_task(&content, MODULE, RENAMED).unwrap();
                world.request_state(life, RENAMED, StateRequest::Push { content, force: false }, Box::new(on_pushed));
            }
        };
        self.request_state(life, MODULE, StateRequest::Get { version: Some(version) }, Box::new(then));
    }

    fn remove_state(&mut self, life: ProcessId, latest_version: u64) {
        let then = move |world: &mut Self, response| {
            if response == StateResponse::Done {
                world.stats.count("states moved");
                world.send_request(life, Request::StateRemoved { task: MODULE.into(), to: Some(RENAMED.into()) });
            }
        };
        self.request_state(life, MODULE, StateRequest::Remove { latest_version }, Box::new(then));
    }

    fn request_state(&mut self, life: ProcessId, task: &str, request: StateRequest, then: Callback<StateResponse>) {
        self.serve_state(life, StateCall { task: task.into(), caller: StateCaller::Operator, request }, then);
    }

    /// Simulates `agent::driver::states_read`.
    pub(super) fn read_states(&mut self, life: ProcessId, epoch: Epoch, tasks: BTreeSet<TaskName>) {
        let then = move |world: &mut Self, values| {
            let has_resources = |task: &&TaskName| world.stored_resources(life, task, &values) != Ok(BTreeSet::new());
            let read =
                StateReadResult { with_resources: Some(tasks.iter().filter(has_resources).cloned().collect()), tasks };
            world.with_coordinator(life, |coordinator, time| coordinator.handle_states(epoch, &read, time));
        };
        self.read(life, String::new(), Box::new(then));
    }
}
