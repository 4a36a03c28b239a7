//! A cluster with one host per agent, for measuring failovers.

use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use test_support::SiteConfig;
use test_support::net::Net;

use super::agent::MeasuredAgent;
use super::run_starts::{self, RunStart, now};
use super::wait::{random, until};

/// Agents `a1`, `a2`, .. as number 0, 1, .. The agents are dropped first, then their hosts, then their files.
#[derive(Debug)]
pub(crate) struct BenchCluster {
    agents: Vec<MeasuredAgent>,
    _net: Net,
    dir: tempfile::TempDir,
}

/// The leader on which all agents agree while all of them are alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StableCluster {
    /// The number of the leader.
    pub(crate) leader: usize,
    pub(crate) epoch: u64,
}

impl Index<usize> for BenchCluster {
    type Output = MeasuredAgent;
    fn index(&self, number: usize) -> &MeasuredAgent {
        &self.agents[number]
    }
}

impl IndexMut<usize> for BenchCluster {
    fn index_mut(&mut self, number: usize) -> &mut MeasuredAgent {
        &mut self.agents[number]
    }
}

impl BenchCluster {
    /// Starts `nodes` initial voters together and waits until all follow one leader.
    pub(crate) fn bootstrap(nodes: usize, profile: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-bench-").tempdir().expect("make a directory");
        let net = Net::new(nodes);
        // Leadership must not return to a lower ID during a measurement.
        let config = SiteConfig::new("bench", nodes, profile, "1h");
        let join: Vec<String> = (0..nodes).map(|number| Net::gossip(number).to_string()).collect();
        let http = ([127, 0, 0, 1], 8558).into();
        let agent = |number| {
            let namespace = Some(net.host(number));
            MeasuredAgent::new(&format!("a{}", number + 1), dir.path(), Net::gossip(number), http, namespace)
        };
        let agents = (0..nodes).map(agent).collect();
        let mut site = Self { agents, _net: net, dir };
        for agent in &mut site.agents {
            agent.configure(&config, &join, &record_path(site.dir.path()));
            agent.start();
        }
        site.wait_until_stable();
        site
    }

    pub(crate) fn len(&self) -> usize {
        self.agents.len()
    }

    /// Returns every run of the task so far: one per leadership term.
    fn run_starts(&self) -> Vec<RunStart> {
        run_starts::read(&record_path(self.dir.path()))
    }

    /// Waits until all agents see each other as alive and follow one leader, which has run its task.
    pub(crate) fn wait_until_stable(&self) -> StableCluster {
        let mut found = None;
        let mut is_stable = || {
            found = self.check_stable();
            found.is_some_and(|cluster| self.run_starts().iter().any(|mark| mark.epoch == cluster.epoch))
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            until("all agents are alive and follow one leader", Duration::from_millis(50), &mut is_stable);
        }));
        if let Err(panic) = outcome {
            for agent in &self.agents {
                eprintln!("---- {}: {:?}", agent.id, agent.view());
            }
            std::panic::resume_unwind(panic);
        }
        found.expect("the wait has ended")
    }

    fn check_stable(&self) -> Option<StableCluster> {
        let views: Option<Vec<_>> = self.agents.iter().map(MeasuredAgent::view).collect();
        let views = views?;
        let first = views.first()?;
        let agrees = |view: &test_support::bodies::Cluster| {
            view.leader.is_some()
                && view.leader == first.leader
                && view.epoch == first.epoch
                && view.quorum.held
                && view.members.iter().filter(|member| member.healthy).count() == self.agents.len()
        };
        let leader = self.agents.iter().position(|agent| Some(&agent.id) == first.leader.as_ref())?;
        views.iter().all(agrees).then_some(StableCluster { leader, epoch: first.epoch })
    }

    /// Kills the leader and its guardian at a random moment, and restarts it after the failover. Returns the time until
    /// the next leader's first run started.
    pub(crate) fn measure_failover(&mut self) -> Duration {
        let before = self.wait_until_stable();
        super::wait::sleep(random(Duration::from_secs(1)));
        self[before.leader].pids();
        let injected_at = now();
        self[before.leader].kill_with_guardian();
        let id = self[before.leader].id.clone();
        let mut next = None;
        until("the next leader runs its task", Duration::from_millis(2), || {
            next = self.run_starts().into_iter().find(|mark| mark.epoch > before.epoch && mark.agent != id);
            next.is_some()
        });
        self[before.leader].restart_after_exit();
        next.map_or(Duration::ZERO, |mark| mark.at.saturating_sub(injected_at))
    }
}

fn record_path(dir: &Path) -> PathBuf {
    dir.join("marks")
}
