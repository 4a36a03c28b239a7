//! Starts a run, if it is allowed.

use quorate_base::clock;

use super::agent::AgentConnection;
use super::run::Run;
use super::startup;
use super::{RUNS_MAX, Server};
use crate::cgroup::Cgroup;
use crate::limits::LimitCgroups;
use crate::message::{EncodedSpawn, Exit, FromGuardian, ResourceLimits, RunKey, SpawnRejection};

impl Server {
    pub(super) fn spawn(&mut self, request: EncodedSpawn) -> Result<(), SpawnRejection> {
        // The later deadline (`expires_at`) applies to this run only.
        self.lease.extend(request.epoch, request.start_by);
        let is_same_task = |run: &&RunKey| run.task == request.run.task;
        // Include exited runs that are not reported yet. The agent must see the exit before the task's next run starts.
        if let Some(other) = self.runs.keys().chain(self.finished.keys()).find(is_same_task) {
            return Err(SpawnRejection::Busy(other.clone()));
        }
        if self.runs.len() >= RUNS_MAX as usize {
            return Err(SpawnRejection::TooMany(RUNS_MAX));
        }
        let limit_cgroups = match &request.launch.limits {
            none if *none == ResourceLimits::default() => None,
            bounds => {
                self.tracker.limited_run_count += 1;
                Some(LimitCgroups::create(bounds, self.tracker.limited_run_count).map_err(SpawnRejection::System)?)
            }
        };
        let dirs = limit_cgroups.as_ref().map_or_default(|limit_cgroups| limit_cgroups.dirs.clone());
        let v2_dir = limit_cgroups.as_ref().and_then(|limit_cgroups| limit_cgroups.v2_dir.clone());
        // Check the lease at the last moment before spawning, because moving into a cgroup may take a while (R15).
        let (agent, agent_process, authority) = (&self.agent, &self.agent_process, &self.lease);
        let start = || {
            let now = clock::now();
            let delegation_expired = request.start_by != request.expiry && request.start_by.remaining(now).is_zero();
            if !agent.is_open()
                || agent_process.is_dead()
                || delegation_expired
                || !authority.allows(request.epoch, now)
            {
                return Err(SpawnRejection::LeaseExpired(request.epoch));
            }
            startup::start(&request, &dirs)
                .map_err(|error| SpawnRejection::System(format!("failed to spawn a process: {error}")))
        };
        let spawn_result = match (&mut self.tracker.cgroups, v2_dir) {
            // The launcher enters this cgroup itself before the program starts.
            (_, Some(v2_dir)) => start().map(|child| (child, Some(Cgroup::from_path(&v2_dir.to_string_lossy())))),
            (Some(cgroups), None) => cgroups.spawn_inside(start),
            (None, None) => start().map(|child| (child, None)),
        };
        let ((mut child, startup), cgroup) = match spawn_result {
            Ok(started) => started,
            Err(rejection) => {
                limit_cgroups.iter().for_each(LimitCgroups::remove);
                return Err(rejection);
            }
        };
        if cgroup.as_ref().is_some_and(Cgroup::contains_guardian) {
            self.tracker.cgroups = None;
        }
        let key = request.run.clone();
        // A delegated lease covers one run only.
        let is_delegated = request.start_by != request.expiry;
        match Run::new(request, &mut child, startup, cgroup, limit_cgroups) {
            Ok((mut run, main_process)) => {
                if let Some(expires_at) = self.lease.expiry(run.epoch).filter(|_| !is_delegated) {
                    run.expiry = expires_at;
                }
                self.tracker.tree.track(&key, main_process);
                self.runs.insert(key, run);
                Ok(())
            }
            Err(error) => {
                // The guardian cannot track this process, so kill it immediately.
                drop(child.kill());
                drop(child.wait());
                Err(SpawnRejection::System(error.to_string()))
            }
        }
    }

    /// Reports the programs that have started.
    pub(super) fn report_starts(&mut self) {
        for (key, run) in &mut self.runs {
            report_if_started(&mut self.agent, key, run);
        }
    }

    /// Handles a run with no processes left: queues its result for the agent, or reports why it failed to start.
    pub(super) fn finish_run(&mut self, key: RunKey, mut run: Run) {
        run.startup.read_available();
        report_if_started(&mut self.agent, &key, &mut run);
        let failure = run.startup.failure();
        if run.exit == Some(Exit::Code(0)) && failure.is_none() {
            self.notifications.record_success(key.id().into_bytes(), run.expiry);
        }
        let finished = run.finish(clock::now());
        match failure {
            Some(reason) => {
                self.agent.send(&FromGuardian::Rejected { run: key, reason: SpawnRejection::System(reason) });
            }
            None => drop(self.finished.insert(key, finished)),
        }
    }
}

fn report_if_started(agent: &mut AgentConnection, key: &RunKey, run: &mut Run) {
    if run.startup.take_started() {
        let cgroup = run.cgroups.tracking.as_ref().map(|cgroup| cgroup.path().to_string_lossy().into_owned());
        agent.send(&FromGuardian::Started { run: key.clone(), pid: run.pid.unsigned_abs(), cgroup });
    }
}
