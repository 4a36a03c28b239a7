//! Checks that a leader reports "in sync" only when that is true, and otherwise suggests a command that fixes it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::coordinator::{ChangeError, ChangeResponse, DeployOptions, Request, RunMode};
use quorate_core::hold::HoldChange;
use quorate_core::registry::Source;
use quorate_core::task::{ObstacleKind, RunKind, StartAttempt, TaskName, TaskReport};

use super::checks::consul_value;
use super::scenario::{LAB, MODULE, MS, REVIEWED, SECOND, SITE, on_consul};
use super::world::{ProcessId, World};
use crate::leadership::facts::Violation;

/// The Consul value that each task's resources reflect. A task has no entry while a change is partially applied.
#[derive(Debug, Default)]
pub(super) struct Resources {
    values: BTreeMap<TaskName, Option<u64>>,
    /// The entry that the last destroy run removed.
    before_destroy: Option<(TaskName, Option<u64>)>,
}

impl Resources {
    pub(super) fn value(&self, task: &str) -> Option<u64> {
        self.values.get(task).copied().flatten()
    }

    /// Records that a process started.
    pub(super) fn begin(&mut self, start: &StartAttempt) {
        if start.kind == RunKind::Destroy {
            self.before_destroy = self.values.remove_entry(&start.task);
        } else if start.kind.applies() && self.values.get(&start.task) != Some(&consul_value(start)) {
            self.values.remove(&start.task);
        }
    }

    /// Records that a policy rejected the destroy run, which therefore changed nothing.
    pub(super) fn reject_destroy(&mut self) {
        self.values.extend(self.before_destroy.take());
    }

    /// Records that a run completed all its work.
    pub(super) fn finish(&mut self, start: &StartAttempt) {
        if start.kind.applies() {
            self.values.insert(start.task.clone(), consul_value(start));
        }
    }
}

impl World {
    /// Checks the tasks that a leader publishes. They may lag the latest Consul change, but not a process.
    pub(super) fn check_published(&mut self, life: ProcessId) {
        let snapshot = self.process(life).and_then(|process| process.snapshot.clone()).unwrap_or_default();
        self.check_published_pools(life, &snapshot);
        for task in snapshot.tasks.iter().filter(|task| task.run.is_some()) {
            let mut obstacles = task.obstacles.iter().chain(task.out_of_sync.iter().map(|it| &it.reason));
            if obstacles.any(|it| it.kind == ObstacleKind::Approval && it.command().is_some()) {
                self.fail("advice", format!("{} suggests an approval during a run", task.name));
            }
        }
        let is_in_sync = snapshot.tasks.iter().any(|task| task.name == MODULE && task.out_of_sync.is_none());
        // After a pause, a leader cannot immediately know what another machine did.
        let must_know = self.leader() == Some(life) && self.blips.paused_runs.is_empty();
        if is_in_sync && must_know && !self.resources.values.contains_key(MODULE) {
            self.fail("in sync", format!("{MODULE} is called in sync, and a change is half applied"));
        }
    }

    /// Runs each command that the leader suggests after the faults, as an operator would. Every task must end up in
    /// sync.
    pub(super) fn follow_advice(&mut self) -> Result<(), Violation> {
        let (end, mut synced_tasks, mut problem) =
            (self.now + 90 * SECOND, BTreeSet::new(), "no agent leads".to_owned());
        while self.now < end {
            let leader = self.leader().and_then(|life| Some((life, self.process(life)?.snapshot.clone()?)));
            if let Some((life, snapshot)) = leader {
                problem.clear();
                for task in snapshot.tasks.iter().filter(|task| !task.deleted) {
                    // `reviews` tracks its task's resources more precisely.
                    let watches_consul = task.name != REVIEWED
                        && snapshot.specs.iter().any(|it| it.name == task.name && it.condition == on_consul());
                    let real = self.resources.value(&task.name);
                    if task.out_of_sync.is_none() && (!watches_consul || real == Some(self.consul)) {
                        synced_tasks.insert(task.name.clone());
                    } else if !synced_tasks.contains(&task.name) {
                        problem = format!(
                            "{} has {real:?}, Consul has {}, and the leader says {:?}",
                            task.name, self.consul, task.out_of_sync
                        );
                        self.run_command(life, task);
                    }
                }
                if problem.is_empty() {
                    return Ok(());
                }
            }
            self.run_until(self.now + 700 * MS)?;
        }
        Err(Violation { invariant: "in sync", text: problem, at: self.now })
    }

    /// Copies configuration files to the agents that the obstacle lists as missing them.
    fn copy_files(&mut self, advice: &str) {
        let (pending_on, missing_on) = advice.split_once("not loaded on").unwrap();
        let from = self.hosts.iter().find(|host| pending_on.contains(host.id.as_str())).unwrap();
        let (files, site) = ((from.has_extra_task, from.edition), from.site);
        for host in 0..self.hosts.len() {
            let to = &mut self.hosts[host];
            if missing_on.contains(to.id.as_str()) {
                (to.has_extra_task, to.edition) = files;
                self.write_files(host, site);
                self.reload(host);
            } else if self.scenario.has_site() && pending_on.contains(to.id.as_str()) {
                // The files on disk may be newer than the agent's pending change.
                self.reload(host);
            }
        }
    }

    fn deploy_from(&mut self, life: ProcessId, task: TaskName, source: Source) {
        let request = Request::PlanRevision {
            caller: self.caller(life),
            task: task.clone(),
            source,
            options: DeployOptions::default(),
        };
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if let Ok(ChangeResponse::Deployment(planned)) = result {
                let caller = world.caller(life);
                world.send_request(life, Request::SubmitRevision { caller, task, plan_id: planned.id });
            }
        };
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
    }

    fn run_command(&mut self, life: ProcessId, report: &TaskReport) {
        let Some(behind) = &report.out_of_sync else { return };
        let (caller, task) = (self.caller(life), report.name.clone());
        let words: Vec<&str> = behind.reason.command().unwrap_or_default().split(' ').collect();
        let request = match words[1..] {
            _ if task == SITE && self.fix_invalid_site(life, &words.join(" ")) => return,
            ["reload"] => return self.reload(life.host),
            ["task", "delete", SITE] => Request::Delete { caller, task },
            ["task", "run", "-override-guard", name] => {
                Request::OverrideGuard { caller, task: name.into(), removal: None }
            }
            ["task", "run" | "retry", name] => Request::Run { caller, task: name.into() },
            ["task", "enable", name] => {
                if [LAB, SITE].contains(&name) {
                    self.lab.record_enabled(self.now);
                }
                Request::SetEnabled { caller, task: name.into(), enabled: true, run: RunMode::Now }
            }
            ["task", "rollback", SITE] => return self.submit(life, Source::Rollback(None)),
            ["task", "deploy", SITE] => {
                // The hold after a restore asks for current files. Their deployment is rejected until they are loaded.
                if behind.reason.kind == ObstacleKind::Held {
                    self.reload(life.host);
                }
                return self.submit(life, Source::Files);
            }
            ["task", "deploy", name] => return self.deploy_from(life, name.into(), Source::Files),
            ["task", "rollback", name] => return self.deploy_from(life, name.into(), Source::Rollback(None)),
            ["task", "delete", name] => Request::Delete { caller, task: name.into() },
            // `holds` releases its own hold.
            ["state", "dismiss", MODULE] if self.scenario.has_holds() => return,
            ["state", "dismiss", name] => {
                Request::ChangeHolds { task: name.into(), changes: vec![HoldChange::Dismiss] }
            }
            [] if behind.reason.kind == ObstacleKind::FilesWait => return self.copy_files(&behind.reason.text),
            // Do not wait for a scheduled run in the year 2090.
            [] if behind.reason.until().is_some_and(|end| (end - self.wall()).as_hours() >= 24) => {
                Request::Run { caller, task }
            }
            // The scenario's operator handles approvals, resumes and state moves.
            _ => return,
        };
        self.stats.count("commands followed");
        self.send_request(life, request);
    }
}
